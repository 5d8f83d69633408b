"""Finds the caller's own modules, whose files are sent to a worker when the worker imports them.

A module is the caller's own if it is Python source outside the standard library and outside
site-packages: a file beside the script, on `PYTHONPATH`, or in a package installed as editable.
"""

import os
import sys
import sysconfig
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

from meshd.apps.executor.edited_modules import is_edited
from meshd.apps.executor.worker.importer import ModuleFiles, ModuleReply

PACKAGE_DATA_BYTES_MAX = 8 << 20
"""Total size of the data files that travel with one package. The largest are left out."""

PACKAGE_FILES_MAX = 5_000
"""Number of files in a package beyond which its folders without Python source are left out."""

_NEVER_SENT = frozenset({"__main__", "__mp_main__", "cloudpickle", "meshd", "protocols", "sim"})
"""Modules that a worker gets in another way, even if the caller has them in a folder of its own."""

_INSTALLED = frozenset({"site-packages", "dist-packages"})
"""The names of the folders into which packages are installed."""


class OwnModules:
    """The caller's own modules. Each file is read once, so all workers get the same version."""

    def __init__(self) -> None:
        self._names: frozenset[str] = frozenset()
        self._seen: tuple[int, list[str]] = (0, [])
        self._sources: dict[str, tuple[ModuleSpec, bytes]] = {}
        """The spec and source of each imported module, by its path. A reload makes a new spec."""
        self._replies: dict[str, ModuleFiles] = {}
        self._lock = threading.Lock()

    def names(self) -> frozenset[str]:
        """Return the top-level names. The search is repeated only if imports or paths changed."""
        if self._seen != (len(sys.modules), sys.path):
            self._seen = (len(sys.modules), list(sys.path))
            imported = dict(sys.modules)
            names = {name for name in _names_on_path() if name not in imported}
            names.update(name for name in imported if "." not in name)
            self._names = frozenset(name for name in names if _is_own(name))
            self._keep_sources(self._names)
        return self._names

    def source(self, name: str) -> ModuleReply:
        """Return the files of a top-level module or package, or the reason for refusing them."""
        with self._lock:
            if name in self._names and name not in self._replies:
                if edited := self._keep_sources(frozenset({name})):
                    return (
                        f"the file of the module {edited[0]} was edited after your program "
                        "imported it, so a worker would run another version; restart the "
                        "program, or call importlib.reload on the module"
                    )
                with suppress(OSError):
                    self._replies[name] = self._files_of(name)
            return self._replies.get(name) or None

    def sent(self) -> frozenset[str]:
        """Return the top-level names of the modules whose files workers have asked for."""
        with self._lock:
            return frozenset(self._replies)

    def source_of(self, module: str) -> bytes:
        """Return the text of an imported module, or b"" if it has none or has been edited."""
        spec = _find(module)
        return self._sources.get((spec and spec.origin) or "", (None, b""))[1]

    def edited(self) -> list[str]:
        """Return the imported modules that no worker gets, because their files have been edited."""
        with self._lock:
            return self._keep_sources(self._names)

    def _keep_sources(self, names: frozenset[str]) -> list[str]:
        """Read the imported modules below these names, and return those that have been edited."""
        edited = []
        for name, module in dict(sys.modules).items():
            spec = _find(name) if name.partition(".")[0] in names else None
            path = (spec and spec.origin) or ""
            is_kept = path in self._sources and self._sources[path][0] is spec
            if spec and isinstance(module, ModuleType) and path.endswith(".py") and not is_kept:
                with suppress(OSError):
                    source = Path(path).read_bytes()
                    if is_edited(module, path, source):
                        edited.append(name)
                    else:
                        self._sources[path] = (spec, source)
        return edited

    def _read(self, path: str) -> bytes:
        return self._sources[path][1] if path in self._sources else Path(path).read_bytes()

    def _files_of(self, name: str) -> ModuleFiles:
        spec = _find(name)
        if spec is None:
            return {}
        if spec.submodule_search_locations is None:
            return {f"{name}.py": (spec.origin, self._read(spec.origin))} if spec.origin else {}
        paths: dict[str, Path] = {}
        for folder in filter(_is_own_path, spec.submodule_search_locations):
            paths = dict(_walk(name, Path(folder))) | paths  # The first portion takes precedence.
        files: ModuleFiles = {}
        room = PACKAGE_DATA_BYTES_MAX
        for size, key in sorted((_size(path), key) for key, path in paths.items()):
            path = paths[key]
            if key.endswith("/"):
                files[key] = (str(path), b"")
            elif path.is_dir() or (size > room and path.suffix != ".py"):
                files[key] = (os.path.relpath(path), None)
            else:
                with suppress(OSError):  # The file is unreadable, or has just been removed.
                    files[key] = (str(path), self._read(str(path)))
                    room -= 0 if path.suffix == ".py" else size
        return files


def _walk(name: str, package: Path) -> Iterator[tuple[str, Path]]:
    """Yield the key in `ModuleFiles` and the path of everything in a package, breadth first.

    Hidden files, cached bytecode and virtual environments are skipped. A folder that is left out
    for its size is yielded like a file.
    """
    count = 0
    folders: deque[tuple[str, Path, tuple[Path, ...]]] = deque([(name, package, ())])
    while folders:
        key, folder, ancestors = folders.popleft()
        try:
            entries = sorted(each for each in folder.iterdir() if not each.name.startswith("."))
        except OSError:
            continue
        if folder.resolve() in ancestors or folder / "pyvenv.cfg" in entries:
            continue
        has_source = not ancestors or any(entry.suffix == ".py" for entry in entries)
        if count + len(entries) > PACKAGE_FILES_MAX and not has_source:
            yield key, folder
            continue
        count += len(entries)
        yield f"{key}/", folder
        for entry in entries:
            if entry.is_file():
                yield f"{key}/{entry.name}", entry
            elif entry.name != "__pycache__":
                folders.append((f"{key}/{entry.name}", entry, (*ancestors, folder.resolve())))


def _size(path: Path) -> int:
    with suppress(OSError):
        return path.stat().st_size
    return 0


def _names_on_path() -> Iterator[str]:
    """Yield the names that could be imported from the caller's own folders on `sys.path`."""
    for folder in sys.path:
        if isinstance(folder, str) and _is_own_path(folder):
            try:
                entries = [entry.name for entry in Path(folder).iterdir()]
            except OSError:
                continue
            names = (entry.removesuffix(".py") for entry in entries)
            yield from (name for name in names if name.isidentifier())


def _is_own(name: str) -> bool:
    if name in sys.builtin_module_names:
        return False
    spec = _find(name)
    if spec is None:
        return False
    if spec.origin is None:
        paths = list(spec.submodule_search_locations or ())
    else:
        paths = [spec.origin] if spec.origin.endswith(".py") else []
    if name in _NEVER_SENT and (name not in ("protocols", "sim") or _is_beside_meshd(paths)):
        return False
    return any(map(_is_own_path, paths))


def _is_beside_meshd(paths: list[str]) -> bool:
    """Return whether a package is part of meshd, and not a user's package of the same name."""
    return any(Path(path).parent.parent == Path(__file__).parents[3] for path in paths)


def _find(name: str) -> ModuleSpec | None:
    """Return the spec of an imported module, or of a top-level one without importing it."""
    spec = getattr(sys.modules.get(name), "__dict__", {}).get("__spec__")
    if isinstance(spec, ModuleSpec):
        return spec
    return None if "." in name else PathFinder.find_spec(name)


def _is_own_path(path: str) -> bool:
    absolute = Path(os.path.normpath(Path(path).absolute()))
    return _INSTALLED.isdisjoint(absolute.parts) and not absolute.is_relative_to(_library())


@cache
def _library() -> str:
    """Return the folder of the standard library."""
    return sysconfig.get_path("stdlib")
