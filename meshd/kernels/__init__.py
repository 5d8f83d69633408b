"""Searches and geometry over arrays of numbers, compiled to machine code.

A kernel is a plain function of NumPy arrays and numbers that Numba compiles once and caches on
disk. Floating point stays as written (no fastmath), so that all processors decide alike. Start with
`graph.py`, the contact plan as arrays, and `shortest_path.py`, the simplest search over it.
"""

from __future__ import annotations

import pkgutil
import sys
from collections.abc import Callable
from functools import cached_property
from importlib import import_module
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

_KERNELS: dict[str, Kernel] = {}


def kernel(function: F) -> F:
    """Compile at the first call, cache the machine code on disk, and run without Python's lock.

    A kernel returns numbers and arrays, a tuple of them, or one NamedTuple of them, never a tuple
    that holds a NamedTuple: making one calls Python, where Ctrl-C may raise, and Numba checks for
    that failure only if it is the result itself. The process would crash.
    """
    return _compiled(function)


def inner(function: F) -> F:
    """A kernel that neither makes nor returns arrays: for the steps of a search.

    It does not count references. Numba does at each call, once up and once down an array, with
    atomic instructions: 20 cycles each, as much as a whole step.
    """
    return _compiled(function, _nrt=False)


def part(function: F) -> F:
    """A small inner kernel, inlined into each caller."""
    return _compiled(function, _nrt=False, forceinline=True)


def all_kernels() -> dict[str, Any]:
    """Numba's dispatcher of each kernel, by `module.function`."""
    for module in pkgutil.iter_modules(__path__, f"{__name__}."):
        import_module(module.name)
    return {name: each.dispatcher for name, each in _KERNELS.items()}


def is_numba_loaded() -> bool:
    return f"{__name__}.jit" in sys.modules


class Kernel:
    """Stands for Numba's dispatcher, also in other kernels, and makes it when first used."""

    def __init__(self, function: Callable[..., Any], options: dict[str, bool]) -> None:
        self.name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        self._function = function
        self._options = options

    @cached_property
    def dispatcher(self) -> Any:
        from meshd.kernels.jit import dispatcher_of

        return dispatcher_of(self._function, self.name, self._options)

    @property
    def _numba_type_(self) -> Any:
        return self.dispatcher._numba_type_

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        return self.dispatcher(*arguments, **keywords)


def _compiled(function: F, **options: bool) -> F:
    made = Kernel(function, options)
    _KERNELS[made.name] = made
    return cast(F, made)
