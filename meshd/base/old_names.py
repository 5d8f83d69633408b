"""Imports by the module paths of earlier releases, which `old_names.txt` maps to those of today.

Python asks for such a path only after it has found no module there, so the table costs nothing
until an old name is used.
"""

from __future__ import annotations

import sys
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.resources import files
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any


def spec_of_old_module(old: str) -> ModuleSpec | None:
    """Return the spec that imports a module of an earlier release, or None if there was none."""
    new = _new_module(old)
    found = None if new is None else find_spec(new)
    if new is None or found is None:
        return None
    has_rows = any(name.startswith((f"{old}.", f"{old}:")) for name in _table())
    loader: Any = _AliasLoader(new, found)
    is_package = has_rows or found.submodule_search_locations is not None
    return ModuleSpec(old, loader, origin=found.origin, is_package=is_package)


def moved_name(module: str, name: str) -> Any:
    """Return the object that an earlier release had under `name` in `module`.

    Raises:
        AttributeError: If the table has no such name, as a module's `__getattr__` must (PEP 562).
    """
    if (place := _table().get(f"{module}:{name}")) is None:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    new_module, _, new_name = place.partition(":")
    found = import_module(new_module)
    return getattr(found, new_name) if new_name else found


class _AliasLoader:
    """Loads an old module as the very same object as the new one.

    An old package becomes a stand-in without a folder. If it were the new package, Python would
    find that package's files under the old names, and run each of them a second time.
    """

    def __init__(self, new: str, found: ModuleSpec) -> None:
        self._new = new
        self._found = found

    def create_module(self, spec: ModuleSpec) -> None:
        """Leave the creation of the module to Python."""

    def exec_module(self, module: ModuleType) -> None:
        new = import_module(self._new)
        if hasattr(module, "__path__"):
            vars(module)["__getattr__"] = partial(_member, module.__name__, new)
        else:
            sys.modules[module.__name__] = new

    def get_code(self, name: str) -> CodeType:
        """Return the new module's code, for `python -m` with the old name."""
        loader: Any = self._found.loader
        code: CodeType = loader.get_code(self._found.name)
        return code


def _member(old: str, new: ModuleType, name: str) -> Any:
    return moved_name(old, name) if f"{old}:{name}" in _table() else getattr(new, name)


def _new_module(old: str) -> str | None:
    """Return a module's new name from its own row, or from that of the nearest package above it."""
    package = old
    while package and package not in _table():
        package = package.rpartition(".")[0]
    return _table()[package] + old.removeprefix(package) if package else None


@cache
def _table() -> dict[str, str]:
    lines = files(__package__).joinpath("old_names.txt").read_text("utf-8").splitlines()
    rows = (line.split() for line in lines if line and not line.startswith("#"))
    return {old: new for old, new in rows}
