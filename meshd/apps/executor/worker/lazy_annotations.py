"""Turns the deferred annotations of Python (PEP 649) into values that can be pickled.

The function that computes a class's annotations holds the whole namespace of the class. It may also
use names that exist only under `TYPE_CHECKING`, and the annotations then travel as strings.
"""

from annotationlib import Format, get_annotations
from types import FunctionType
from typing import Any

CLASS_PARTS = ("__annotate_func__", "__annotations_cache__")
"""The attributes in which a class keeps its deferred annotations."""


def annotations_of(definition: Any) -> Any:
    """Return the annotations of a class or a function, as strings if they cannot be evaluated."""
    try:
        return get_annotations(definition)
    except Exception:  # noqa: BLE001 - an annotation is the user's code
        return get_annotations(definition, format=Format.STRING)


def copy_of(function: FunctionType) -> FunctionType:
    """Return a copy of a function without its annotations, which shares its variables."""
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("name", "qualname", "module", "doc", "defaults", "kwdefaults", "dict"):
        setattr(copy, f"__{name}__", getattr(function, f"__{name}__"))
    return copy


def with_annotations(function: FunctionType) -> FunctionType:
    """Return a copy of a function with evaluated annotations, or itself if it defers none."""
    if getattr(function, "__annotate__", None) is None:
        return function
    copy = copy_of(function)
    copy.__annotations__ = annotations_of(function)
    return copy


def values_of(annotate: Any) -> Any:
    """Evaluate an `__annotate__` function, which `functools.wraps` copies to a wrapper object."""

    def holder() -> None: ...

    holder.__annotate__ = annotate
    return annotations_of(holder)
