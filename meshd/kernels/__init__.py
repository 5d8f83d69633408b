"""Searches and geometry over arrays of numbers, compiled to machine code.

A kernel is a plain function of NumPy arrays and numbers that Numba compiles once and caches on
disk. Floating point stays as written (no fastmath), so that all processors decide alike. Start with
`graph.py`, the contact plan as arrays, and `shortest_path.py`, the simplest search over it.
"""

from __future__ import annotations

import pkgutil
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any, TypeVar, cast

from numba import njit

from meshd.kernels.cache import KernelCache

F = TypeVar("F", bound=Callable[..., Any])

_KERNELS: dict[str, Any] = {}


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
    return _KERNELS


def _compiled(function: F, **how: bool) -> F:
    compile_as: Callable[..., Any] = njit
    dispatcher = compile_as(nogil=True, fastmath=False, error_model="numpy", **how)(function)
    name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
    dispatcher._cache = KernelCache(name)
    _KERNELS[name] = dispatcher
    return cast(F, dispatcher)


def _without_blas() -> None:
    """Keep Numba from importing SciPy's linear algebra, which no kernel uses.

    Numba imports it at the first call of any compiled function: 0.4 s of every start.
    """
    if "scipy.linalg" in sys.modules:
        return
    sys.modules["scipy.linalg"] = None  # type: ignore[assignment]  # as if it were not installed
    try:
        import numba.np.arraymath  # noqa: F401
    finally:
        del sys.modules["scipy.linalg"]


_without_blas()
