"""Creation of the kernels' Numba dispatchers.

This module is imported only when a kernel is first called, because Numba takes 100 MB of memory.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from numba import njit

from meshd.orbits.kernels.cache import KernelCache


def dispatcher_of(
    function: Callable[..., Any], name: str, options: dict[str, bool], package: Path | None
) -> Any:
    """Wrap a function in a Numba dispatcher that releases the GIL and uses meshd's disk cache."""
    compile_as: Callable[..., Any] = njit
    dispatcher = compile_as(nogil=True, fastmath=False, error_model="numpy", **options)(function)
    dispatcher._cache = KernelCache(name, package)
    return dispatcher


def _without_blas() -> None:
    """Prevent Numba from importing `scipy.linalg`, which no kernel uses.

    Numba would import it at the first call of any compiled function, adding 0.4 s to every startup.
    """
    if "scipy.linalg" in sys.modules:
        return
    sys.modules["scipy.linalg"] = None  # type: ignore[assignment]  # as if it were not installed
    try:
        import numba.np.arraymath  # noqa: F401
    finally:
        del sys.modules["scipy.linalg"]


_without_blas()
