"""Decides what each command, model and module may reach at each level of the sandbox.

| level    | a command can reach                                                                 |
|----------|-------------------------------------------------------------------------------------|
| `basic`  | everything except daemons' private folders; meshd's installation is read-only       |
| `strict` | its own folder, and the system and meshd's Python read-only; no network             |
| `off`    | everything that the daemon's user can                                               |

The workers that run ONNX and WebAssembly are confined as under `strict`, unless the level is `off`.
A command with a container image sees that image in place of the machine's files, at every level.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Literal

import msgspec

import meshd
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.host.config import SandboxLevel
from meshd.host.workers.accelerators import driver_environment
from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.image_root import ImageRoot
from meshd.host.workers.sandbox.support import KernelSupport, image_obstacle, kernel_support
from protocols.errors import MeshError

_SYSTEM = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt", "/nix/store"),
    *("/proc", "/sys"),
)
"""The folders of the operating system, which a strictly confined process may read."""

DEVICE_FOLDER = Path("/dev")
"""The folder that holds the machine's devices."""

_DEVICE_NAMES = ("nvidia*", "dri", "kfd", "accel", "dxg", "nvhost*", "nvmap", "nvgpu", "davinci*")
"""Patterns for the names in /dev of GPUs and neural processors."""

_LINKED = ("blobs", "compiled", "environments", "identity.key", "store.db")
"""The entries of a home that are hidden even if they are symbolic links to another place."""


@dataclass(frozen=True, slots=True)
class Enforcement:
    """The levels that are in force, which can be lower than the level that was asked for."""

    commands: Literal["basic", "strict", "off", "refused"]
    """The level at which commands run, or "refused" if `strict` cannot be enforced."""
    runtimes: SandboxLevel
    """The level at which ONNX models and WebAssembly modules run."""
    obstacle: str = ""
    """The reason that a level is lower than was asked for, or "" if none is."""


def enforcement_of(level: SandboxLevel, support: KernelSupport) -> Enforcement:
    """Return what is in force if `level` is asked for on a machine with this support."""
    if level == "off":
        return Enforcement("off", "off")
    fallback: SandboxLevel = "off" if support.basic_obstacle else "basic"
    runtimes = fallback if support.strict_obstacle else "strict"
    if level == "strict":
        refused = bool(support.strict_obstacle)
        return Enforcement("refused" if refused else "strict", runtimes, support.strict_obstacle)
    obstacles = dict.fromkeys(filter(None, (support.basic_obstacle, support.strict_obstacle)))
    return Enforcement(fallback, runtimes, ", and ".join(obstacles))


class Sandbox:
    """The sandbox of one worker pool: its level, and the paths that it hides from jobs."""

    def __init__(self, level: SandboxLevel = "off") -> None:
        self.level = level
        self.accelerated = False
        """Whether the workers for ONNX may use the machine's accelerators."""
        self._hidden: dict[bytes, None] = {}
        self._homes: dict[bytes, int] = {}
        """The inode number that each daemon's home had when the daemon started."""

    @property
    def enforcement(self) -> Enforcement:
        """The levels that are in force on this machine."""
        return enforcement_of(self.level, self._support)

    @property
    def image_obstacle(self) -> str:
        """The reason that commands cannot run in container images here, or "" if they can."""
        enforcement = self.enforcement
        return enforcement.obstacle if enforcement.commands == "refused" else image_obstacle()

    def hide(self, *paths: Path) -> None:
        """Hide files or folders from the processes that start from now on."""
        self._hidden |= dict.fromkeys(_resolved(paths))

    @contextmanager
    def hiding_home(self, home: Path) -> Iterator[None]:
        """Hide a daemon's home and the user's default home, for as long as the daemon runs."""
        self.hide(home, *(home / name for name in _LINKED if (home / name).is_symlink()))
        if laboratory := LaboratoryFolder.of_home(home):
            self.hide(laboratory.path.parent)  # Any daemon of a local mesh can inject faults.
        with suppress(RuntimeError):  # the user has no home folder
            data = {"XDG_DATA_HOME": os.environ.get("XDG_DATA_HOME", "")}
            self.hide(home_folder(environ=data))
            self.hide(home_folder(environ={}))
        real = os.fsencode(home.resolve())
        self._homes[real] = home.stat().st_ino
        try:
            yield
        finally:
            del self._homes[real]

    def for_command(self, folder: Path, exposed: Iterable[Path] = ()) -> Confinement | None:
        """Return the confinement of a command, or None if commands run unconfined.

        Args:
            folder: The command's own folder.
            exposed: Further folders that this run may read but not change, such as another
                interpreter or an environment that is cached in the daemon's home.

        Raises:
            MeshError: "command-not-allowed" if the level cannot be enforced.
        """
        enforcement = self.enforcement
        if enforcement.commands == "off":
            return None
        if enforcement.commands == "refused":
            message = f"this daemon cannot enforce --sandbox strict: {enforcement.obstacle}"
            raise MeshError("command-not-allowed", message)
        self._check_homes()
        is_strict = enforcement.commands == "strict"
        readable = _installation() + (_system() if is_strict else _caches())
        own = os.fsencode(os.path.realpath(folder))
        confinement = Confinement(
            is_strict, self._support.namespace, own, (*self._hidden,), readable
        )
        return confinement.exposing(*exposed)

    def for_image(self, folder: Path, image: ImageRoot) -> Confinement:
        """Return the confinement of a command that runs in an image, with `folder` as its own.

        Raises:
            MeshError: "command-not-allowed" if this machine cannot run images at this level.
        """
        if obstacle := self.image_obstacle:
            raise MeshError("command-not-allowed", f"this daemon cannot run images: {obstacle}")
        own = os.fsencode(os.path.realpath(folder))
        return Confinement(self.level == "strict", "user", own, image=image)

    def without_network(self, confinement: Confinement | None, folder: Path) -> Confinement:
        """Return a command's confinement, which may be None, with a network of its own added.

        Raises:
            MeshError: "command-not-allowed" if this machine offers no namespaces.
        """
        if confinement is None:
            support = kernel_support()
            if support.namespace is None:
                message = f"this node cannot run --network none: {support.basic_obstacle}"
                raise MeshError("command-not-allowed", f"{message}; use other nodes")
            own = os.fsencode(os.path.realpath(folder))
            confinement = Confinement(False, support.namespace, own)
        return msgspec.structs.replace(confinement, own_network=not confinement.strict)

    def for_runtime(self, folder: Path, *, may_write: bool = True) -> Confinement | None:
        """Return the confinement of a worker for ONNX or WebAssembly, or None if it has none.

        Args:
            folder: The worker's own folder.
            may_write: Whether the worker may change its own folder.
        """
        level = self.enforcement.runtimes
        if level == "off":
            return None
        libraries = driver_environment().get("LD_LIBRARY_PATH", "").split(os.pathsep)
        loaded = _resolved([_import_root(), *filter(os.path.isabs, libraries)])
        return Confinement(
            strict=level == "strict",
            namespace=self._support.namespace,
            folder=os.fsencode(os.path.realpath(folder)),
            hidden=(*self._hidden,),
            read_only=_installation() + (_system() + loaded if level == "strict" else _caches()),
            devices=_devices() if self.accelerated else (),
            may_write=may_write,
        )

    @property
    def _support(self) -> KernelSupport:
        return KernelSupport(None) if self.level == "off" else kernel_support()

    def _check_homes(self) -> None:
        """Refuse commands if a home has moved, because it would be visible at its new path."""
        for home, inode in self._homes.items():
            if not os.access(home, os.F_OK) or os.lstat(home).st_ino != inode:
                message = f"{os.fsdecode(home)} has moved, so it cannot be hidden from commands"
                raise MeshError("command-not-allowed", f"{message}; restart the daemon")


@cache
def _system() -> tuple[bytes, ...]:
    return _resolved(_SYSTEM)


@cache
def _installation() -> tuple[bytes, ...]:
    """Return the folders of meshd, its libraries and its Python.

    A folder that also contains the user's home or the temporary folder, such as "/", is narrowed to
    the parts of it that hold code.
    """
    packages = [path for path in sys.path if path.endswith(("site-packages", "dist-packages"))]
    shared = [_user_home(), Path(tempfile.gettempdir())]
    folders: list[Path] = []
    for folder in (_import_root(), *map(Path, (sys.prefix, sys.base_prefix, *packages))):
        if any(each.resolve().is_relative_to(folder.resolve()) for each in shared):
            folders += [folder / name for name in ("meshd", "protocols", "sim", "bin", "lib")]
        else:
            folders.append(folder)
    return _resolved(folders)


@cache
def _caches() -> tuple[bytes, ...]:
    """Return the folders outside a home from which a daemon loads compiled code."""
    bases = [os.environ.get("XDG_CACHE_HOME"), _user_home() / ".cache"]
    users = [Path(base, "meshd") for base in bases if base]
    return _resolved(filter(None, (*users, os.environ.get("NUMBA_CACHE_DIR"), sys.pycache_prefix)))


def _devices() -> tuple[bytes, ...]:
    """Return the accelerators' devices, and the folder in which CUDA names its threads."""
    found = _resolved(path for name in _DEVICE_NAMES for path in DEVICE_FOLDER.glob(name))
    return (*found, b"/proc/self/task")


def _import_root() -> Path:
    return Path(meshd.__path__[0]).parent


def _user_home() -> Path:
    try:
        return Path.home()
    except RuntimeError:  # a container can run as a uid that has no account
        return Path("/nonexistent")


def _resolved(paths: Iterable[Path | str]) -> tuple[bytes, ...]:
    """Return paths as a `Confinement` holds them, without duplicates."""
    return tuple(dict.fromkeys(os.fsencode(os.path.realpath(path)) for path in paths))
