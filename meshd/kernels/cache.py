"""Keeps the machine code of kernels on disk, for the next process.

Numba's own cache does not serve: it raises at import where nothing can be written, reads no
read-only folder, and keeps a caller's old code after its callee in another file has changed. Here
a folder is named by all that the code depends on, and has one file for each kernel and signature.
"""

from __future__ import annotations

import hashlib
import pickle
import sys
import tempfile
import zlib
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import numba
from llvmlite import binding  # type: ignore[import-untyped]
from numba.core import compiler, serialize
from numba.core.caching import NullCache
from numba.misc import appdirs

_SOURCES = Path(__file__).parent
_COMPLETE = "complete"
_SUFFIX = ".code"

# Numba has no types for these.
_config: Any = numba.config
_dumps: Any = serialize.dumps
_rebuild: Any = compiler.CompileResult._rebuild
_user_cache: Any = appdirs.user_cache_dir


class KernelCache(NullCache):
    """The cache of one kernel, as Numba's dispatcher calls it. A fault of the disk is a miss."""

    def __init__(self, name: str) -> None:
        self._name = name

    def load_overload(self, sig: Any, target_context: Any) -> Any:
        folder = cache_folder()
        if folder is None:
            return None
        try:
            data = zlib.decompress(self._file(folder, sig).read_bytes())  # checks a checksum
        except (OSError, zlib.error):
            return None
        target_context.refresh()
        return _rebuild(target_context, *pickle.loads(data))

    def save_overload(self, sig: Any, cres: Any) -> None:
        folder = cache_folder()
        assert not cres.library.has_dynamic_globals, f"{self._name} holds an address"
        if folder is None:
            return
        with suppress(OSError), tempfile.TemporaryDirectory(dir=folder) as drafts:
            draft = Path(drafts, self._name)
            draft.write_bytes(zlib.compress(_dumps(cres._reduce()), 1))
            draft.replace(self._file(folder, sig))

    def _file(self, folder: Path, signature: Any) -> Path:
        return folder / f"{self._name}-{_digest(str(signature))}{_SUFFIX}"


@cache
def cache_folder() -> Path | None:
    """The first folder that has all kernels, else the first that can be written, else None."""
    name = _fingerprint()
    folders = [root / name for root in cache_roots()]
    return next(filter(_is_complete, folders), None) or next(filter(_can_write, folders), None)


def cache_roots() -> list[Path]:
    """Where a cache may be: in NUMBA_CACHE_DIR, beside the sources, in the user's cache folder."""
    chosen = [Path(_config.CACHE_DIR).absolute()] if _config.CACHE_DIR else []
    users = Path(_user_cache("meshd"), "kernels")  # begins with ~ for a user without a home
    return [*chosen, _SOURCES / "__pycache__", *([users] if users.is_absolute() else [])]


def cached_kernels() -> set[str]:
    """The names of kernels that have code on disk."""
    folder = cache_folder()
    files = folder.glob(f"*{_SUFFIX}") if folder else ()
    return {file.name.rpartition("-")[0] for file in files}


def is_warm() -> bool:
    """Whether all kernels are on disk, as their sources are now and for this processor."""
    folder = cache_folder()
    return folder is not None and _is_complete(folder)


def mark_warm() -> None:
    """Record that all kernels are on disk."""
    if folder := cache_folder():
        with suppress(OSError):
            (folder / _COMPLETE).touch()


def _is_complete(folder: Path) -> bool:
    try:
        return (folder / _COMPLETE).exists()
    except OSError:  # another user's
        return False


def _can_write(folder: Path) -> bool:
    try:
        folder.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError:
        return False
    return True


def _fingerprint() -> str:
    """Of the sources, the compiler and the processor: machines may share a disk or an image."""
    sources = [path.read_bytes() for path in sorted(_SOURCES.glob("*.py"))]
    processor = [binding.get_process_triple(), binding.get_host_cpu_name()]
    with suppress(RuntimeError):  # LLVM does not know them on every system
        processor.append(binding.get_host_cpu_features().flatten())
    settings = (_config.CPU_NAME, _config.CPU_FEATURES, _config.ENABLE_AVX, _config.BOUNDSCHECK)
    versions = (numba.__version__, sys.implementation.cache_tag)
    return _digest(repr((sources, processor, settings, versions)))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]
