"""Summarizes variables of imported modules, so that a caller can tell whether a worker's differ."""

from __future__ import annotations

import sys
import zlib
from contextvars import ContextVar
from itertools import islice

from .frames import PLAIN_TYPES

ITEMS_MAX = 100
"""Maximum number of a container's items that its fingerprint covers, besides its length."""

_DEPTH = 3
"""Number of levels of nested containers that a fingerprint covers."""


def fingerprint(module: str, path: str) -> int:
    """Return a checksum of a variable, such as "Class.method", of a module that is imported."""
    value: object = sys.modules[module]
    try:
        for name in path.split("."):
            value = getattr(value, name)
        return zlib.crc32(ascii(_summary(value, _DEPTH)).encode())
    except Exception:  # noqa: BLE001 (the variable is missing, or a property has failed)
        return 0


def _summary(value: object, depth: int) -> object:
    """Return plain data in full, and of other objects only what is the same in all processes."""
    if type(value) in PLAIN_TYPES or isinstance(value, str | bytes):
        return value
    if isinstance(value, ContextVar):
        return _summary(value.get(None), depth)
    if isinstance(value, dict | list | tuple | set | frozenset) and depth:
        items = value.items() if isinstance(value, dict) else value
        count = len(value) if isinstance(value, set | frozenset) else ITEMS_MAX
        parts = [repr(_summary(item, depth - 1)) for item in islice(items, count)]
        return len(value), parts if isinstance(value, list | tuple) else sorted(parts)
    code = getattr(value, "__code__", None)
    return type(value).__name__, getattr(code, "co_qualname", "")


class VariableReports:
    """The variables that the script may have changed, each reported once its module is imported."""

    def __init__(self) -> None:
        self._paths: dict[str, list[str]] = {}
        self._module_count = 0

    def watch(self, paths: dict[str, list[str]]) -> None:
        """Set the paths of the variables to report, by the name of their module."""
        self._paths = paths
        self._module_count = 0

    def take(self) -> dict[tuple[str, str], int]:
        """Return the fingerprints that have not been reported yet, by module and path."""
        if not self._paths or self._module_count == len(sys.modules):
            return {}
        self._module_count = len(sys.modules)
        imported = [module for module in self._paths if module in sys.modules]
        return {(m, path): fingerprint(m, path) for m in imported for path in self._paths.pop(m)}
