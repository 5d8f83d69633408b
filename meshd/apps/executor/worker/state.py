"""Keeps state between calls: stored values, and the globals and classes of the caller's script."""

import pickle
import sys
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from types import CellType, FunctionType, ModuleType, WrapperDescriptorType
from typing import Any

from .frames import ALIGNMENT, HEADER

NAMESPACES_MAX = 16_384
"""Maximum number of classes, functions and cells whose state a worker keeps for later calls."""

SWEEP_BYTES = 16 << 20
"""Total size of the calls with new definitions after which a worker releases the unused ones."""

_ABSENT = object()
"""The placeholder for a name that a namespace does not have."""

_ENUM_TABLES = frozenset({"_member_map_", "_value2member_map_", "_value_"})
"""The attributes on which the identity of an enum's members depends, which are assigned once."""


class StoredValues:
    """The values of `MeshExecutor.put` that this worker has received, each loaded on first use."""

    def __init__(self) -> None:
        self._received: dict[str, bytearray | str] = {}
        self._loaded: dict[str, Any] = {}

    def add(self, cid: str, data: bytearray | str) -> None:
        """Keep the bytes of a value, or the reason why they could not be fetched."""
        self._received[cid] = data

    def drop(self, cid: str) -> None:
        self._received.pop(cid, None)
        self._loaded.pop(cid, None)

    def get(self, cid: str) -> Any:
        """Return a value. Its arrays are read-only views of the received bytes.

        Raises:
            OSError: If the node could not fetch the value.
        """
        if cid not in self._loaded:
            data = self._received[cid]
            if isinstance(data, str):
                raise OSError(data)
            body, *buffers = _split(memoryview(data).toreadonly())
            self._loaded[cid] = SCRIPT.loads_value(body, partial(pickle.loads, buffers=buffers))
        return self._loaded[cid]


def _split(data: memoryview) -> list[memoryview]:
    """Split a stored value into its pickle and its out-of-band buffers (PEP 574).

    Each piece follows a block of `ALIGNMENT` bytes that starts with the piece's length.
    """
    pieces = []
    offset = 0
    while offset < len(data):
        _, length = HEADER.unpack_from(data, offset)
        offset += ALIGNMENT
        pieces.append(data[offset : offset + length])
        offset += length + -length % ALIGNMENT
    return pieces


class Namespace:
    """The variables of a dictionary of globals, a class, a function, an object or a closure cell.

    Each call brings the caller's values, and assigning them all would erase what the worker has set
    up. A variable therefore belongs to the worker once the initializer has used it or a call has
    assigned it. A call's assignment shows as a value that is not the one last received.
    """

    def __init__(self, holder: Any) -> None:
        self.holder = holder
        self._received = dict(variables_of(holder))
        self._owned: set[str] = set()
        self.is_used = True
        """Whether a pickle has contained the holder since the last sweep."""

    def update(self, values: Mapping[str, Any]) -> None:
        """Assign the caller's values to the variables that the worker does not own."""
        current = variables_of(self.holder)
        for name, value in values.items():
            before = current.get(name, _ABSENT)
            if before is not self._received.get(name, _ABSENT):
                self._owned.add(name)
            elif before is not value and name not in self._owned:
                set_variable(self.holder, name, value)
                self._received[name] = value
                if name in _ENUM_TABLES:
                    self._owned.add(name)

    def own_all(self) -> None:
        """Make every variable the worker's own, including those that it has deleted."""
        current = dict(variables_of(self.holder))
        self._owned.update(current, self._received)
        self._received = current

    def is_changed(self) -> bool:
        """Return whether a call has assigned a variable, other than Python's own `_x_` caches."""
        current = dict(variables_of(self.holder))
        return any(
            current.get(name, _ABSENT) is not self._received.get(name, _ABSENT)
            for name in {*current, *self._received}
            if not (name.startswith("_") and name.endswith("_"))
        )


def variables_of(holder: Any) -> Mapping[str, Any]:
    """Return the variables of anything that a `Namespace` can stand for."""
    if type(holder) is dict:
        return holder
    if type(holder) is FunctionType:
        defaults = {"__defaults__": holder.__defaults__, "__kwdefaults__": holder.__kwdefaults__}
        return vars(holder) | defaults
    if type(holder) is CellType:
        with suppress(ValueError):  # The cell is empty.
            return {"cell_contents": holder.cell_contents}
        return {}
    variables: Mapping[str, Any] = vars(holder)
    return variables


def set_variable(holder: Any, name: str, value: object) -> None:
    """Assign a variable without running a `__setattr__` that is written in Python."""
    if type(holder) is dict:
        holder[name] = value
    elif type(holder) is FunctionType or type(holder) is CellType:
        setattr(holder, name, value)
    elif isinstance(holder, type):
        native_method(type(holder), "__setattr__")(holder, name, value)
    else:
        vars(holder)[name] = value


def restore(instance: object, state: Any) -> None:
    """Give an instance its pickled attributes and slots, without running any of its own code."""
    for attributes in state if type(state) is tuple else (state,):
        for name, value in (attributes or {}).items():
            object.__setattr__(instance, name, value)


def native_method(cls: type, name: str) -> Any:
    """Return the first implementation in C of a special method that a class has or inherits."""
    for base in cls.__mro__:
        if type(method := vars(base).get(name)) is WrapperDescriptorType:
            return method
    raise AssertionError(f"object has no {name}")


class ScriptState:
    """The caller's script on a worker: one `__main__`, and the namespaces that outlive a call."""

    def __init__(self) -> None:
        self.module = ModuleType("__main__")
        self.is_loading_call = False
        """Whether the pickle being loaded is a call, the only kind that may change what exists."""
        self._permanent = {id(vars(self.module)): Namespace(vars(self.module))}
        """The globals and all that the initializer has used, by the id of the holder."""
        self._recent: OrderedDict[int, Namespace] = OrderedDict()
        """The other namespaces, with the least recently used one first."""
        self._has_grown = False
        self._unswept_bytes = 0
        self.is_installed = False
        """Whether this process is a worker."""

    def install(self) -> None:
        """Make this namespace the `__main__` module, so that calls can pickle its functions."""
        sys.modules["__main__"] = self.module
        self.is_installed = True

    def loads(self, data: bytes, unpickle: Callable[[bytes], Any] = pickle.loads) -> Any:
        """Unpickle a function or its arguments, and assign the variables that come with them."""
        self.is_loading_call = True
        try:
            return unpickle(data)
        finally:
            self.is_loading_call = False
            if self._has_grown:
                self._sweep(len(data))

    def _sweep(self, size_bytes: int) -> None:
        """Release the definitions that calls neither use nor have changed (second chance).

        A script may make a new closure or class around a large value for each of its calls.
        """
        self._has_grown = False
        self._unswept_bytes += size_bytes
        if self._unswept_bytes >= SWEEP_BYTES:
            self._unswept_bytes = 0
            for key, namespace in list(self._recent.items()):
                if not namespace.is_used and not namespace.is_changed():
                    del self._recent[key]
                namespace.is_used = False

    def loads_value(self, data: Any, unpickle: Callable[[Any], Any] = pickle.loads) -> Any:
        """Unpickle a stored value, which defines what is missing and changes nothing else."""
        was_loading_call = self.is_loading_call
        self.is_loading_call = False
        try:
            return unpickle(data)
        finally:
            self.is_loading_call = was_loading_call

    def keep(self, holder: object) -> Namespace | None:
        """Keep an object alive and watch its variables, if this process is a worker."""
        key = id(holder)
        if key in self._recent:
            self._recent.move_to_end(key)
            self._recent[key].is_used = True
        elif self.is_installed and key not in self._permanent:
            self._recent[key] = Namespace(holder)
            self._has_grown = True
            if len(self._recent) > NAMESPACES_MAX:
                self._recent.popitem(last=False)
        return self._recent.get(key) or self._permanent.get(key)

    def assign(self, holder: object, values: Mapping[str, Any]) -> None:
        """Assign variables, except those that the worker owns."""
        if namespace := self._recent.get(id(holder)) or self._permanent.get(id(holder)):
            namespace.update(values)
        else:
            for name, value in values.items():
                set_variable(holder, name, value)

    def own_all(self) -> None:
        """Make every current variable the worker's own. Call this after the initializer."""
        self._permanent |= self._recent
        self._recent.clear()
        for namespace in self._permanent.values():
            namespace.own_all()

    def is_permanent(self, holder: object) -> bool:
        """Return whether the initializer has used a class or a function."""
        return id(holder) in self._permanent

    def has_call_state(self) -> bool:
        """Return whether a call has assigned a variable that a new worker would lack."""
        namespaces = (*self._permanent.values(), *self._recent.values())
        return any(namespace.is_changed() for namespace in namespaces)


VALUES = StoredValues()
"""The stored values of this worker process."""

SCRIPT = ScriptState()
"""The state of the caller's script in this worker process."""

GLOBALS = vars(SCRIPT.module)
"""The globals of the script, under a name to which a pickle can refer."""
