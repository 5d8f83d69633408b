"""Sorts objects by how a worker can take them over: by refilling its own, as a copy, or not at all.

An object has a *shape* if an empty one like it can be built, and its contents replaced in place.
Classes are named as "numpy.Generator", so that no library has to be imported.
"""

import enum
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Container
from functools import lru_cache
from types import FunctionType, ModuleType
from typing import Any

import cloudpickle

from .frames import PLAIN_TYPES
from .places import is_own, name_of

TYPES_MAX = 4_096
"""Maximum number of types whose treatment is cached."""

SCALARS = PLAIN_TYPES | {str, bytes}
"""The immutable types that contain no other objects."""

DATA = SCALARS | {dict, list, tuple, set, frozenset}
"""The types that `marshal` writes faithfully."""

_MAPPINGS = (dict, OrderedDict, defaultdict, Counter)
"""The mappings whose contents can be replaced in place."""

CONTENTS: dict[type, type] = {
    **dict.fromkeys((*_MAPPINGS, weakref.WeakKeyDictionary, weakref.WeakValueDictionary), dict),
    **dict.fromkeys((list, deque), list),
    **dict.fromkeys((set, weakref.WeakSet), set),
}
"""The built-in type that holds the contents of each container which can be refilled in place."""

_PICKLING_HOOKS = (
    *("__reduce_ex__", "__reduce__", "__getstate__", "__setstate__"),
    *("__getnewargs__", "__getnewargs_ex__"),
)
"""The methods with which a class takes over the pickling of its instances."""

GENERATORS = frozenset(
    {"_random.Random", "numpy.Generator", "numpy.RandomState", "numpy.BitGenerator"}
)
"""The random generators. With copies of one, all workers would draw the same numbers."""

LOCKS = frozenset({"_thread.lock", "_thread.RLock", "multiprocessing.SemLock"})
"""The locks."""

PER_PROCESS = GENERATORS | LOCKS | {"threading.Thread", "concurrent.Executor", "logging.Handler"}
"""The classes whose instances are interchangeable, so that a worker uses its own."""


def class_names(value: object) -> frozenset[str]:
    """Return a name such as "numpy.Generator" for an object's class and each of its bases."""
    kind: Any = type(value)
    return _names_of(kind)


@lru_cache(TYPES_MAX)
def _names_of(kind: Any) -> frozenset[str]:
    return frozenset(f"{str(x.__module__).partition('.')[0]}.{x.__name__}" for x in kind.__mro__)


def has_identity(value: object, own: Container[str]) -> bool:
    """Return whether it matters that two variables share an object, and not two equal ones."""
    kind = type(value)
    if _is_unhashable(kind):
        return False
    if kind in DATA:
        return kind in CONTENTS
    is_named = issubclass(kind, (type, ModuleType, enum.Enum, staticmethod, classmethod, property))
    if is_named or kind is FunctionType or name_of(value, own):
        return False
    return kind.__hash__ in (None, object.__hash__) or is_own(kind, own)


def shape_of(value: Any) -> tuple[Any, ...] | None:
    """Return a function and its arguments that build an empty object like this one.

    The result is None for an object whose contents cannot be replaced in place.
    """
    kind: Any = type(value)
    if _is_unhashable(kind):
        return None
    if kind is defaultdict:
        return kind, value.default_factory
    if kind is deque:
        return kind, (), value.maxlen
    if kind in CONTENTS:
        return (kind,)
    return (object.__new__, kind) if _has_only_attributes(kind) else None


@lru_cache(TYPES_MAX)
def _has_only_attributes(kind: Any) -> bool:
    """Return whether all state of a class's instances is in their `__dict__`."""
    if not kind.__dictoffset__ or kind.__basicsize__ != object.__basicsize__:
        return False
    hooks = (getattr(kind, name, None) is getattr(object, name, None) for name in _PICKLING_HOOKS)
    is_registered = kind in cloudpickle.Pickler.dispatch_table
    return all(hooks) and not is_registered and _names_of(kind).isdisjoint(PER_PROCESS)


def contents_of(value: Any) -> Any:
    """Return the contents of an object that has a shape, as a built-in container."""
    kind = type(value)
    if kind in CONTENTS:
        return value if CONTENTS[kind] is kind else CONTENTS[kind](value)
    return dict(object.__getattribute__(value, "__dict__"))


def refill(value: Any, contents: Any) -> None:
    """Replace the contents of an object that has a shape."""
    target = value if type(value) in CONTENTS else object.__getattribute__(value, "__dict__")
    target.clear()
    (target.extend if type(contents) is list else target.update)(contents)


def _is_unhashable(kind: Any) -> bool:
    """Return whether a metaclass keeps a class out of sets and dictionaries."""
    return type(kind).__hash__ is None
