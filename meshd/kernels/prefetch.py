"""A hint to the processor that a place in memory will soon be read.

A search over a million sites waits for memory at nearly every step, since the addresses depend on
what it reads. But it knows the sites of the next steps.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Any, cast

FAR_APART = 1 << 15
"""Sites from which on arrays outgrow the cache of a core; below, hints cost more than they save."""


def _fetch(_context: Any, array: Any, index: Any) -> Any:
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
        for line in range(kind.ndim):  # a row of a table lies in two lines of the cache
            place = builder.gep(entry, [cgutils.intp_t(64 * line)])
            # To read, kept as close as can be, as data.
            builder.call(hint, (place, number(0), number(3), number(1)))
        return context.get_dummy_value()

    return types.void(array, index), generate


class _Fetch:
    """Stands for the intrinsic in kernels; Numba is imported when it compiles one."""

    @cached_property
    def _numba_type_(self) -> Any:
        from numba.core.registry import cpu_target
        from numba.extending import intrinsic

        made_by: Callable[..., Any] = intrinsic
        self._intrinsic = made_by(_fetch)
        cpu_target.typing_context.refresh()
        return cpu_target.typing_context.resolve_value_type(self._intrinsic)


fetch = cast("Callable[[Any, int], None]", _Fetch())
"""Bring an entry of a column, or a row of a table, into the cache; harmless out of bounds."""
