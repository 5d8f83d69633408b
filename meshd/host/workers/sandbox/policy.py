"""Decides what each command, model and module may reach at each level of the sandbox.

| level    | files                                                   | network                    |
|----------|---------------------------------------------------------|----------------------------|
| `strict` | its own folder and the shares; the system and meshd     | a loopback of its own      |
| `basic`  | the same                                                | the node's                 |
| `off`    | everything that the daemon's user can reach             | the node's                 |

The workers that run ONNX and WebAssembly get no shares and no sockets, unless the level is `off`.
A command with a container image sees that image in place of the machine's files, at every level.
A process reaches only the NVIDIA GPUs that its run has been lent.
"""

import os
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache, cached_property, lru_cache
from pathlib import Path
from typing import Literal

from msgspec.structs import replace

import meshd
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.host.config import SandboxLevel
from meshd.host.workers.accelerators import driver_environment
from meshd.host.workers.gpus.devices import (
    SHARED_DEVICES,
    Gpu,
    driver_files,
    driver_search_path,
    is_own_device,
)
from meshd.host.workers.sandbox import seccomp
from meshd.host.workers.sandbox.confinement import SHARED_MEMORY, Confinement
from meshd.host.workers.sandbox.image_root import ImageRoot
from meshd.host.workers.sandbox.mounts import Namespace, is_within
from meshd.host.workers.sandbox.private_files import PrivateFiles
from meshd.host.workers.sandbox.shares import Share
from meshd.host.workers.sandbox.support import image_obstacle, kernel_support
from meshd.host.workers.scratch import jobs_folders
from protocols.errors import MeshError

_SYSTEM = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt"),
    *("/nix/store", "/run/current-system/sw"),
    *("/proc", "/sys", "/etc/resolv.conf"),  # The last is often a link into /run.
)
"""The paths of the operating system, which a confined process may read."""

UNCONFINED_ADVICE = "to run them with all of your rights, start it with --sandbox off"
"""The advice for a node that refuses commands because it cannot confine them."""

DEVICE_FOLDER = Path("/dev")
"""The folder that holds the machine's devices."""

_DEVICE_NAMES = ("dri", "kfd", "accel", "dxg", "davinci*")
"""Patterns for the names in /dev of other vendors' GPUs and neural processors."""

_KERNEL_CONTROLS = ("/proc/sys/kernel/core_pattern", "/proc/sysrq-trigger")
"""Files in /proc with which a program that may write to them controls the whole machine."""

_LINKED = ("blobs", "compiled", "environments", "identity.key", "store.db")
"""The entries of a home that are hidden even if they are symbolic links to another place."""

_SPLITS_MAX = 64
"""Maximum number of confinements whose private files are remembered, about one for each worker."""

_PACKAGES = ("meshd", "protocols", "sim")
"""The packages of meshd. The checkout that holds them may also hold keys and backups."""


@dataclass(frozen=True, slots=True)
class Enforcement:
    """The levels that are in force, which differ from the setting if nothing can be confined."""

    commands: Literal["basic", "strict", "off", "refused"]
    """The level at which commands run. With an obstacle, "off" applies only to the owner's."""
    runtimes: SandboxLevel
    """The level at which ONNX models and WebAssembly modules run."""
    obstacle: str = ""
    """The reason that nothing can be confined, or "" if the setting is in force."""


class Sandbox:
    """The sandbox of one worker pool: its level, its shares, and the paths that it hides from jobs.

    Args:
        share: The entries of the setting `share`.
        is_local: Whether the pool belongs to a local mesh, a demo or a simulation. Its owner's
            commands then run even if this machine cannot confine them.
    """

    def __init__(
        self, level: SandboxLevel = "off", share: Iterable[str] = (), *, is_local: bool = False
    ) -> None:
        self.level = level
        self.shares = tuple(map(Share.parse, share))
        self.is_local = is_local
        self.accelerated = False
        """Whether the workers for ONNX may use the accelerators of vendors other than NVIDIA."""
        self._hidden: dict[bytes, None] = {}
        self._homes: dict[bytes, int] = {}
        """The inode number that each daemon's home had when the daemon started."""

    @property
    def enforcement(self) -> Enforcement:
        """The levels that are in force on this machine."""
        if self.level == "off":
            return Enforcement("off", "off")
        if obstacle := kernel_support().obstacle:
            return Enforcement("off" if self.is_local else "refused", "off", obstacle)
        return Enforcement(self.level, "strict")

    @property
    def namespace(self) -> Namespace | None:
        """The way in which confined commands get their namespaces, or None if they get none."""
        return None if self.level == "off" else kernel_support().namespace

    @property
    def image_obstacle(self) -> str:
        """The reason that commands cannot run in container images here, or "" if they can."""
        return image_obstacle() or self.enforcement.obstacle

    def hide(self, *paths: Path) -> None:
        """Hide files or folders from the processes that start from now on."""
        self._hidden |= dict.fromkeys(_resolved(paths))

    @contextmanager
    def hiding_home(self, home: Path) -> Iterator[None]:
        """Hide a daemon's home and the user's default home, for as long as the daemon runs.

        Raises:
            InputError: "bad-config" if a share would expose one of them.
        """
        private = private_folders(home)
        self.hide(*private)
        self.is_local |= LaboratoryFolder.of_home(home) is not None
        for share in self.shares:
            share.check(Path(os.fsdecode(path)) for path in self._hidden)
            for folder in (each for each in private if each.is_relative_to(share.real)):
                with suppress(OSError):  # A mount can cover only a folder that exists.
                    folder.mkdir(mode=0o700, parents=True)
        _ = self._shared  # A program must not be able to redirect a share by changing a link.
        real = os.fsencode(home.resolve())
        self._homes[real] = home.stat().st_ino
        try:
            yield
        finally:
            del self._homes[real]

    def for_command(
        self, folder: Path, exposed: Iterable[Path] = (), gpus: Sequence[Gpu] = ()
    ) -> Confinement | None:
        """Return the confinement of a command, or None if commands run unconfined.

        Args:
            folder: The command's own folder.
            exposed: Further folders that this run may read but not change, such as another
                interpreter or an environment that is cached in the daemon's home.
            gpus: The GPUs that the command may use.

        Raises:
            MeshError: "command-not-allowed" if the level cannot be enforced.
        """
        enforcement = self.enforcement
        if enforcement.commands == "off":
            return None
        if enforcement.commands == "refused":
            message = f"this node cannot confine commands, as {enforcement.obstacle}"
            raise MeshError("command-not-allowed", f"{message}; {UNCONFINED_ADVICE}")
        driver = [gpus[0].libraries, *driver_search_path()] if gpus else []
        confinement = self._confinement(self.level, folder, [*exposed, *driver])
        return _with_gpus(_without_private(self._with_shares(confinement)), gpus)

    def for_image(self, folder: Path, image: ImageRoot, gpus: Sequence[Gpu] = ()) -> Confinement:
        """Return the confinement of a command that runs in an image, with `folder` as its own.

        Raises:
            MeshError: "command-not-allowed" if this machine cannot run images at this level.
        """
        if obstacle := self.image_obstacle:
            raise MeshError("command-not-allowed", f"this daemon cannot run images: {obstacle}")
        confinement = Confinement(
            self.level,
            "user",
            os.fsencode(os.path.realpath(folder)),
            hidden=(*self._hidden,),
            has_landlock=self.level == "strict" and not kernel_support().landlock_obstacle,
            image=replace(image, driver_files=driver_files(gpus)),
            own_network=self.level == "strict",
        )
        return _with_gpus(self._with_shares(confinement), gpus)

    def without_network(self, confinement: Confinement | None, folder: Path) -> Confinement:
        """Return a command's confinement, which may be None, without the node's network.

        Raises:
            MeshError: "command-not-allowed" if the command is unconfined and has no namespaces.
        """
        if confinement is None:
            support = kernel_support()
            if support.namespace is None:
                message = f"this node cannot run --network none: {support.namespace_obstacle}"
                raise MeshError("command-not-allowed", f"{message}; use other nodes")
            own = os.fsencode(os.path.realpath(folder))
            confinement = Confinement("off", support.namespace, own)
        if confinement.namespace is None:
            return replace(confinement, level="strict")
        return replace(confinement, own_network=True)

    def for_server(self, confinement: Confinement | None, folder: Path) -> Confinement | None:
        """Return a command's confinement as that of a served server, which reaches no network.

        An unconfined command stays so if this machine has no namespaces.
        """
        if confinement is None and kernel_support().namespace is None:
            return None
        return replace(self.without_network(confinement, folder), is_server=True)

    def for_runtime(
        self, folder: Path, *, may_write: bool = True, gpus: Sequence[Gpu] = ()
    ) -> Confinement | None:
        """Return the confinement of a worker for ONNX or WebAssembly, or None if it has none.

        Args:
            folder: The worker's own folder.
            may_write: Whether the worker may change its own folder.
            gpus: The GPUs that the worker may use.
        """
        if self.enforcement.runtimes == "off":
            return None
        libraries = driver_environment().get("LD_LIBRARY_PATH", "").split(os.pathsep)
        libraries += [gpu.libraries for gpu in gpus]
        confinement = self._confinement("strict", folder, [*filter(os.path.isabs, libraries)])
        devices = _devices(_DEVICE_NAMES if self.accelerated else ()) + _gpu_devices(gpus)
        return replace(
            _without_private(confinement),
            devices=(*devices, b"/proc/self/task") if devices else (),  # CUDA names its threads.
            may_write=may_write,
            is_command=False,
            own_network=not seccomp.is_supported(),
        )

    def _confinement(
        self, level: SandboxLevel, folder: Path, exposed: Sequence[Path | str]
    ) -> Confinement:
        support = kernel_support()
        read_only, links = _platform()
        return Confinement(
            level,
            support.namespace,
            os.fsencode(os.path.realpath(folder)),
            hidden=(*self._hidden,),
            read_only=read_only + _resolved(exposed),
            listed=(os.fsencode(_import_root()),),
            links=links + _links(exposed),
            has_landlock=not support.landlock_obstacle,
            own_network=level == "strict" and support.namespace is not None,
        )

    @cached_property
    def _shared(self) -> Confinement:
        """The paths and links of the shares, as they were when the daemon started.

        A GPU's own device is left out, since only the run to which it is lent may have it.
        """
        shares = [share for share in self.shares if not is_own_device(share.real)]
        writable = [share.real for share in shares if share.is_writable]
        caches = [path for path in _caches() if any(map(path.is_relative_to, writable))]
        read_only = [share.path for share in shares if not share.is_writable]
        return Confinement(
            self.level,
            None,
            b"",
            read_only=_resolved([*read_only, *caches]),
            writable=_resolved(writable),
            links=_links(share.path for share in self.shares),
        )

    def _with_shares(self, confinement: Confinement) -> Confinement:
        self._check_homes()
        # Only Landlock keeps a command from writing to a device, and not inside /tmp or an image.
        is_enforced = confinement.has_landlock and confinement.image is None
        read_only = tuple(
            path
            for path in self._shared.read_only
            if (is_enforced and not path.startswith(b"/tmp/")) or not _is_device(path)
        )
        return replace(
            confinement,
            read_only=confinement.read_only + read_only,
            writable=self._shared.writable,
            links=confinement.links + self._shared.links,
        )

    def _check_homes(self) -> None:
        """Refuse commands if a home has moved, because it would be visible at its new path."""
        for home, inode in self._homes.items():
            if not os.access(home, os.F_OK) or os.lstat(home).st_ino != inode:
                message = f"{os.fsdecode(home)} has moved, so it cannot be hidden from commands"
                raise MeshError("command-not-allowed", f"{message}; restart the daemon")


def private_folders(*homes: Path) -> list[Path]:
    """Return the paths with the keys and the data of some daemons and their user, without links."""
    paths = list(homes)
    for home in homes:
        paths += [home / name for name in _LINKED if (home / name).is_symlink()]
        if laboratory := LaboratoryFolder.of_home(home):
            paths.append(laboratory.path.parent)  # Any daemon of a local mesh can inject faults.
    with suppress(RuntimeError):  # The user has no home folder.
        paths.append(home_folder(environ={"XDG_DATA_HOME": os.environ.get("XDG_DATA_HOME", "")}))
        paths.append(home_folder(environ={}))
    return [Path(os.path.realpath(path)) for path in (*paths, *jobs_folders())]


@cache
def platform_paths() -> tuple[Path, ...]:
    """Return the paths of the system, and of meshd with its libraries and its Python.

    A folder that also contains the user's home or the temporary folder, such as "/", is narrowed to
    the parts of it that hold code.
    """
    packages = [path for path in sys.path if path.endswith(("site-packages", "dist-packages"))]
    shared = [_user_home(), Path(tempfile.gettempdir())]
    paths = [*map(Path, (*_SYSTEM, sys.executable)), *map(_import_root().joinpath, _PACKAGES)]
    for folder in map(Path, (sys.prefix, sys.base_prefix, *packages)):
        if any(each.resolve().is_relative_to(folder.resolve()) for each in shared):
            paths += [folder / name for name in ("bin", "lib", "pyvenv.cfg")]
        else:
            paths.append(folder)
    return tuple(paths)


@cache
def _platform() -> tuple[tuple[bytes, ...], tuple[tuple[bytes, bytes], ...]]:
    """Return `platform_paths` without links, and the links that lead to them."""
    return _resolved(filter(os.path.exists, platform_paths())), _links(platform_paths())


def _without_private(confinement: Confinement) -> Confinement:
    """Hide the system's private files from a process, except those in a path that it was given."""
    found = _private_files(os.getpid()).paths()
    given = _given(confinement.read_only) + confinement.writable
    around, private = _split(tuple(found), (*given, confinement.folder), confinement.hidden)
    return replace(confinement, hidden=confinement.hidden + around, private=private)


@lru_cache(_SPLITS_MAX)
def _split(
    found: tuple[bytes, ...], given: tuple[bytes, ...], hidden: tuple[bytes, ...]
) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
    """Return the `found` paths outside all listed ones: those that contain one, and the others."""
    listed = given + hidden
    outside = [path for path in found if not any(is_within(path, each) for each in listed)]
    around = tuple(path for path in outside if any(is_within(each, path) for each in listed))
    return around, tuple(path for path in outside if path not in around)


def _given(read_only: tuple[bytes, ...]) -> tuple[bytes, ...]:
    """Return paths without the system's folders, which may also be the prefix of a Python."""
    return tuple(path for path in read_only if path not in _system_folders())


@cache
def _system_folders() -> tuple[bytes, ...]:
    return _resolved([*_SYSTEM, "/usr/local"])


@cache
def _private_files(_pid: int) -> PrivateFiles:
    """Return the search of this process. A forked child must not take its parent's events."""
    return PrivateFiles(_given(_platform()[0]))


def _links(paths: Iterable[Path | str]) -> tuple[tuple[bytes, bytes], ...]:
    """Return the symbolic links that the kernel follows to reach paths, each with its target."""
    found: dict[Path, Path] = {}
    pending = list(map(Path, paths))
    while pending:
        path = pending.pop()
        for link in filter(os.path.islink, (path, *path.parents)):
            place = link.parent.resolve() / link.name
            if place not in found:
                found[place] = link.readlink()
                pending.append(place.parent / found[place])
    return tuple((bytes(place), bytes(target)) for place, target in found.items())


def _caches() -> list[Path]:
    """Return the folders outside a home from which a daemon loads compiled code."""
    bases = [os.environ.get("XDG_CACHE_HOME"), _user_home() / ".cache"]
    users = [Path(base, "meshd") for base in bases if base]
    others = map(Path, filter(None, (os.environ.get("NUMBA_CACHE_DIR"), sys.pycache_prefix)))
    return [Path(os.path.realpath(folder)) for folder in (*users, *others)]


def _is_device(path: bytes) -> bool:
    """Return whether a path is a device, or a folder of devices."""
    file = Path(os.fsdecode(path))
    is_in_folder = file.is_relative_to(DEVICE_FOLDER) and not file.is_relative_to(SHARED_MEMORY)
    return is_in_folder or file.is_char_device() or file.is_block_device()


def _with_gpus(confinement: Confinement, gpus: Sequence[Gpu]) -> Confinement:
    """Give a command some GPUs and /proc, where CUDA names its threads in any of the processes.

    Raises:
        MeshError: "command-not-allowed" if that would let it change the kernel's settings.
    """
    if not gpus:
        return confinement
    if confinement.namespace is None and any(os.access(each, os.W_OK) for each in _KERNEL_CONTROLS):
        message = (
            "this node cannot give a command a GPU, as it has no namespaces to keep /proc/sys "
            "from it; run the daemon as a user other than root, or allow it user namespaces"
        )
        raise MeshError("command-not-allowed", message)
    return replace(confinement, devices=(*_gpu_devices(gpus), b"/proc"))


def _gpu_devices(gpus: Sequence[Gpu]) -> tuple[bytes, ...]:
    own = [gpu.device for gpu in gpus if gpu.device]
    return _devices([*SHARED_DEVICES, *own]) if gpus else ()


def _devices(patterns: Iterable[str]) -> tuple[bytes, ...]:
    return _resolved(path for pattern in patterns for path in DEVICE_FOLDER.glob(pattern))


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
