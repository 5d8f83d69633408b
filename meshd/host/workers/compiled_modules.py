"""Compiles each WebAssembly module once for a node, and caches the machine code on disk.

Loading machine code bypasses WebAssembly's sandbox, so no job may write to the cache. The compiler
is therefore a process of its own, which runs no job and writes only to its standard output. That is
a file which the daemon opens, and publishes under its final name.
"""

import contextlib
import os
import signal
import subprocess
from collections.abc import Sequence
from functools import cached_property
from importlib.metadata import version
from pathlib import Path
from weakref import WeakValueDictionary

import trio

from meshd.base.distribution import installed_version
from meshd.host.adapters.blob_store import name_file
from meshd.host.adapters.processes import expendable
from meshd.host.adapters.timeouts import move_on_after_running
from meshd.host.workers.pipe import BAD_MODULE_STATUS
from meshd.host.workers.process import worker_environment
from meshd.host.workers.sandbox.launcher import worker_command
from meshd.host.workers.sandbox.policy import Sandbox
from protocols.errors import MeshError
from protocols.types import Cid

COMPILED_BYTES_MAX = 2 << 30
"""Maximum size of a node's cache of compiled modules. The least recently used are evicted."""

COMPILE_S_MAX = 900
"""Maximum time that compiling one WebAssembly module may take."""

SMALL_MODULE_BYTES = 16_384
"""Size up to which a worker compiles a module itself, which is quicker than starting a compiler."""

_MODULE = "meshd.host.workers.child.wasm_compiler"
"""The module that the compiler's process runs."""

_PARTIAL = "partial"
"""The file name extension of machine code that has not been published yet."""


class CompiledModules:
    """One daemon's cache of compiled WebAssembly modules.

    A file is named KEY.CID. The key covers the module, fuel metering and the releases of meshd and
    wasmtime. The CID is the hash of the file, which is checked whenever a worker is to load it.
    """

    def __init__(
        self, folder: Path, bytes_max: int = COMPILED_BYTES_MAX, sandbox: Sandbox | None = None
    ) -> None:
        self.folder = folder
        self._sandbox = sandbox or Sandbox()
        self._bytes_max = bytes_max
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    async def get(self, module: Cid, parts: Sequence[Path], *, counted: bool) -> Path | None:
        """Return the file with a module's machine code, compiling it first if necessary.

        Concurrent calls for one module share one compilation.

        Args:
            module: The module's CID.
            parts: The files that together hold the module.
            counted: Whether the code must meter fuel.

        Returns:
            The path, or None if the worker must compile the module itself, because it is small or
            because the cache cannot be written.

        Raises:
            MeshError: "bad-module" if the module is invalid or takes too much to compile.
        """
        if sum(part.stat().st_size for part in parts) <= SMALL_MODULE_BYTES:
            return None
        key = f"{module}-{'fuel' if counted else 'plain'}-{self._releases}"
        async with self._locks.setdefault(key, trio.Lock()):
            try:
                path = await trio.to_thread.run_sync(self._find, key)
                return path or await self._compile(key, parts, counted=counted)
            except OSError:
                return None

    def discard(self, path: Path) -> None:
        """Remove code that a worker could not load, as after the home has moved to another CPU."""
        with contextlib.suppress(OSError):
            path.unlink()

    @cached_property
    def _releases(self) -> str:
        return f"{installed_version()}-{version('wasmtime')}"

    def _find(self, key: str) -> Path | None:
        """Return the cached file for `key` if it is intact, and otherwise delete it."""
        self.folder.mkdir(mode=0o700, exist_ok=True)
        for path in list(self.folder.glob(f"{key}.*")):
            if path.suffix == f".{name_file(path)[0]}":
                os.utime(path)
                return path
            path.unlink()
        return None

    async def _compile(self, key: str, parts: Sequence[Path], *, counted: bool) -> Path:
        partial = self.folder / f"{key}.{_PARTIAL}"
        try:
            with contextlib.ExitStack() as files, move_on_after_running(COMPILE_S_MAX) as timeout:
                sources = [files.enter_context(part.open("rb")).fileno() for part in parts]
                confinement = self._sandbox.for_runtime(Path(__file__).parent, may_write=False)
                arguments = ("fuel" if counted else "plain", *map(str, sources))
                compiler = await trio.run_process(
                    expendable(worker_command(_MODULE, confinement, *arguments)),
                    stdin=subprocess.DEVNULL,
                    stdout=files.enter_context(partial.open("wb")),
                    capture_stderr=True,
                    check=False,
                    pass_fds=sources,
                    cwd="/",
                    env=worker_environment(Path("/")),
                    start_new_session=True,
                )
            if timeout.cancelled_caught:
                message = f"compiling it took longer than the limit of {COMPILE_S_MAX} s"
                raise MeshError("bad-module", message)
            _check_status(compiler.returncode, compiler.stderr.decode("utf-8", "replace").strip())
            return await trio.to_thread.run_sync(self._publish, partial)
        finally:
            partial.unlink(missing_ok=True)

    def _publish(self, partial: Path) -> Path:
        """Give a new file its final name, and evict the oldest others that no longer fit."""
        cid, total = name_file(partial)
        others = []
        for other in self.folder.iterdir():
            with contextlib.suppress(FileNotFoundError):  # another compilation has just ended
                others += [(other.stat(), other)] if other != partial else []
        for status, other in sorted(others, key=lambda entry: -entry[0].st_mtime_ns):
            total += status.st_size
            if total > self._bytes_max:
                other.unlink(missing_ok=True)
        return partial.replace(partial.with_suffix(f".{cid}"))


def _check_status(status: int, errors: str) -> None:
    """Raise MeshError if the module made the compiler fail, or OSError if the machine did."""
    if status == BAD_MODULE_STATUS:
        raise MeshError("bad-module", errors)
    if status < 0:
        how = f"signal {-status} ({signal.strsignal(-status)})"
        raise MeshError("bad-module", f"its compiler was ended by {how}: {errors[:500]}")
    if status:
        raise OSError(errors)
