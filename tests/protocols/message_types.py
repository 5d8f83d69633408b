"""Finds all messages of the protocol, and formats the types of their fields for the manual."""

import importlib
import pkgutil
from collections.abc import Iterator
from enum import Enum
from functools import cache
from typing import Any

from msgspec import inspect as types

import protocols
from protocols.certificate import Certificate
from protocols.codecs import Codec
from protocols.pack import PackSegment
from protocols.receipt import WorkReceipt
from protocols.record import Statement

EMBEDDED = (Statement, Certificate, WorkReceipt, PackSegment)
"""The structs that messages carry as bytes, because a signature covers them or a pack has them."""

WRITTEN_OUT = {
    "JobSpec.verify": '"none", "dup", "spot:" and a share, "vote:" and 3, 5, 7 or 9',
    "File.path": "str of 1 to 255",
    "Packet.mac": "bin of 15 or 16",
}
"""Type descriptions for the fields whose constraints go beyond their type annotations."""


@cache
def codecs() -> list[Codec[Any]]:
    """Return the codec of every channel, whichever module of `protocols` defines it."""
    names = (each.name for each in pkgutil.iter_modules(protocols.__path__, "protocols."))
    values = (value for name in names for value in vars(importlib.import_module(name)).values())
    return list(dict.fromkeys(value for value in values if isinstance(value, Codec)))


@cache
def kinds() -> dict[str, Any]:
    """Return every message type, keyed by its wire tag."""
    unions = [codec._decoder.type for codec in codecs()]
    messages = [kind for union in unions for kind in getattr(union, "__args__", (union,))]
    return {kind.__struct_config__.tag: kind for kind in messages}


@cache
def structs() -> dict[str, Any]:
    """Return all message types and nested structs by name, including those embedded as bytes."""
    waiting = [*kinds().values(), *EMBEDDED]
    known: dict[str, Any] = {}
    while waiting:
        kind = waiting.pop()
        if kind.__name__ not in known:
            known[kind.__name__] = kind
            waiting += [part for field in fields_of(kind) for part in _records(field.type)]
    return known


def fields_of(struct: Any) -> tuple[types.Field, ...]:
    """Return the fields of a struct, in the order of their encoding."""
    info = types.type_info(struct)
    assert isinstance(info, types.StructType)
    return info.fields


def _records(kind: types.Type) -> Iterator[Any]:
    """Yield the struct types that a field's type refers to, also in unions, tuples and maps."""
    match kind:
        case types.StructType(cls=record_type):
            yield record_type
        case types.UnionType(types=inner) | types.TupleType(item_types=inner):
            yield from (each for part in inner for each in _records(part))
        case types.VarTupleType(item_type=item) | types.DictType(value_type=item):
            yield from _records(item)


def describe(kind: types.Type) -> str:
    """Describe a type with its bounds, for example `array, at most 64, of str of 0 to 128`."""
    match kind:
        case types.BoolType():
            return "bool"
        case types.Metadata(type=described):
            return describe(described)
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
