"""Graph searches and orbital geometry over NumPy arrays, compiled to machine code by Numba.

A kernel is a plain function of arrays and numbers that is compiled once and cached on disk.
Fastmath is off, so floating-point operations run exactly as written and all CPUs reach the same
decisions. Until the cache is filled, `interpreter.py` can run small calls as plain Python.

Start with `graph.py`, which represents the contact plan as arrays, and `shortest_path.py`, the
simplest search over it. A site is a satellite or a ground station.
"""

import pkgutil
import sys
from collections.abc import Callable
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar, cast

_KERNELS: dict[str, Kernel] = {}
"""Every kernel that has been defined so far, by its name `module.function`."""


def kernel[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function to be compiled at its first call, cached on disk and run without the GIL.

    A kernel may return numbers, arrays, a tuple of them or one NamedTuple of them. It must never
    return a tuple that contains a NamedTuple. Creating a NamedTuple calls into Python, where Ctrl-C
    can raise an exception, and Numba checks for that only in the outermost result. The process
    would crash.
    """
    return _compiled(function)


def inner[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function as a kernel without reference counting, for use in hot loops.

    The function must neither allocate nor return arrays. Numba otherwise increments and decrements
    each array's reference count at every call, with atomic instructions of 20 cycles each, which
    costs as much as a whole search step. Only other kernels should call it: it is linked into them,
    and the warm-up caches no machine code for calls from Python.
    """
    return _compiled(function, _nrt=False)


def part[F: Callable[..., Any]](function: F) -> F:
    """Decorate a small function as an `inner` kernel that is always inlined into its callers."""
    return _compiled(function, _nrt=False, forceinline=True)


def all_kernels() -> dict[str, Any]:
    """Import all kernel modules, and return each kernel's Numba dispatcher by `module.function`."""
    return {each.name: each.dispatcher for each in _defined()}


def entry_points() -> set[str]:
    """Return the names of the kernels that a complete cache holds: all but the inner ones."""
    return {each.name for each in _defined() if not each.is_inner}


def _defined() -> list[Kernel]:
    for module in pkgutil.iter_modules(__path__, f"{__name__}."):
        import_module(module.name)
    return list(_KERNELS.values())


def is_numba_loaded() -> bool:
    """Return whether a kernel has been used in this process, which imports Numba."""
    return f"{__name__}.jit" in sys.modules


class Kernel:
    """A lazy proxy for a kernel's Numba dispatcher, so that Numba is imported only at first use.

    It can be called both from Python and from other kernels. A kernel that is defined outside this
    package passes its own package's directory as `package`, and is cached separately.
    """

    first_tier: ClassVar[Callable[..., Any] | None] = None
    """If set, this receives every call from Python, with the kernel as its first argument."""

    def __init__(
        self, function: Callable[..., Any], options: dict[str, bool], package: Path | None = None
    ) -> None:
        self.name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        self.function = function
        self.is_inner = not options.get("_nrt", True)
        self._options = options
        self.package = package

    @cached_property
    def dispatcher(self) -> Any:
        """The Numba dispatcher through which Python calls the machine code."""
        from meshd.orbits.kernels.jit import dispatcher_of

        return dispatcher_of(self.function, self.name, self._options, self.package)

    @cached_property
    def _callee(self) -> Any:
        """The Numba dispatcher through which other kernels call this one."""
        from meshd.orbits.kernels.jit import callee_of

        return callee_of(self.function, self._options) if self.is_inner else self.dispatcher

    @property
    def _numba_type_(self) -> Any:
        return self._callee._numba_type_

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        if Kernel.first_tier is None:
            return self.dispatcher(*arguments, **keywords)
        return Kernel.first_tier(self, *arguments, **keywords)


def _compiled[F: Callable[..., Any]](function: F, **options: bool) -> F:
    made = Kernel(function, options)
    _KERNELS[made.name] = made
    return cast(F, made)
