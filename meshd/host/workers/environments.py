"""Builds a virtual environment from a job's wheels once for each node, and caches it on disk.

Building runs none of the wheels' code: the daemon unpacks them and has Python compile them to
bytecode. The cache is in the daemon's home, which the sandbox hides. A command sees only its own
environment, and read-only, so no job can change what a later one imports.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import zipfile
import zlib
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from meshd.host.adapters.disk_space import check_space
from meshd.host.workers.interpreters import Interpreter
from protocols.errors import MeshError
from protocols.jobspec import FILE_PATH
from protocols.types import Cid

ENVIRONMENTS_FOLDER = "environments"
"""Name of the folder, next to a daemon's blob store, that caches Python environments."""

ENVIRONMENTS_BYTES = 8 << 30
"""Default size limit of the cache. The least recently used environments are evicted."""

BYTECODE_S_MAX = 600
"""Time limit for compiling an environment to bytecode. The rest is compiled on import."""

_BLOCK_BYTES = 4_096
"""Disk space that is counted for each file in addition to its contents."""

_SIZE_FILE = "size"
"""Name of the file in an environment that holds its size. Its time is that of the last use."""

_SCRIPT = re.compile(r"[^/]+\.data/scripts/([^/]+)")
"""Pattern of the path of a program in a wheel."""


class EnvironmentCache:
    """One daemon's cache of virtual environments, each named by a hash of its Python and wheels."""

    def __init__(self, folder: Path, bytes_max: int = ENVIRONMENTS_BYTES) -> None:
        self.folder = folder
        self._bytes_max = bytes_max
        self._users: Counter[str] = Counter()
        self._reserved: dict[str, int] = {}
        """The expected size of each environment that is being built."""
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def using(self, python: Interpreter, wheels: Mapping[Cid, Path]) -> AsyncIterator[Path]:
        """Yield the folder of an environment, which is built if necessary and not evicted in use.

        Concurrent calls for one environment share one build.

        Raises:
            MeshError: "environment-failed" if a wheel is invalid or the cache has no room for the
                environment, or "disk-full".
        """
        identity = "\n".join([python.version, python.base_program, *sorted(wheels)])
        key = hashlib.sha256(os.fsencode(identity)).hexdigest()[:32]
        self._users[key] += 1
        try:
            async with self._locks.setdefault(key, trio.Lock()):
                try:
                    os.utime(self.folder / key / _SIZE_FILE)
                except OSError:
                    await self._build(key, python, list(wheels.values()))
            yield self.folder / key
        finally:
            self._users -= Counter([key])

    async def _build(self, key: str, python: Interpreter, wheels: list[Path]) -> None:
        """Build an environment. It counts as complete only when its size has been written."""
        target = self.folder / key
        try:
            self.folder.mkdir(mode=0o700, exist_ok=True)
            expected = await trio.to_thread.run_sync(_unpacked_bytes, wheels)
            await self._make_room(key, expected)
            check_space(self.folder, expected)
            await trio.to_thread.run_sync(_create, target, python, wheels)
            await _compile(target, python)
            size = await trio.to_thread.run_sync(_seal, target)
            await self._make_room(key, size)
            (target / _SIZE_FILE).write_text(str(size))
        except (OSError, EOFError, RuntimeError, ValueError, zipfile.BadZipFile, zlib.error) as why:
            message = f"the node cannot build the Python environment: {why}"
            raise MeshError("environment-failed", message) from None
        finally:
            if not os.access(target / _SIZE_FILE, os.F_OK):
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(shutil.rmtree, target, True)
            self._reserved.pop(key, None)

    async def _make_room(self, key: str, size: int) -> None:
        """Reserve `size` bytes, and evict unused environments, oldest first, until all fit."""
        async with self._locks.setdefault("", trio.Lock()):
            others = [path for path in self.folder.iterdir() if path.name != key]
            usage = {path: _usage(path) for path in others}
            sizes = {path: self._reserved.get(path.name, usage[path][1]) for path in others}
            needed = size + sum(sizes[path] for path in others if path.name in self._users)
            if needed > self._bytes_max:
                beside = " together with those in use" if needed > size else ""
                message = (
                    f"the Python environment needs {-(-needed >> 20):,} MiB{beside}, but the node "
                    f"allows {self._bytes_max >> 20:,}; raise its --environments-max-mb"
                )
                raise MeshError("environment-failed", message)
            self._reserved[key] = size
            total = size + sum(sizes.values())
            for path in sorted(others, key=usage.__getitem__):
                if path.name not in self._users and (total > self._bytes_max or not sizes[path]):
                    total -= sizes[path]
                    async with self._locks.setdefault(path.name, trio.Lock()):
                        with suppress(OSError):
                            (path / _SIZE_FILE).unlink()
                        await trio.to_thread.run_sync(shutil.rmtree, path, True)


def _usage(environment: Path) -> tuple[int, int]:
    """Return the time of an environment's last use and its size, or zeros if it is incomplete."""
    try:
        file = environment / _SIZE_FILE
        return file.stat().st_mtime_ns, int(file.read_text())
    except (OSError, ValueError):
        return 0, 0


def _unpacked_bytes(wheels: list[Path]) -> int:
    total = 0
    for path in wheels:
        with zipfile.ZipFile(path) as wheel:
            total += sum(member.file_size + _BLOCK_BYTES for member in wheel.infolist())
    return total


def _create(target: Path, python: Interpreter, wheels: list[Path]) -> None:
    """Create a virtual environment (PEP 405) and unpack the wheels into it. Run it in a thread."""
    shutil.rmtree(target, ignore_errors=True)
    packages = target / "lib" / f"python{python.version}" / "site-packages"
    packages.mkdir(parents=True)
    for path in wheels:
        with zipfile.ZipFile(path) as wheel:
            for member in wheel.infolist():
                trio.from_thread.check_cancelled()
                _unpack(wheel, member, packages, target / "bin")
    # Links are made last, so that no file of a wheel can be written through one.
    base = Path(python.base_program).resolve()
    (target / "bin").mkdir(exist_ok=True)
    for name in ("python", "python3", f"python{python.version}"):
        (target / "bin" / name).symlink_to(base)
    (target / "lib64").symlink_to("lib")
    settings = f"home = {base.parent}\ninclude-system-site-packages = false\n"
    (target / "pyvenv.cfg").write_text(settings)


def _unpack(wheel: zipfile.ZipFile, member: zipfile.ZipInfo, packages: Path, scripts: Path) -> None:
    if member.is_dir():
        return
    if not re.search(FILE_PATH, member.filename):
        raise ValueError(f"a wheel has a file with the invalid path {member.filename[:200]!r}")
    script = _SCRIPT.fullmatch(member.filename)
    path = scripts / script[1] if script else packages / member.filename
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # Two wheels may have the same file.
    with wheel.open(member) as source, path.open("wb") as file:
        shutil.copyfileobj(source, file)
    path.chmod(0o555 if script or member.external_attr >> 16 & 0o100 else 0o444)


async def _compile(target: Path, python: Interpreter) -> None:
    """Compile the packages to bytecode, which the jobs that import them could not save."""
    skipped = r"site-packages/.*/tests/"
    options = ["-I", "-S", "-m", "compileall", "-qq", "-x", skipped]
    with trio.move_on_after(BYTECODE_S_MAX):
        await trio.run_process(
            [python.base_program, *options, str(target / "lib")],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,  # Some packages ship files that are not valid Python.
            cwd="/",
            env={},
        )


def _seal(target: Path) -> int:
    """Flush an environment to disk, so that it is whole after a power cut, and return its size."""
    total = 0
    for folder, _, names in os.walk(target):
        for path in (Path(folder, name) for name in names):
            trio.from_thread.check_cancelled()
            if not path.is_symlink():
                with path.open("rb") as file:
                    os.fsync(file.fileno())
            total += path.lstat().st_size + _BLOCK_BYTES
    return total
