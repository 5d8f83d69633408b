"""A software prefetch intrinsic for kernels, which tells the CPU what will be read soon.

A search over a million sites stalls on memory at nearly every step, because each address depends on
data that was just read. However, its queue shows which sites come next, so their data can be
prefetched.
"""

from collections.abc import Callable
from functools import cached_property
from typing import Any, cast

FAR_APART = 1 << 15
"""Number of sites above which searches prefetch, because their arrays outgrow a core's cache.

For smaller graphs, prefetching costs more than it saves.
"""


def _fetch(_context: Any, array: Any, index: Any) -> Any:
    """Define the Numba intrinsic that emits `llvm.prefetch` for `array[index]`."""
    from llvmlite import ir  # type: ignore[import-untyped]
    from numba import types
    from numba.core import cgutils

    locate: Callable[..., Any] = cgutils.get_item_pointer

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        kind = signature.args[0]
        place = arguments[1]
        column = context.make_array(kind)(context, builder, arguments[0])
        place = context.cast(builder, place, signature.args[1], types.intp)
        places = [place] + [cgutils.intp_t(0)] * (kind.ndim - 1)
        entry = locate(context, builder, kind, column, places, wraparound=False)
        byte = ir.IntType(8).as_pointer()
        number = ir.IntType(32)
        shape = ir.FunctionType(ir.VoidType(), [byte, number, number, number])
        hint = builder.module.declare_intrinsic("llvm.prefetch", [byte], shape)
        entry = builder.bitcast(entry, byte)
        for line in range(kind.ndim):  # a table row spans two cache lines
            place = builder.gep(entry, [cgutils.intp_t(64 * line)])
            # The arguments mean: for reading, maximum temporal locality, data cache.
            builder.call(hint, (place, number(0), number(3), number(1)))
        return context.get_dummy_value()

    return types.void(array, index), generate


class _Fetch:
    """A lazy proxy for the prefetch intrinsic, which imports Numba only to compile a kernel."""

    def __call__(self, array: Any, index: int) -> None:
        """Do nothing, which is all that a prefetch means in an interpreted kernel."""

    @cached_property
    def _numba_type_(self) -> Any:
        from numba.core.registry import cpu_target
        from numba.extending import intrinsic

        made_by: Callable[..., Any] = intrinsic
        self._intrinsic = made_by(_fetch)
        cpu_target.typing_context.refresh()
        return cpu_target.typing_context.resolve_value_type(self._intrinsic)


fetch = cast("Callable[[Any, int], None]", _Fetch())
"""Prefetch `array[index]`, an element or a table row, into the CPU cache, from within a kernel.

An index that is out of bounds is harmless.
"""
