"""Graph searches and orbital geometry over NumPy arrays, compiled to machine code by Numba.

A kernel is a plain function of arrays and numbers that is compiled once and cached on disk.
Fastmath is off, so floating-point operations run exactly as written and all CPUs reach the same
decisions. Start with `graph.py`, which represents the contact plan as arrays, and
`shortest_path.py`, the simplest search over it. A site is a satellite or a ground station.
"""

from __future__ import annotations

import pkgutil
import sys
from collections.abc import Callable
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

_KERNELS: dict[str, Kernel] = {}
"""Every kernel that has been defined so far, by its name `module.function`."""


def kernel(function: F) -> F:
    """Decorate a function to be compiled at its first call, cached on disk and run without the GIL.

    A kernel may return numbers, arrays, a tuple of them or one NamedTuple of them. It must never
    return a tuple that contains a NamedTuple. Creating a NamedTuple calls into Python, where Ctrl-C
    can raise an exception, and Numba checks for that only in the outermost result. The process
    would crash.
    """
    return _compiled(function)


def inner(function: F) -> F:
    """Decorate a function as a kernel without reference counting, for use in hot loops.

    The function must neither allocate nor return arrays. Numba otherwise increments and decrements
    each array's reference count at every call, with atomic instructions of 20 cycles each, which
    costs as much as a whole search step.
    """
    return _compiled(function, _nrt=False)


def part(function: F) -> F:
    """Decorate a small function as an `inner` kernel that is always inlined into its callers."""
    return _compiled(function, _nrt=False, forceinline=True)


def all_kernels() -> dict[str, Any]:
    """Import all kernel modules, and return each kernel's Numba dispatcher by `module.function`."""
    for module in pkgutil.iter_modules(__path__, f"{__name__}."):
        import_module(module.name)
    return {name: each.dispatcher for name, each in _KERNELS.items()}


def is_numba_loaded() -> bool:
    """Return whether a kernel has been used in this process, which imports Numba."""
    return f"{__name__}.jit" in sys.modules


class Kernel:
    """A lazy proxy for a kernel's Numba dispatcher, so that Numba is imported only at first use.

    It can be called both from Python and from other kernels. A kernel that is defined outside this
    package passes its own package's directory as `package`, and is cached separately.
    """

    def __init__(
        self, function: Callable[..., Any], options: dict[str, bool], package: Path | None = None
    ) -> None:
        self.name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        self._function = function
        self._options = options
        self._package = package

    @cached_property
    def dispatcher(self) -> Any:
        from meshd.orbits.kernels.jit import dispatcher_of

        return dispatcher_of(self._function, self.name, self._options, self._package)

    @property
    def _numba_type_(self) -> Any:
        return self.dispatcher._numba_type_

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        return self.dispatcher(*arguments, **keywords)


def _compiled(function: F, **options: bool) -> F:
    made = Kernel(function, options)
    _KERNELS[made.name] = made
    return cast(F, made)
