"""Every way to alter one field of a message, found from its type: a new field needs no new test."""

import math
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
from msgspec import inspect as types

Altered = Iterator[tuple[str, Any]]
"""What was changed, and the whole value as msgpack would decode it without a type."""

ILL_TYPED = (None, True, -1, (1 << 64) - 1, 0.5, math.nan, "", b"\xc1", [[]], {"a": 1})
ODD_TEXT = "../\x00\x1b[2J\n/é"
ITEMS_MAX = 300
"""Of an array that is as long as it may be: 10,000 shards would be the whole test."""


def plain(value: object) -> Any:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))


class Alterations:
    """`names` has texts that mean something to the receiver, by their type's greatest length."""

    def __init__(self, names: Mapping[int | None, tuple[str, ...]]) -> None:
        self._names = names

    def example(self, kind: types.Type) -> Any:
        """A plausible value."""
        match kind:
            case types.StructType():
                values = {each.name: self._default(each) for each in kind.fields}
                return (
                    [kind.tag] * bool(kind.tag) + [*values.values()] if kind.array_like else values
                )
            case types.UnionType():
                return self.example(kind.types[0])
            case types.VarTupleType():
                return [self.example(kind.item_type)] * (kind.min_length or 1)
            case types.TupleType():
                return [self.example(item) for item in kind.item_types]
            case types.DictType():
                return {self.example(kind.key_type): self.example(kind.value_type)}
        return self._limits(kind)[0]

    def _default(self, field: types.Field) -> Any:
        has_none = field.default in (msgspec.NODEFAULT, msgspec.UNSET)
        return self.example(field.type) if has_none else plain(field.default)

    def of(self, value: Any, kind: types.Type) -> Altered:
        yield from ((f" = {other!r}", other) for other in ILL_TYPED)
        if isinstance(kind, types.UnionType):
            tag = value[0] if isinstance(value, list) and value else ""
            kind = next((k for k in kind.types if getattr(k, "tag", None) == tag), kind.types[0])
        value = self.example(kind) if value is None else value
        match kind:
            case types.StructType(array_like=True):
                yield from self._of_array(value, kind)
            case types.StructType():
                yield " with an unknown key", value | {"later": 1}
                for field in kind.fields:
                    yield (
                        f" without {field.name}",
                        {k: v for k, v in value.items() if k != field.name},
                    )
                    for what, other in self.of(value.get(field.name), field.type):
                        yield f".{field.name}{what}", value | {field.name: other}
            case types.VarTupleType():
                *first, last = value or self.example(kind)
                most = kind.max_length or ITEMS_MAX
                yield from ((f" x {n}", [last] * n) for n in (0, 2, min(most, ITEMS_MAX), most + 1))
                yield from (
                    (f"[-1]{what}", [*first, x]) for what, x in self.of(last, kind.item_type)
                )
            case types.TupleType():
                yield from (
                    (f"[0]{w}", [x, *value[1:]]) for w, x in self.of(value[0], kind.item_types[0])
                )
            case types.DictType():
                yield from self._of_mapping(kind)
            case _:
                yield from ((f" = {other!r:.30}", other) for other in self._limits(kind))

    def _of_array(self, value: list[Any], kind: types.StructType) -> Altered:
        yield " with an unknown field", [*value, ["later", 1]]
        if kind.tag:
            yield " with an unknown tag", ["later", *value[1:]]
        for at, field in enumerate(kind.fields, start=bool(kind.tag)):
            yield f" ends before {field.name}", value[:at]
            for what, other in self.of(value[at], field.type):
                yield f".{field.name}{what}", [*value[:at], other, *value[at + 1 :]]

    def _of_mapping(self, kind: types.DictType) -> Altered:
        ((key, item),), most = self.example(kind).items(), kind.max_length or ITEMS_MAX
        yield from ((f" x {n}", {f"k{i}": item for i in range(n)}) for n in (0, most, most + 1))
        yield from ((f" key {other!r:.30}", {other: item}) for other in self._limits(kind.key_type))
        yield from ((f"[key]{what}", {key: x}) for what, x in self.of(item, kind.value_type))

    def _limits(self, kind: types.Type) -> list[Any]:
        """A plausible value, then those at the limits of a type and just beyond."""
        match kind:
            case types.IntType():
                most = (kind.lt - 1 if kind.lt else kind.le) or (1 << 63) - 1
                return [max(1, kind.ge or 0), 0, 2, 7, most, most + 1]
            case types.FloatType():
                return [
                    min(1.0, kind.le or 1.0),
                    kind.ge or 0.0,
                    5e-324,
                    kind.le or 1e308,
                    math.inf,
                ]
            case types.StrType():
                most, odd = kind.max_length or 5_000, ODD_TEXT.ljust(kind.min_length or 0)
                return [
                    *self._names.get(kind.max_length, ("a",)),
                    odd,
                    "🛰" * most,
                    "x" * (most + 1),
                ]
            case types.BytesType():
                most = kind.max_length or 5_000
                return [bytes(kind.min_length or 1), b"", bytes(most), bytes(most + 1)]
            case types.LiteralType():
                return [*kind.values, "later"]
            case types.EnumType():
                return [*(member.value for member in kind.cls), 3, "later"]
        assert isinstance(kind, types.BoolType), kind
        return [False, True]
