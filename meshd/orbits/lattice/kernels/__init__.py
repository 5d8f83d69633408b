"""The compiled inner loops of the lattice, which are cached apart from `meshd.orbits.kernels`.

Only those who use a lattice pay for compiling them. The rules of `meshd.orbits.kernels` apply here
too. Times are in seconds after `WALKER_EPOCH`, lengths in km and angles in radians.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from meshd.orbits.kernels import Kernel

PACKAGE = Path(__file__).parent
"""The directory of these kernels' sources, which selects their cache in `kernels/cache.py`."""

KERNELS: list[Kernel] = []
"""The kernels of this package that Python code calls, and that have been defined so far."""


def kernel[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function that Python code calls, to be compiled at first use and cached."""
    KERNELS.append(Kernel(function, {}, PACKAGE))
    return cast(F, KERNELS[-1])


def part[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function that allocates nothing, to be inlined into the kernels that call it."""
    return cast(F, Kernel(function, {"_nrt": False, "forceinline": True}, PACKAGE))
