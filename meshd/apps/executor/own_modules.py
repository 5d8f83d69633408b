"""Finds the caller's own modules, whose source is sent to a worker when the worker imports them.

A module is the caller's own if it is Python source outside the standard library and outside
site-packages: a file beside the script, on `PYTHONPATH`, or in a package installed as editable.
"""

from __future__ import annotations

import os
import sys
import sysconfig
from collections.abc import Iterator
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

from meshd.apps.executor.worker.importer import ModuleSource

_NEVER_SENT = frozenset({"__main__", "__mp_main__", "cloudpickle", "meshd", "protocols", "sim"})
"""Modules that a worker gets in another way, even if the caller has them in a folder of its own."""

_INSTALLED = frozenset({"site-packages", "dist-packages"})
"""The names of the folders into which packages are installed."""


class OwnModules:
    """The caller's own modules, as far as a worker needs to know them."""

    def __init__(self) -> None:
        self._names: frozenset[str] = frozenset()
        self._seen: tuple[int, list[str]] = (0, [])

    def names(self) -> frozenset[str]:
        """Return the top-level names. The search is repeated only if imports or paths changed."""
        if self._seen != (len(sys.modules), sys.path):
            self._seen = (len(sys.modules), list(sys.path))
            imported = dict(sys.modules)
            names = {name for name in _names_on_path() if name not in imported}
            names.update(name for name in imported if "." not in name)
            self._names = frozenset(name for name in names if _is_own(name))
        return self._names

    def source(self, name: str) -> ModuleSource | None:
        """Return the source of a module, or None if it is not one of the caller's own."""
        spec = _find(name) if name.partition(".")[0] in self._names else None
        if spec is None:
            return None
        is_package = spec.submodule_search_locations is not None
        if spec.origin is None:  # A namespace package has no source.
            return ("", b"", True) if is_package else None
        try:
            is_source = spec.origin.endswith(".py")
            return (spec.origin, Path(spec.origin).read_bytes(), is_package) if is_source else None
        except OSError:
            return None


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
    return bool(paths) and all(map(_is_own_path, paths))


def _is_beside_meshd(paths: list[str]) -> bool:
    """Return whether a package is part of meshd, and not a user's package of the same name."""
    return any(Path(path).parent.parent == Path(__file__).parents[3] for path in paths)


def _find(name: str) -> ModuleSpec | None:
    """Return the spec of a module without importing it or its parents."""
    spec = getattr(sys.modules.get(name), "__dict__", {}).get("__spec__")
    if isinstance(spec, ModuleSpec):
        return spec
    parent, _, last = name.rpartition(".")
    if not parent:
        return PathFinder.find_spec(name)
    package = _find(parent)
    if package is None or package.submodule_search_locations is None:
        return None
    # The short name is enough to find the file, and needs no parent in `sys.modules`.
    folders = list(package.submodule_search_locations)
    found = PathFinder.find_spec(last, folders)
    if found is not None and found.origin is None:
        found.submodule_search_locations = [str(Path(folder, last)) for folder in folders]
    return found


def _is_own_path(path: str) -> bool:
    absolute = Path(os.path.normpath(Path(path).absolute()))
    return _INSTALLED.isdisjoint(absolute.parts) and not absolute.is_relative_to(_library())


@cache
def _library() -> str:
    """Return the folder of the standard library."""
    return sysconfig.get_path("stdlib")
