"""Builds a virtual environment from a job's wheels once for each node, and caches it on disk.

Building runs none of the wheels' code: uv installs them, offline, and Python compiles them to
bytecode. The cache is in the daemon's home, which the sandbox hides. A command sees only its own
environment, and read-only, so no job can change what a later one imports.

A large wheel is installed alone, as a *layer*: an entry of its own, whose files every environment
with that wheel gets as hard links. It is thus unpacked, compiled, verified and counted once. An
environment marks the layers that it uses, and ends with any of them.

An environment that a resident program has used is marked, and is deleted once no version on the
node needs it. The mark is an empty file, so it outlasts a restart and cannot be half written.

Unpacked container images share this cache and its limit (see `node_images.py`).
"""

import hashlib
import os
import re
import shutil
import subprocess
import tempfile
import time
import zipfile
from collections import Counter, deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import TypeAlias
from weakref import WeakValueDictionary

import trio

from meshd.host.adapters.atomic_file import fsync_path, write_atomically
from meshd.host.adapters.disk_space import ROWS_RESERVE_BYTES, check_space, free_bytes
from meshd.host.adapters.processes import expendable
from meshd.host.dependencies.resolve import uv_program
from meshd.host.dependencies.shebangs import read_script, repair_scripts
from meshd.host.images.paths import remove_tree
from meshd.host.workers.interpreters import Interpreter
from meshd.host.workers.tree_checksums import CHECKSUMS_FILE, is_intact, record_checksums
from protocols.errors import MeshError
from protocols.jobspec import FILE_PATH
from protocols.types import Cid

Reserve: TypeAlias = Callable[[int], Awaitable[None]]
"""Makes room in the cache for an entry of the given size in bytes, or raises MeshError."""

Build: TypeAlias = Callable[[Path, Reserve], Awaitable[int]]
"""Creates the folder of a cache entry, reserving space before it writes, and returns its size."""

Verify: TypeAlias = Callable[[], Awaitable[None]]
"""Verifies the blobs from which an entry is about to be built, or raises MeshError."""

VerifyWheels: TypeAlias = Callable[[Iterable[Cid]], Awaitable[None]]
"""Verifies the blobs of the wheels that are about to be installed, or raises MeshError."""

Report: TypeAlias = Callable[[str], None]
"""Adds a line of progress to the log of the command that waits for an entry."""

ENVIRONMENTS_FOLDER = "environments"
"""Name of the folder, next to a daemon's blob store, that caches Python environments and images."""

ENVIRONMENTS_BYTES = 8 << 30
"""Default size limit of the cache. The least recently used environments are evicted."""

LAYER_BYTES = 1 << 20
"""Size from which a wheel is a layer. Smaller ones are installed faster together."""

BYTECODE_S_MAX = 600
"""Time limit for compiling an environment to bytecode. The rest is compiled on import."""

SCRUB_SHARE = 0.02
"""Largest share of time that is spent on verifying the files of one entry before its uses."""

_REPORTED_SCRUB_BYTES = 1 << 30
"""Size of the layers from which a command is told that it waits for their verification."""

_REPLACED_ENTRIES = 256
"""Number of entries that the cache remembers after it has turned them into others."""

_BLOCK_BYTES = 4_096
"""Disk space that is counted for each file in addition to its contents."""

_SIZE_FILE = "size"
"""Name of the file in an environment that holds its size. Its time is that of the last use."""

_MARK_PREFIX = ".meshd-resident-"
"""Start of the name of the file that marks a resident program's environment. A hash follows."""

_LAYER_PREFIX = ".meshd-layer-"
"""Start of the name of the file by which an environment names a layer. The layer's key follows."""

_NOUN = "Python environment"
"""The name of an environment, or of one of its layers, in error messages."""

_OWN_FILE = re.compile(rf"{_SIZE_FILE}|{CHECKSUMS_FILE}|pyvenv\.cfg|\.meshd-.*")
"""Pattern of the files at the top of an environment that belong to no wheel."""

_RESERVED = re.compile(
    rf"[^/]+\.data/((scripts|data/bin)/python[0-9.]*|data/({_OWN_FILE.pattern}))(/.*)?",
    re.IGNORECASE,
)
"""Pattern of the paths in a wheel that would replace a file of the environment itself."""

_UV_INSTALL = (
    *("pip", "install", "--quiet", "--offline", "--no-index", "--no-deps"),
    *("--no-build", "--no-config", "--no-cache"),
)
"""The arguments with which uv installs only the given wheels, and reads and keeps nothing else."""

_DIST_INFO = re.compile(r"([^/]+)\.dist-info/METADATA")
"""Pattern of the path of a wheel's metadata, with a group for its name and version."""


class EnvironmentCache:
    """One daemon's cache of virtual environments and images, each named by a hash of its parts."""

    def __init__(self, folder: Path, bytes_max: int = ENVIRONMENTS_BYTES) -> None:
        self.folder = folder
        self._bytes_max = bytes_max
        self._users: Counter[str] = Counter()
        self._reserved: dict[str, int] = {}
        """The expected size of each entry that is being built."""
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._replaced: deque[str] = deque(maxlen=_REPLACED_ENTRIES)
        self._scrub_at: dict[str, float] = {}
        """The monotonic time from which a use of each entry must verify its files again."""
        self._needed_marks: set[str] = set()
        """The marks of the environments that resident programs need."""

    @asynccontextmanager
    async def using(
        self,
        python: Interpreter,
        wheels: Mapping[Cid, Path],
        verify: VerifyWheels | None = None,
        report: Report = lambda line: None,
    ) -> AsyncIterator[Path]:
        """Hold the virtual environment that has these wheels, and its layers, as `holding` does.

        Args:
            report: Receives a line of progress before each step that takes long.
        """
        base = [python.version, python.base_program]
        large = {cid: ["layer", *base, cid] for cid in sorted(wheels) if _is_large(wheels[cid])}
        small = {cid: path for cid, path in wheels.items() if cid not in large}
        mark = _mark_of(wheels)

        async def build_layer(number: int, wheel: Path, target: Path, reserve: Reserve) -> int:
            self._check_size(_NOUN, await trio.to_thread.run_sync(total_bytes))
            name = await trio.to_thread.run_sync(_name_of, wheel)
            report(f"meshd: installing {name} ({number} of {len(large)} large wheels)\n")
            return await _build_environment(python, [wheel], target, reserve)

        total_bytes = cache(partial(_unpacked_bytes, list(wheels.values())))
        async with AsyncExitStack() as held:
            for identity in large.values():  # Building one layer must not evict the next.
                held.enter_context(self._in_use(_key_of(identity)))
            if (due := sum(map(self._due_bytes, large.values()))) >= _REPORTED_SCRUB_BYTES:
                report(f"meshd: verifying {due >> 20:,} MiB of installed wheels\n")
            layers = []
            for number, (cid, identity) in enumerate(large.items(), 1):
                build = partial(build_layer, number, wheels[cid])
                check = partial(verify, [cid]) if verify else None
                layer = self.holding(_NOUN, identity, build, check, mark, among=len(large))
                layers.append(await held.enter_async_context(layer))
            identity = ["uv", *base, *sorted(wheels), *(layer.name for layer in layers)]
            build = partial(_build_environment, python, list(small.values()))
            check = partial(verify, small) if verify else None
            async with self.holding(_NOUN, identity, build, check, mark, layers) as folder:
                yield folder

    def _due_bytes(self, identity: Sequence[str]) -> int:
        """Return the size of an entry if its next use must verify it, and otherwise 0."""
        key = _key_of(identity)
        return _usage(self.folder / key)[1] if time.monotonic() >= self._scrub_at.get(key, 0) else 0

    def keep_for_residents(self, environments: Iterable[Iterable[Cid]]) -> None:
        """Set the environments that resident programs need, each given by its wheels.

        These are evicted last, and `delete_dropped` spares them.
        """
        self._needed_marks = set(map(_mark_of, environments))

    async def delete_dropped(self) -> None:
        """Delete the environments that resident programs have used, and no longer need.

        One that a job is using only loses its mark, and so stays cached like any other of a job.
        So does a layer that another environment has.
        """
        for mark in sorted(self._find_marks(), key=lambda mark: bool(_dependents(mark.parent))):
            entry = mark.parent
            async with self._locks.setdefault(entry.name, trio.Lock()):
                if mark.name in self._needed_marks or not os.access(mark, os.F_OK):
                    continue
                if entry.name in self._users or _dependents(entry):
                    with suppress(OSError):
                        mark.unlink()
                else:
                    await _delete(entry)

    def _find_marks(self) -> list[Path]:
        try:
            return list(self.folder.glob(f"*/{_MARK_PREFIX}*"))
        except OSError:  # The next change of a version, or the next start, tries again.
            return []

    @asynccontextmanager
    async def holding(
        self,
        noun: str,
        identity: Sequence[str],
        build: Build,
        verify: Verify | None = None,
        mark: str = "",
        layers: Sequence[Path] = (),
        among: int = 1,
    ) -> AsyncIterator[Path]:
        """Yield the folder of an entry, which is built if necessary and not evicted while in use.

        Concurrent calls for one entry share one build. A damaged entry is built anew.

        Args:
            noun: What error messages call the entry.
            identity: Everything on which the entry's contents depend.
            build: Creates the entry if the cache lacks it.
            verify: Runs before `build`.
            mark: The name of the file that marks the entry if a resident program needs it.
            layers: The entries, held by the caller, whose files this one gets after `build`.
            among: The number of entries that are used together, and so divide `SCRUB_SHARE`.

        Raises:
            MeshError: "environment-failed" if the build fails or the cache has no room for the
                entry, or "disk-full".
        """
        key = _key_of(identity)
        with self._in_use(key):
            async with self._locks.setdefault(key, trio.Lock()):
                if time.monotonic() >= self._scrub_at.get(key, 0):
                    await self._scrub(key, among)
                if not is_complete(self.folder / key):
                    if verify is not None:
                        await verify()
                    await self._build(noun, key, build, layers, among)
                with suppress(OSError):  # Without its mark, the entry is left to eviction.
                    if mark in self._needed_marks:
                        (self.folder / key / mark).touch()
                with suppress(OSError):  # The file system's own clock is too coarse to order uses.
                    os.utime(self.folder / key / _SIZE_FILE, ns=(time.time_ns(),) * 2)
            yield self.folder / key

    async def derive(self, noun: str, source: Path, target: Path, size: int, added: int) -> bool:
        """Begin an entry with the files of another, and return whether that was possible.

        A `Build` calls this in place of `Reserve`. The source is moved, which takes no time and no
        space. It is copied if it is in use, or if the target was itself replaced earlier, so that
        two entries that are used in turn both stay in the cache.

        Args:
            noun: What error messages call the entry.
            source: The folder of the other entry, which may have been evicted meanwhile.
            target: The folder of the entry that is being built.
            size: The size that the entry will have.
            added: The number of bytes that the build will write.
        """
        if size > self._bytes_max or free_bytes(self.folder) < added + ROWS_RESERVE_BYTES:
            return False  # The build will probably fail, which must not cost the source.
        async with self._locks.setdefault(source.name, trio.Lock()):
            with self._in_use(source.name):
                await self._scrub(source.name)  # The new checksums would cover up its damage.
            is_spare = source.name not in self._users and target.name not in self._replaced
            is_moved = is_spare and is_complete(source)
            if is_moved:
                self._replaced.append(source.name)
                with self._in_use(source.name):
                    await trio.to_thread.run_sync(_move, source, target)
        await self._make_room(noun, target.name, size)
        if is_moved:
            return True
        check_space(self.folder, size)
        with self._in_use(source.name):
            async with self._locks.setdefault(source.name, trio.Lock()):
                is_present = is_complete(source)
            return is_present and await _copy(source, target)

    async def _scrub(self, key: str, among: int = 1) -> None:
        """Verify the files of a complete entry, and mark it as incomplete if one is damaged."""
        entry = self.folder / key
        if not is_complete(entry):
            return
        try:
            with self._timed(key, among):
                if not await trio.to_thread.run_sync(is_intact, entry, _SIZE_FILE):
                    (entry / _SIZE_FILE).unlink()
        except OSError as error:
            message = f"cannot verify {entry} at present: {error.strerror}"
            raise MeshError("store-failed", message) from error

    @contextmanager
    def _timed(self, key: str, among: int) -> Iterator[None]:
        """Time a pass over an entry's files, and set when the next one is due."""
        begun = time.monotonic()
        yield
        now = time.monotonic()
        self._scrub_at = {other: at for other, at in self._scrub_at.items() if at > now}
        self._scrub_at[key] = begun + (now - begun) * among / SCRUB_SHARE

    @contextmanager
    def _in_use(self, key: str) -> Iterator[None]:
        self._users[key] += 1
        try:
            yield
        finally:
            self._users -= Counter([key])

    async def _build(
        self, noun: str, key: str, build: Build, layers: Sequence[Path], among: int
    ) -> None:
        """Build an entry. It counts as complete only when its size has been written."""
        target = self.folder.absolute() / key

        async def reserve(size: int) -> None:
            await self._make_room(noun, key, size)
            check_space(self.folder, size)

        try:
            self.folder.mkdir(mode=0o700, exist_ok=True)
            await _delete(target)  # It may be damaged, or a killed daemon may have left a part.
            size = await build(target, reserve)
            await self._make_room(noun, key, size)
            with self._timed(key, among):
                await trio.to_thread.run_sync(record_checksums, target, _SIZE_FILE)
            for layer in layers:
                await trio.to_thread.run_sync(_link_layer, layer, target)
            (target / _SIZE_FILE).write_text(str(size))
        except (OSError, EOFError, RuntimeError, ValueError, zipfile.BadZipFile) as why:
            message = f"the node cannot build the {noun}: {why}"
            raise MeshError("environment-failed", message) from None
        finally:
            if not is_complete(target):
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(_remove, target)
            self._reserved.pop(key, None)

    async def _make_room(self, noun: str, key: str, size: int) -> None:
        """Reserve `size` bytes, and evict unused entries, oldest first, until all fit.

        Those that resident programs need go last. Their wheels stay, so they can be built again.
        """
        async with self._locks.setdefault("", trio.Lock()):
            others = [path for path in self.folder.iterdir() if path.name != key]
            usage = {path: _usage(path) for path in others}
            sizes = {path: self._reserved.get(path.name, usage[path][1]) for path in others}
            needed = size + sum(sizes[path] for path in others if path.name in self._users)
            self._check_size(noun, needed, " together with those in use" * (needed > size))
            self._reserved[key] = size
            total = size + sum(sizes.values())
            for path in sorted(others, key=lambda path: (self._is_needed(path), usage[path])):
                if path.name not in self._users and (total > self._bytes_max or not sizes[path]):
                    total -= sizes[path]
                    async with self._locks.setdefault(path.name, trio.Lock()):
                        await _delete(path)

    def _check_size(self, noun: str, needed: int, beside: str = "") -> None:
        if needed > self._bytes_max:
            message = (
                f"the {noun} needs {-(-needed >> 20):,} MiB{beside}, but the node "
                f"allows {self._bytes_max >> 20:,}; raise its --environments-max-mb"
            )
            raise MeshError("environment-failed", message)

    def _is_needed(self, entry: Path) -> bool:
        return any(os.access(entry / mark, os.F_OK) for mark in self._needed_marks)


def is_complete(entry: Path) -> bool:
    """Return whether all of an entry of the cache is on disk."""
    return os.access(entry / _SIZE_FILE, os.F_OK)


def _key_of(identity: Sequence[str]) -> str:
    return hashlib.sha256(os.fsencode("\n".join(identity))).hexdigest()[:32]


def _is_large(wheel: Path) -> bool:
    return os.access(wheel, os.F_OK) and wheel.stat().st_size >= LAYER_BYTES


def _dependents(layer: Path) -> list[Path]:
    """Return the environments that have the files of an entry."""
    return [mark.parent for mark in layer.parent.glob(f"*/{_LAYER_PREFIX}{layer.name}")]


def _link_layer(layer: Path, target: Path) -> None:
    """Give an environment those files of a layer that it lacks, with scripts of its own."""
    (target / f"{_LAYER_PREFIX}{layer.name}").touch()
    for folder, _, names in layer.walk():
        trio.from_thread.check_cancelled()
        inner = target / folder.relative_to(layer)
        inner.mkdir(exist_ok=True)
        if folder == layer:
            names = [name for name in names if not _OWN_FILE.fullmatch(name)]
        for name in set(names).difference(path.name for path in inner.iterdir()):
            if folder == layer / "bin" and (script := read_script(folder / name)):
                moved = script.replace(layer.name.encode(), target.name.encode(), 1)
                write_atomically(inner / name, moved, 0o555)
                continue
            try:
                os.link(folder / name, inner / name)
            except OSError:  # a file system without hard links
                shutil.copy2(folder / name, inner / name)


def _mark_of(wheels: Iterable[Cid]) -> str:
    """Return the mark of an environment, which is the same whichever interpreter has built it."""
    return _MARK_PREFIX + hashlib.sha256(" ".join(sorted(set(wheels))).encode()).hexdigest()[:32]


async def _delete(entry: Path) -> None:
    """Remove an entry and those that have its files. All first cease to count as complete."""
    entries = [*_dependents(entry), entry]
    for each in entries:
        with suppress(OSError):
            (each / _SIZE_FILE).unlink()
    for each in entries:
        await trio.to_thread.run_sync(_remove, each)


async def _build_environment(
    python: Interpreter, wheels: list[Path], target: Path, reserve: Reserve
) -> int:
    await reserve(await trio.to_thread.run_sync(_unpacked_bytes, wheels))
    await trio.to_thread.run_sync(_create, target, python)
    await _install(target, wheels)
    await trio.to_thread.run_sync(repair_scripts, target / "bin")
    await _compile(target, python)
    return await trio.to_thread.run_sync(_seal, target)


def _move(source: Path, target: Path) -> None:
    """Rename an entry, which first ceases to count as complete, even after a power cut."""
    (source / _SIZE_FILE).unlink()
    fsync_path(source)
    source.rename(target)


async def _copy(source: Path, target: Path) -> bool:
    """Copy an entry without its mark of completeness, or leave nothing and return False.

    `cp -a` keeps hard links, modes and times, and shares the data where the file system can. It
    fails on a file that even its owner may not read.
    """
    parts = [path for path in await trio.Path(source).iterdir() if path.name != _SIZE_FILE]
    with suppress(OSError, subprocess.CalledProcessError):
        await trio.Path(target).mkdir(mode=0o700)
        command = ["cp", "-a", "--", *map(str, parts), str(target)]
        await trio.run_process(command, stderr=subprocess.DEVNULL)
        return True
    await trio.to_thread.run_sync(_remove, target)
    return False


def _remove(entry: Path) -> None:
    """Remove an entry if it exists, including the read-only folders that an image may have."""
    with suppress(OSError):
        remove_tree(entry)


def _usage(environment: Path) -> tuple[int, int]:
    """Return the time of an environment's last use and its size, or zeros if it is incomplete."""
    try:
        file = environment / _SIZE_FILE
        return file.stat().st_mtime_ns, int(file.read_text())
    except FileNotFoundError, NotADirectoryError, ValueError:
        return 0, 0


def _unpacked_bytes(wheels: list[Path]) -> int:
    total = 0
    for path in wheels:
        with zipfile.ZipFile(path) as wheel:
            total += sum(member.file_size + _BLOCK_BYTES for member in wheel.infolist())
    return total


def _create(target: Path, python: Interpreter) -> None:
    """Create an empty virtual environment (PEP 405)."""
    (target / "lib" / f"python{python.version}" / "site-packages").mkdir(parents=True)
    base = Path(python.base_program).resolve()
    (target / "bin").mkdir()
    for name in ("python", "python3", f"python{python.version}"):
        (target / "bin" / name).symlink_to(base)
    (target / "lib64").symlink_to("lib")
    settings = f"home = {base.parent}\ninclude-system-site-packages = false\n"
    (target / "pyvenv.cfg").write_text(settings)


async def _install(target: Path, wheels: list[Path]) -> None:
    """Have uv install wheels into an empty environment.

    Raises:
        ValueError: If uv refuses a wheel, for example because it requires a newer Python.
    """
    if not wheels:
        return
    # uv's temporary cache is on the same file system, so files are linked and not copied.
    with tempfile.TemporaryDirectory(dir=target) as staging:
        names = [await trio.to_thread.run_sync(_stage, wheel, staging) for wheel in wheels]
        python = ["--python", str(target / "bin" / "python")]
        run = await trio.run_process(
            expendable([uv_program(), *_UV_INSTALL, *python, "--", *names]),
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            check=False,
            cwd=staging,
            env={"TMPDIR": staging, "PATH": os.defpath},
        )
    if run.returncode:
        raise ValueError(" ".join(run.stdout.decode(errors="replace").split())[:500])


def _stage(path: Path, folder: str) -> str:
    """Link a wheel into a folder under a name that uv accepts, and return that.

    The caller has chosen the wheel for this platform, so the name has the tags that fit any.
    """
    link = f"./{_name_of(path)}-py3-none-any.whl"
    Path(folder, link).symlink_to(path.absolute())
    return link


def _name_of(path: Path) -> str:
    """Check a wheel's paths, and return its name and version, as in "torch-2.9.0"."""
    with zipfile.ZipFile(path) as wheel:
        names = [member.filename for member in wheel.infolist() if not member.is_dir()]
    for name in names:
        if not re.search(FILE_PATH, name) or _RESERVED.fullmatch(name):
            raise ValueError(f"a wheel has a file with the invalid path {name[:200]!r}")
    for match in filter(None, map(_DIST_INFO.fullmatch, names)):
        package, _, version = match[1].rpartition("-")
        return f"{package.replace('-', '_')}-{version}"
    raise ValueError("a wheel has no metadata")


async def _compile(target: Path, python: Interpreter) -> None:
    """Compile the packages to bytecode, which the jobs that import them could not save."""
    skipped = r"site-packages/.*/tests/"
    options = ["-I", "-S", "-m", "compileall", "-qq", "-x", skipped]
    with trio.move_on_after(BYTECODE_S_MAX):
        await trio.run_process(
            expendable([python.base_program, *options, str(target / "lib")]),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,  # Some packages ship files that are not valid Python.
            cwd="/",
            env={},
        )


def _seal(target: Path) -> int:
    """Make an environment's files read-only and safe from a power cut, and return their size."""
    total = 0
    for folder, _, names in os.walk(target):
        for path in (Path(folder, name) for name in names):
            trio.from_thread.check_cancelled()
            if not path.is_symlink():
                path.chmod(0o555 if path.stat().st_mode & 0o100 else 0o444)
                with path.open("rb") as file:
                    os.fsync(file.fileno())
            total += path.lstat().st_size + _BLOCK_BYTES
    return total
