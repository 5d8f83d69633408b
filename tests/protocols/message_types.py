"""Formats the type of a message field in the notation of docs/reference/protocol.md."""

from __future__ import annotations

from enum import Enum
from typing import Any

from msgspec import inspect as types

WRITTEN_OUT = {
    "JobSpec.verify": '"none", "dup", "spot:" and a share, "vote:" and 3, 5, 7 or 9',
    "File.path": "str of 1 to 255",
    "Packet.mac": "bin of 16",
}
"""Type descriptions for the fields whose constraints go beyond their type annotations."""


def describe(kind: types.Type) -> str:
    """Describe a type with its bounds, for example `array, at most 64, of str of 0 to 128`."""
    match kind:
        case types.BoolType():
            return "bool"
        case types.StructType(cls=record):
            return f"`{record.__name__}`"
        case types.TupleType(item_types=items):
            return f"[{', '.join(map(describe, items))}]"
        case types.VarTupleType():
            return f"array{_count(kind)} of {describe(kind.item_type)}"
        case types.DictType(key_type=key, value_type=value):
            return f"map{_count(kind)} from {describe(key)} to {describe(value)}"
        case types.UnionType(types=members):
            non_nil = [member for member in members if not isinstance(member, types.NoneType)]
            text = _alternatives([describe(member) for member in non_nil])
            if len(non_nil) == len(members):
                return text
            return f"{text}, or nil" if " " in text else f"{text} or nil"
    return _value(kind)


def _value(kind: types.Type) -> str:
    """Describe a scalar type: a string, bytes, a number, an enum or a literal."""
    match kind:
        case types.StrType():
            return _sized("str", kind)
        case types.BytesType():
            return _sized("bin", kind)
        case types.IntType():
            low = kind.ge if kind.gt is None else kind.gt + 1
            return _range("int", low, kind.le if kind.lt is None else kind.lt - 1)
        case types.FloatType() if kind.gt is not None:
            return f"float above {number(kind.gt)}, at most {number(kind.le)}"
        case types.FloatType():
            return _range("float", kind.ge, kind.le)
        case types.EnumType(cls=members):
            values = [member.value for member in members if isinstance(member, Enum)]
            return _range("int", min(values), max(values))
        case types.LiteralType(values=choices):
            ordered = sorted(choices, key=str)
            return _alternatives([str(x) if isinstance(x, int) else f'"{x}"' for x in ordered])
    raise NotImplementedError(kind)


def number(value: Any) -> str:
    """Format a bound as the specification does, normally with thousands separators.

    Powers of two from 2^40 up are written as `2^n` (or `2^n - 1`), and floats that are powers of
    ten from 10^9 up as `10^n`.
    """
    if isinstance(value, int) and value >= 1 << 40:
        for bits in range(40, 64):
            if value == 1 << bits:
                return f"2^{bits}"
            if value == (1 << bits) - 1:
                return f"2^{bits} - 1"
    if isinstance(value, float) and abs(value) >= 1e9:
        mantissa, exponent = f"{value:e}".split("e")
        return f"{'-' * (value < 0)}10^{int(exponent)}" if abs(float(mantissa)) == 1 else str(value)
    return f"{value:,.15g}" if isinstance(value, float) else f"{value:,}"


def _alternatives(texts: list[str]) -> str:
    *others, last = texts
    return f"{', '.join(others)} or {last}" if others else last


def _sized(noun: str, kind: types.StrType | types.BytesType) -> str:
    low = kind.min_length or 0
    high = kind.max_length
    if high is None:
        return noun
    return f"{noun} of {number(high)}" if low == high else f"{noun} of {low} to {number(high)}"


def _range(noun: str, low: Any, high: Any) -> str:
    return noun if low is None or high is None else f"{noun} {number(low)} to {number(high)}"


def _count(kind: types.VarTupleType) -> str:
    low = kind.min_length or 0
    high = kind.max_length
    if low == high and low:
        return f", {low},"
    if low:
        return f", {low} to {number(high)},"
    return f", at most {number(high)}," if high else ""
