"""Hypothesis strategies for the fields of messages, derived from their types."""

from typing import Any

from hypothesis import strategies as st
from msgspec import inspect

INT_MAX = (1 << 64) - 1
"""The largest integer that msgpack can encode."""


def values(info: inspect.Type) -> st.SearchStrategy[Any]:  # noqa: C901 - a table of types
    """Return a Hypothesis strategy for any value of a type within its annotated bounds."""
    match info:
        case inspect.IntType(ge=ge, gt=gt, le=le, lt=lt):
            low = ge if ge is not None else (gt + 1 if gt is not None else 0)
            high = le if le is not None else (lt - 1 if lt is not None else INT_MAX)
            return st.integers(low, high)
        case inspect.FloatType(gt=gt, ge=ge, le=le):
            return st.floats(ge if gt is None else gt, le, exclude_min=ge is None, allow_nan=False)
        case inspect.BoolType():
            return st.booleans()
        case inspect.NoneType():
            return st.none()
        case inspect.StrType(pattern=str() as pattern, max_length=high):
            return st.from_regex(pattern).filter(lambda text: len(text) <= high)
        case inspect.StrType(min_length=low, max_length=high):
            return st.text(st.characters(codec="utf-8"), min_size=low or 0, max_size=min(high, 70))
        case inspect.BytesType(min_length=low, max_length=high):
            return st.binary(min_size=low or 0, max_size=min(high, 200))
        case inspect.LiteralType(values=choices) | inspect.EnumType(cls=choices):
            return st.sampled_from(choices)
        case inspect.VarTupleType(item_type=item, min_length=low, max_length=high):
            low = low or 0
            return st.lists(values(item), min_size=low, max_size=min(high, max(low, 3))).map(tuple)
        case inspect.TupleType(item_types=items):
            return st.tuples(*map(values, items))
        case inspect.DictType(key_type=key, value_type=value, max_length=high):
            return st.dictionaries(values(key), values(value), max_size=min(high or 2, 2))
        case inspect.UnionType(types=kinds):
            return st.one_of(*map(values, kinds))
        case inspect.StructType(cls=cls, fields=fields):
            return st.builds(cls, **{field.name: values(field.type) for field in fields})
    raise AssertionError(f"no strategy for {info}")
