"""Detects a user's rule that keeps state in its module, instead of in an instance of a class.

Such state may be shared by simulated nodes but never is by daemons, so a simulation would not
predict a real mesh. It is found by comparing fingerprints of the module's variables. These cover
containers, arrays and random generators, and all that the file's own classes, instances and
functions refer to. Other objects, such as loggers and `functools.cache`, are opaque.
"""

import gc
import itertools
from array import array
from collections import deque
from collections.abc import Iterable
from numbers import Number
from random import Random
from types import FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any

VALUES_MAX = 100_000
"""Maximum number of values in one variable that its fingerprint covers, breadth first."""


class ModuleState:
    """Watches the variables of a freshly loaded module for changes."""

    def __init__(self, module: ModuleType) -> None:
        self._module = module
        self._at_first = self._fingerprints()
        self._calls = 0

    def is_due(self) -> bool:
        """Count a call of the rule, and return whether to look for changes now.

        That is so after 1, 2, 4, 8, ... calls, which finds late changes at a negligible cost.
        """
        self._calls += 1
        return self._calls.bit_count() == 1

    def changed(self) -> list[str]:
        """Return the names of the variables that have changed, such as `SEEN` or `Rule.table`."""
        return [
            name for name, now in self._fingerprints().items() if self._at_first.get(name) != now
        ]

    def _fingerprints(self) -> dict[str, int]:
        variables: dict[str, object] = {}
        for name, value in _attributes(self._module).items():
            if isinstance(value, type) and self._is_own(value):
                variables |= {f"{name}.{key}": each for key, each in _attributes(value).items()}
            else:
                variables[name] = value
        return {name: self._fingerprint(value) for name, value in variables.items()}

    def _fingerprint(self, root: object) -> int:
        values = [root]
        seen = set()
        marks = []
        for value in values:  # The list grows, and keeps each value alive so that ids stay unique.
            marks.append(_own_content(value))
            if id(value) not in seen:
                seen.add(id(value))
                values += itertools.islice(self._parts(value), VALUES_MAX - len(values))
        return hash(tuple(marks))

    def _parts(self, value: Any) -> Iterable[object]:
        """Return the values to which a value refers, or none if it is opaque."""
        if isinstance(value, dict):
            return itertools.chain.from_iterable(list(dict.items(value)))
        if isinstance(value, list | tuple | set | deque):
            return list(value)
        if isinstance(value, MethodType):
            return (value.__self__,)
        if isinstance(value, staticmethod | classmethod):
            return (value.__func__,)
        if isinstance(value, FunctionType) and self._is_own(value):
            enclosed = gc.get_referents(*value.__closure__ or ())  # A cell may be empty.
            return [value.__defaults__, value.__kwdefaults__, _attributes(value), *enclosed]
        if isinstance(value, SimpleNamespace) or self._is_own(type(value)):
            members = _attributes(type(value)).items()
            slots = [name for name, each in members if isinstance(each, MemberDescriptorType)]
            return [_attributes(value), *(getattr(value, name, None) for name in slots)]
        return ()

    def _is_own(self, definition: type | FunctionType) -> bool:
        return definition.__module__ == self._module.__name__


def _attributes(value: object) -> dict[str, object]:
    """Return an object's own attributes, without those that Python manages."""
    items = list(getattr(value, "__dict__", {}).items()) if type(value).__dictoffset__ else []
    return {name: each for name, each in items if not str(name).startswith("__")}


def _own_content(value: Any) -> object:
    """Return a hashable summary of a value, without the values to which it refers."""
    if isinstance(value, int | str | bytes):
        return type(value), hash(value), value == -1  # Python gives -1 the hash of -2.
    if isinstance(value, Number | bytearray | array | itertools.count):
        return repr(value)
    if type(value) is Random:
        return value.getstate()
    if type(value).__module__.startswith("numpy"):
        if hasattr(value, "bit_generator"):
            return repr(value.bit_generator.state)
        if hasattr(value, "tobytes"):
            return hash(value.tobytes())
    return type(value), len(value) if isinstance(value, dict | list | set | deque) else None
