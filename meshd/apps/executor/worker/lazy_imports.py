"""Performs the lazy imports (PEP 810) that a function uses, since they cannot be pickled."""

import pkgutil
import sys
import types
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from types import FunctionType
from typing import Any

from .definitions import code_within

LAZY_IMPORT: Any = getattr(types, "LazyImportType", None)
"""The type of a global whose `lazy import` has not happened yet, or None before Python 3.15."""


def resolve_imports(function: FunctionType) -> None:
    """Import the modules and submodules that a function names, as far as this process has them."""
    names = {name for code in code_within(function.__code__) for name in code.co_names}
    for name in names:
        if type(function.__globals__.get(name)) is LAZY_IMPORT:
            function.__globals__[name] = resolved(function.__globals__.get(name))
    for module in sorted(getattr(sys, "lazy_modules", ())):
        package, *parts = module.split(".")
        if package in sys.modules and parts and names.issuperset(parts):
            with suppress(ImportError):  # The name may be that of an attribute.
                import_module(module)


def resolved(lazy: Any) -> Any:
    """Return the object that a lazy import stands for, or the lazy import if that fails."""
    try:
        return lazy.resolve()
    except ImportError:
        return lazy


def import_of(name: str, value: object) -> tuple[Callable[[str], object], str]:
    """Return the call with which a worker imports a global that its caller cannot import."""
    target = repr(value).split("'")[1]
    return __import__ if target.partition(".")[0] == name else pkgutil.resolve_name, target
