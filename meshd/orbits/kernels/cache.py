"""An on-disk cache of the kernels' machine code, so that later processes need not compile them.

Numba's own cache is unsuitable. It raises an error at import if no directory is writable, cannot
read from a read-only directory, and keeps a caller's stale code after a callee in another file has
changed. This cache names its directory after a hash of everything that the code depends on, and
stores one file per kernel and signature.

Kernels that few users need live in a package of their own. The functions here take that package's
directory as `package`, and then use a separate cache directory whose key also covers its sources.
"""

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
from numba.core import codegen, compiler, serialize
from numba.core.caching import NullCache
from numba.misc import appdirs

_SOURCES = Path(__file__).parent
"""The directory of the kernels' source files, whose contents are part of the cache key."""

_COMPLETE = "complete"
"""Name of the marker file that indicates that a cache directory holds all kernels."""

_SUFFIX = ".code"
"""File name extension of a kernel's cached machine code."""

_X86_64_V3 = {
    *("+cx16", "+popcnt", "+sahf", "+sse3", "+sse4.1", "+sse4.2", "+ssse3"),
    *("+avx", "+avx2", "+bmi", "+bmi2", "+f16c", "+fma", "+lzcnt", "+movbe", "+xsave"),
}
"""The features that the x86-64 psABI requires for this level, as LLVM names them."""

# Numba has no type annotations for these names.
_config: Any = numba.config
_dumps: Any = serialize.dumps
_host_features: Any = codegen.get_host_cpu_features
_rebuild: Any = compiler.CompileResult._rebuild
_user_cache: Any = appdirs.user_cache_dir


class KernelCache(NullCache):
    """The on-disk cache of one kernel, implementing Numba's cache interface.

    A disk error or a corrupt file counts as a cache miss.
    """

    def __init__(self, name: str, package: Path | None = None) -> None:
        self._name = name
        self._package = package

    def load_overload(self, sig: Any, target_context: Any) -> Any:
        folder = cache_folder(self._package)
        if folder is None:
            return None
        try:
            data = zlib.decompress(self._file(folder, sig).read_bytes())  # verifies the checksum
        except OSError, zlib.error:
            return None
        target_context.refresh()
        return _rebuild(target_context, *pickle.loads(data))

    def save_overload(self, sig: Any, cres: Any) -> None:
        folder = cache_folder(self._package)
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
def cache_folder(package: Path | None = None) -> Path | None:
    """Return the first cache directory that holds all kernels, or else the first writable one.

    Returns None if there is neither.
    """
    name = _fingerprint(package)
    folders = [root / name for root in cache_roots()]
    return next(filter(_is_complete, folders), None) or next(filter(_can_write, folders), None)


def cache_roots() -> list[Path]:
    """Return the directories that may hold the kernel cache, in order of preference.

    They are `NUMBA_CACHE_DIR` if it is set, `__pycache__` beside the sources, and the user's cache
    directory.
    """
    chosen = [Path(_config.CACHE_DIR).absolute()] if _config.CACHE_DIR else []
    users = Path(_user_cache("meshd"), "kernels")  # starts with ~ if the user has no home
    return [*chosen, _SOURCES / "__pycache__", *([users] if users.is_absolute() else [])]


def cached_kernels(package: Path | None = None) -> set[str]:
    """Return the names of the kernels whose machine code is cached on disk."""
    folder = cache_folder(package)
    files = folder.glob(f"*{_SUFFIX}") if folder else ()
    return {file.name.rpartition("-")[0] for file in files}


def is_warm(package: Path | None = None) -> bool:
    """Return whether all kernels are cached on disk for the current sources."""
    folder = cache_folder(package)
    return folder is not None and _is_complete(folder)


def mark_warm(package: Path | None = None) -> None:
    """Write the marker file that indicates that all kernels are cached on disk."""
    if folder := cache_folder(package):
        with suppress(OSError):
            (folder / _COMPLETE).touch()


def target_processor() -> tuple[str, str]:
    """Return LLVM's name and features of the processor for which the kernels are compiled.

    By default it is a standard level of the architecture, so that machines can share one cache.
    That is x86-64-v3 where it runs, since `next_hops.py` is 1.6 times as fast with AVX2.
    """
    has_v3 = set(_host_features().split(",")) >= _X86_64_V3
    return _config.CPU_NAME or ("x86-64-v3" if has_v3 else "generic"), _config.CPU_FEATURES or ""


def _is_complete(folder: Path) -> bool:
    try:
        return (folder / _COMPLETE).exists()
    except OSError:  # the directory belongs to another user
        return False


def _can_write(folder: Path) -> bool:
    try:
        folder.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError:
        return False
    return True


def _fingerprint(package: Path | None) -> str:
    """Return the cache key: a hash of the kernel sources, the compiler and the target."""
    folders = (_SOURCES, package) if package else (_SOURCES,)
    sources = [path.read_bytes() for folder in folders for path in sorted(folder.glob("*.py"))]
    settings = (binding.get_process_triple(), target_processor(), _config.BOUNDSCHECK)
    versions = (numba.__version__, sys.implementation.cache_tag)
    return _digest(repr((sources, settings, versions)))


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]
