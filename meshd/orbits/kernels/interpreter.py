"""The first tier of a tiered runtime, which runs kernels as plain Python until they are compiled.

Compiling the kernels of one route takes many seconds, and interpreting them for a small
constellation takes a fraction of one. A kernel is interpreted only if both tiers give the same
bits, and only while that is cheaper than waiting for the compiler. Otherwise the call falls back to
machine code (deoptimisation), so the tier never changes a result.
"""

from collections.abc import Callable
from functools import cache
from itertools import count
from types import FunctionType
from typing import Any

import numpy as np

from meshd.orbits.kernels import Kernel
from meshd.orbits.kernels.cache import cached_kernels

INTERPRETED = (
    "a_star.a_star_search",
    "contact_edges.find_edges",
    "contact_edges.ground_edge_spans",
    "contact_edges.laser_edge_spans",
    "earliest_arrival.arrival_search",
    "graph.arcs_between",
    "graph.arcs_by_site",
    "graph.snapshot_at",
    "light_time.cubics_from",
    "link_lengths.link_length_bounds",
    "links.seconds_unbroken",
    "links.terminal_peers",
    "near_shortest_paths.costs_to",
    "near_shortest_paths.near_shortest_paths",
    "orbits.above_horizon",
    "orbits.circular_states",
    "orbits.satellite_positions",
    "search.search",
    "shortest_path._label",
    "visibility.ground_steps_km",
)
"""The kernels that may be interpreted. `tests/routing/test_kernel_tiers.py` compares their tiers.

Such a kernel and its callees must not rely on integers that wrap, shift a narrow integer beyond its
width, or use `**`, which Python rounds differently. It must also be restartable: if it is stopped
at one of its own calls of a kernel, a new call with the same arguments gives the right result.
"""

_SPARSE = ("search.search",)
"""The kernels that touch so little of their arrays that the size says nothing about the work."""

_LARGE_INPUT = 400_000
"""Number of array elements above which a call is compiled. Interpreting it could take 2 s."""

_CALLS_PER_CHECK = 256
"""Number of calls that an interpreted kernel makes to others between two looks at the clock."""


class KernelInterpreter:
    """Runs each call of a kernel in the cheaper tier. Install it as `Kernel.first_tier`.

    A kernel moves to machine code as soon as that is in the cache, and stays there.

    Args:
        budget_s: The CPU time that may be spent on interpreting, after which every kernel is
            compiled. As in the ski rental problem, it should be about the cost of compiling.
        on_compile: Called with a kernel before its machine code is first needed.
        clock: Returns the CPU time of the calling thread, in seconds.
    """

    def __init__(
        self, budget_s: float, on_compile: Callable[[Kernel], None], clock: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._left_s = budget_s
        self._on_compile = on_compile
        self._compiled: set[Kernel] = set()

    def __call__(self, kernel: Kernel, /, *arguments: Any, **keywords: Any) -> Any:
        if kernel not in self._compiled:
            if self._left_s > 0 and _may_interpret(kernel, (*arguments, *keywords.values())):
                started = self._clock()
                check = _alarm(started + self._left_s, self._clock)
                try:
                    return interpret(kernel, arguments, keywords, check)
                except TimeoutError, ArithmeticError, ValueError, IndexError:
                    pass  # Machine code has a result where Python raises, such as NaN.
                finally:
                    self._left_s -= self._clock() - started
            self._compiled.add(kernel)
            self._on_compile(kernel)
        return kernel.dispatcher(*arguments, **keywords)


def interpret(
    kernel: Kernel, arguments: tuple[Any, ...], keywords: dict[str, Any], check: Callable[[], None]
) -> Any:
    """Run a kernel as plain Python, and return its result with the types that Numba would use.

    `check` is called whenever the kernel itself calls another, and may raise to stop it.

    Raises:
        FloatingPointError: If a number overflows. NumPy computes in the width of the operands,
            whereas Numba widens integers to 64 bits.
    """

    def checked(callee: Kernel) -> Callable[..., Any]:
        function = _plain(callee)

        def call(*arguments: Any, **keywords: Any) -> Any:
            check()
            return function(*arguments, **keywords)

        return call

    with np.errstate(all="ignore", over="raise"):
        return _boxed(_linked(kernel, checked)(*arguments, **keywords))


def _may_interpret(kernel: Kernel, arguments: tuple[Any, ...]) -> bool:
    is_small = kernel.name in _SPARSE or _elements(arguments) <= _LARGE_INPUT
    is_listed = kernel.name in INTERPRETED
    return is_small and is_listed and kernel.name not in cached_kernels(kernel.package)


def _elements(value: Any) -> int:
    """Count the elements of all arrays in a value, which may be a nested tuple."""
    if isinstance(value, tuple):
        return sum(map(_elements, value))
    return value.size if isinstance(value, np.ndarray) else 0


def _alarm(deadline_s: float, clock: Callable[[], float]) -> Callable[[], None]:
    """Return a function that raises TimeoutError soon after `clock` has passed the deadline."""
    calls = count(1)

    def check() -> None:
        if next(calls) % _CALLS_PER_CHECK == 0 and clock() > deadline_s:
            raise TimeoutError

    return check


@cache
def _plain(kernel: Kernel) -> Callable[..., Any]:
    """Return a kernel as a Python function that calls Python functions, without any proxy."""
    return _linked(kernel, _plain)


def _linked(kernel: Kernel, link: Callable[[Kernel], Callable[..., Any]]) -> Callable[..., Any]:
    """Return a copy of a kernel's function that calls `link(callee)` in place of each callee."""
    function = kernel.function
    names = dict(function.__globals__)
    for name in function.__code__.co_names:
        if isinstance(names.get(name), Kernel):
            names[name] = link(names[name])
    return FunctionType(function.__code__, names, argdefs=function.__defaults__)


def _boxed(value: Any) -> Any:
    """Replace the NumPy scalars in a result by Python numbers, as Numba does."""
    if isinstance(value, tuple):
        return getattr(type(value), "_make", tuple)(map(_boxed, value))
    return value.item() if isinstance(value, np.generic) else value
