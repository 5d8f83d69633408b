"""Lists, reads and assigns the variables of a module.

Besides its globals, these are the attributes of the classes and functions that it defines, their
default arguments and closure cells, and the values of its context variables. `pickle` sends such
definitions by name, so their state would otherwise stay behind.
"""

import enum
import sys
import threading
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import reduce
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from .definitions import named_in
from .state import set_variable, variables_of

ABSENT = object()
"""The placeholder for a variable that does not exist."""

_DEFAULTS = ("__defaults__", "__kwdefaults__")
"""The attributes in which a function keeps its default arguments."""

_BOOKKEEPING = frozenset({"_abc_impl", "__annotate__", "__annotate_func__"})
"""The attributes that Python keeps for itself, and which no other rule leaves out."""


class VariablePlace(NamedTuple):
    """A variable of a module, a class, a function, a closure cell or a context variable."""

    holder: Any
    name: str

    def read(self) -> Any:
        """Return the value, or `ABSENT`."""
        return _attributes(self.holder).get(self.name, ABSENT)

    def assign(self, value: object) -> None:
        """Assign a value, or delete the variable for `ABSENT`."""
        if type(self.holder) is ContextVar:
            if value is not ABSENT:
                self.holder.set(value)
        elif value is not ABSENT:
            set_variable(self.holder, self.name, value)
        else:
            with suppress(AttributeError):  # It has been deleted already.
                delattr(self.holder, self.name)


class ModulePlaces:
    """The variables of one of the caller's own modules, by paths such as "Model.rate".

    Args:
        own: The top-level names of the caller's own modules.
    """

    def __init__(self, module: str, own: Container[str]) -> None:
        self._module = module
        self._own = own
        self.values: dict[str, Any] = {}
        """The value of each variable. A holder precedes its own variables."""
        self._holders: dict[str, Any] = {}
        self._add(sys.modules[module], "")

    def place(self, path: str) -> VariablePlace | None:
        """Return the place of a variable, which need not exist, or None if it has no holder."""
        parent, _, name = path.rpartition(".")
        holder = self._holders.get(parent, ABSENT)
        return None if holder is ABSENT else VariablePlace(holder, name)

    def _add(self, holder: Any, path: str) -> None:
        self._holders[path] = holder
        prefix = path and f"{path}."
        for name, value in list(_attributes(holder).items()):
            if self._is_variable(holder, name, value):
                self.values[prefix + name] = value
                for inner, suffix in self._holders_in(holder, prefix + name, value):
                    self._add(inner, prefix + name + suffix)

    def _is_variable(self, holder: Any, name: object, value: object) -> bool:
        """Return whether an attribute is the user's, and not Python's or a library's own."""
        if type(name) is not str or not name.isidentifier() or name in _BOOKKEEPING:
            return False
        kind = type(value)
        if name[0] == name[-1] == "_" and len(name) > 2:
            return kind is FunctionType or (name in _DEFAULTS and value is not None)
        if kind is ModuleType:  # A package gets an attribute for each submodule that is imported.
            return sys.modules.get(f"{self._module}.{name}") is not value
        if issubclass(type(holder), type) and self._is_third_party(kind):
            # An object-relational mapper completes its descriptors and tables on their first use.
            is_private = name[0] == "_" and self._is_third_party(type(holder))
            return not (is_private or hasattr(kind, "__get__"))
        return True

    def _is_third_party(self, kind: type) -> bool:
        package = str(kind.__module__).partition(".")[0]
        return package not in sys.stdlib_module_names and not is_own(kind, self._own)

    def _holders_in(self, holder: Any, path: str, value: Any) -> Iterator[tuple[Any, str]]:
        """Yield the holders of further variables in a value, each with the rest of its path."""
        if type(value) in (staticmethod, classmethod):
            value = value.__func__
        kind = type(value)
        is_member = kind is holder and issubclass(kind, enum.Enum)
        if is_member or issubclass(kind, ContextVar | threading.local):
            yield value, ""
        elif name_of(value, self._own) == (self._module, path):
            is_definition = kind is FunctionType or issubclass(kind, type)
            yield value if is_definition else vars(value)["__wrapped__"], ""
            for index, cell in enumerate((kind is FunctionType and value.__closure__) or ()):
                yield cell, f".{index}"


def _attributes(holder: Any) -> Mapping[str, Any]:
    if type(holder) is ContextVar:
        value = holder.get(ABSENT)
        return {} if value is ABSENT else {"value": value}
    return variables_of(holder)


def library_place(module: str, path: str) -> VariablePlace | None:
    """Return the place of an attribute such as "JSONEncoder.indent" of an imported library."""
    *holders, name = path.split(".")
    with suppress(Exception):  # The holder is missing, or a property has failed.
        holder = reduce(getattr, holders, sys.modules[module])
        if hasattr(holder, "__dict__"):
            return VariablePlace(holder, name)
    return None


def is_own(kind: type, own: Container[str]) -> bool:
    """Return whether the script or one of the caller's own modules has defined a class."""
    package = str(kind.__module__).partition(".")[0]
    return package == "__main__" or package in own


def name_of(value: Any, own: Container[str]) -> tuple[str, str] | None:
    """Return the module and the qualified name under which a definition can be imported.

    A function that a library's decorator has replaced with an object, as `functools.cache` and
    `numba.njit` do, is a definition too.
    """
    kind = type(value)
    definition = value
    if kind is not FunctionType and not issubclass(kind, type):
        if not (kind.__dictoffset__ and callable(value)) or is_own(kind, own):
            return None
        with suppress(Exception):  # A proxy may compute even this attribute.
            definition = object.__getattribute__(value, "__dict__").get("__wrapped__")
        if type(definition) is not FunctionType:
            return None
    module = definition.__module__
    found = sys.modules.get(module) if type(module) is str and module != "__main__" else None
    if found is None or named_in(vars(found), definition.__qualname__) is not value:
        return None
    return module, definition.__qualname__


def library_globals(own: Container[str]) -> dict[int, str]:
    """Return the library module that has each object as a global, by the id of the object."""
    found: dict[int, str] = {}
    for name, module in reversed(list(sys.modules.items())):
        is_script = name in ("__main__", "__mp_main__")
        if type(module) is ModuleType and not is_script and name.partition(".")[0] not in own:
            found.update(dict.fromkeys(map(id, list(vars(module).values())), name))
    return found
