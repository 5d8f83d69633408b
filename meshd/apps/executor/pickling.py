"""Serializes functions, arguments and stored values for a worker, with cloudpickle."""

import copyreg
import dis
import io
import operator
import pickle
import pkgutil
import sys
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from functools import lru_cache, partial
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, NoReturn, TypeAlias

from meshd.apps.executor.shared_arrays import SharedArray, shared_array
from meshd.apps.executor.worker import definitions
from meshd.apps.executor.worker.frames import ALIGNMENT, HEADER, PACKAGE, PLAIN_TYPES, FrameKind
from meshd.apps.executor.worker.pickler import ScriptPickler, ScriptUses

FUNCTIONS_MAX = 256
"""Maximum number of functions whose pickles are cached."""

CACHED_BYTES_MAX = 1 << 16
"""Maximum size of a function's pickle that is cached."""

INPUTS_MAX = 64
"""Maximum number of values that a function may depend on if its pickle is to be cached."""

_IMMUTABLE = PLAIN_TYPES | {str, bytes}
"""The types whose values always have the same pickle."""

_GLOBAL_GENERATORS = {"random": "_inst", "numpy.random.mtrand": "_rand"}
"""The modules whose functions are methods of a hidden random generator, and that object's name."""

_UNSHARED = {
    "multiprocessing.connection": "Pipe",
    "multiprocessing.heap": "Value or Array",
    "multiprocessing.queues": "Queue",
    "multiprocessing.sharedctypes": "Value or Array",
    "multiprocessing.synchronize": "Lock, Event or Semaphore",
}
"""The objects of `multiprocessing` that only its own processes can share, by their modules."""

_MEMOIZE_GLOBALS = f"c{PACKAGE}.state\nGLOBALS\n".encode() + pickle.MEMOIZE + pickle.POP
"""The opcodes that make the worker's globals the first entry of an unpickler's memo."""

_ABSENT = object()
"""The placeholder for a name in a function's code that is not one of its globals."""


@dataclass(frozen=True, eq=False)
class StoredValue:
    """A reference to a value that `MeshExecutor.put` has stored.

    A worker receives the value itself wherever the reference occurs in a call: as an argument,
    inside one, or in a closure. The value is released when its last reference is gone.
    """

    cid: str
    """The content address of the pickled value."""
    size_bytes: int
    executor: str
    """The id of the executor that stored the value."""
    needs: tuple[StoredValue, ...] = ()
    """The stored values that occur inside this one."""
    uses: ScriptUses = field(default_factory=ScriptUses, repr=False)
    """The parts of the script that the value uses, which each call sends as they are then."""

    def __reduce__(self) -> NoReturn:
        raise TypeError("a stored value can be sent only in a call to the executor that stored it")

    def __copy__(self) -> StoredValue:
        return self

    def __deepcopy__(self, memo: object) -> StoredValue:
        return self


Need: TypeAlias = StoredValue | SharedArray
"""Something that must outlive a call: a value that it loads, or an array that it may write to."""

Substitute: TypeAlias = Callable[[object], object]
"""Returns the persistent id that takes the place of an object in a pickle, or None."""


class Pickled(NamedTuple):
    """A pickle, and the stored values and shared arrays that occur in it."""

    data: bytes
    needs: tuple[Need, ...] = ()


def stored_values(needs: Iterable[Need]) -> list[StoredValue]:
    """Return the needs that a worker must fetch."""
    return [need for need in needs if isinstance(need, StoredValue)]


def pickled(value: object, new_pickler: Callable[..., CallPickler] | None = None) -> Pickled:
    """Pickle a function or its arguments for a worker, by default with a `CallPickler`."""
    file, pickler = _dump(value, None, new_pickler or CallPickler)
    return Pickled(file.getvalue(), (*pickler.needs.values(), *pickler.arrays))


def for_variables(
    new_pickler: Callable[..., CallPickler], substitute: Substitute | None
) -> Callable[..., CallPickler]:
    """Adapt a kind of pickler to the values of modules, whose functions keep their globals."""

    def adapted(*arguments: Any) -> CallPickler:
        pickler = new_pickler(*arguments)
        pickler.imports_globals = True
        pickler.refers_to_globals = False
        if substitute is not None:
            inner = pickler.persistent_id
            pickler.persistent_id = lambda value: substitute(value) or inner(value)
        return pickler

    return adapted


def pack_value(value: object) -> tuple[list[memoryview], tuple[StoredValue, ...], ScriptUses]:
    """Return the pieces of the blob that stores a value, and its `needs` and `uses`.

    The blob holds the pickle and then its out-of-band buffers (PEP 574), so that a worker can use
    arrays without copying them. `meshd/apps/executor/worker/state.py` reads it.
    """
    buffers: list[pickle.PickleBuffer] = []
    file, pickler = _dump(value, buffers, CallPickler)
    pieces = []
    for piece in (file.getbuffer(), *(buffer.raw() for buffer in buffers)):
        header = HEADER.pack(FrameKind.BLOB, len(piece)).ljust(ALIGNMENT, b"\0")
        pieces += [memoryview(header), piece, memoryview(bytes(-len(piece) % ALIGNMENT))]
    return [piece for piece in pieces if piece], tuple(pickler.needs.values()), pickler.uses


def _dump(
    value: object, buffers: list[Any] | None, new_pickler: Callable[..., CallPickler]
) -> tuple[io.BytesIO, CallPickler]:
    """Pickle a value, with its buffers out of band if there is a list for them.

    A library's decorator may keep the dictionary of the script's globals, as pydantic's do. That
    must stand for the worker's globals, and not be copied whole. A pickler has no hook for a
    dictionary, so the pickle is begun again with that dictionary in its memo.
    """
    file = io.BytesIO()
    pickler = new_pickler(file, None if buffers is None else buffers.append)
    try:
        pickler.dump(value)
        return file, pickler
    except _DecoratorFound as found:
        name = found.args[0]
    try:
        return _dump_decorated(value, buffers, new_pickler, imports_globals=False)
    except pickle.PicklingError, TypeError:
        try:
            return _dump_decorated(value, buffers, new_pickler, imports_globals=True)
        except (pickle.PicklingError, TypeError) as error:
            error.add_note(f"If the decorator of {name} holds it, define {name} in a module.")
            raise error from None


def _dump_decorated(
    value: object,
    buffers: list[Any] | None,
    new_pickler: Callable[..., CallPickler],
    *,
    imports_globals: bool,
) -> tuple[io.BytesIO, CallPickler]:
    file = io.BytesIO()
    file.write(_MEMOIZE_GLOBALS)
    if buffers is not None:
        buffers.clear()
    pickler = new_pickler(file, None if buffers is None else buffers.append)
    script = vars(sys.modules["__main__"])
    pickler.memo = {id(script): (0, script)}
    pickler.has_globals = True
    pickler.imports_globals = imports_globals
    pickler.dump(value)
    return file, pickler


class _DecoratorFound(BaseException):
    """Ends a pickle at a function of the script that a library has decorated, and names it."""


class CallPickler(ScriptPickler):
    """The caller's pickler, which also replaces each `StoredValue` with a lookup on the worker."""

    has_globals = False
    """Whether the memo holds the script's globals."""

    def __init__(self, file: io.BytesIO, on_buffer: Callable[[Any], None] | None = None) -> None:
        super().__init__(file, PACKAGE, vars(sys.modules["__main__"]), on_buffer)
        self.needs: dict[str, StoredValue] = {}
        self.arrays: list[SharedArray] = []
        self._is_storing = on_buffer is not None

    def reducer_override(self, value: object) -> Any:
        if type(value) is StoredValue:
            # The value may use a global that refers to the value, so its uses are sent only once.
            uses = () if value.cid in self.needs else self.refreshed(value.uses)
            self.needs.update({each.cid: each for each in (*value.needs, value)})
            return definitions.stored_value, (value.cid, *uses)
        if type(value) is FunctionType and not self.has_globals:
            is_wrapper = value.__module__ == "__main__" and "__wrapped__" in vars(value)
            if is_wrapper and value.__globals__ is not self._script:
                raise _DecoratorFound(value.__qualname__)
        if name := _sampler_name(value):
            return Named(name).__reduce__()
        if str(type(value).__module__).startswith("multiprocessing."):
            return _reduce_shared_object(value)
        if issubclass(type(value), getattr(sys.modules.get("numpy"), "ndarray", ())):
            return self._reduce_array(value)
        reduced = super().reducer_override(value)
        if reduced is NotImplemented and self.has_globals and _forwards_attributes(type(value)):
            parts = (*value.__reduce_ex__(self.proto), None, None, None)[:5]
            return *parts, Named(f"{PACKAGE}.state:restore")
        return reduced

    def _reduce_array(self, array: Any) -> Any:
        """Reduce an array in shared memory so that the worker reports what calls write to it."""
        shared = shared_array(array)
        if shared is None:
            return NotImplemented
        copy = Reduced(array.__reduce_ex__(self.proto))
        if self._is_storing:
            return Named(f"{PACKAGE}.shared_memory:read_only"), (copy,)
        self.arrays.append(shared)
        return Named(f"{PACKAGE}.shared_memory:track"), (shared.token, copy)


def _forwards_attributes(kind: Any) -> bool:
    """Return whether `pickle` would ask the `__getattr__` of an empty object for `__setstate__`.

    That often recurses for ever, in the parts of decorators that were never meant to be pickled.
    """
    if not hasattr(kind, "__getattr__") or hasattr(kind, "__setstate__"):
        return False
    is_default = (kind.__reduce__, kind.__reduce_ex__) == (object.__reduce__, object.__reduce_ex__)
    return (
        is_default
        and not issubclass(kind, type | ModuleType)
        and kind not in copyreg.dispatch_table
    )


def _reduce_shared_object(value: Any) -> Any:
    """Refuse an object of `multiprocessing`, or reduce it so that a failure names the cause."""
    kind = type(value)
    if isinstance(value, BaseException):
        return NotImplemented
    if kind.__module__ in _UNSHARED:
        message = f"a {_UNSHARED[kind.__module__]} of multiprocessing cannot be sent to a worker"
        raise TypeError(f"{message}, which may be on another machine; return results instead")
    if kind.__name__ == "SharedMemory" or hasattr(kind, "_callmethod"):
        name = "SharedMemory" if kind.__name__ == "SharedMemory" else "Manager"
        return Named(f"{PACKAGE}.shared_memory:attach"), (name, *value.__reduce__())
    return NotImplemented


@dataclass(frozen=True, eq=False)
class Reduced:
    """This object is pickled as the result of `__reduce__` that it holds."""

    reduced: tuple[Any, ...]

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduced


def _sampler_name(value: object) -> str:
    """Return the importable name of an object that samples a global random generator, or "".

    Pickling `random.random` or `scipy.stats.norm` by value would copy the generator's state, so
    that every call would get the same numbers.
    """
    if isinstance(value, MethodType | BuiltinFunctionType):
        for module, name in _GLOBAL_GENERATORS.items():
            if value.__self__ is getattr(sys.modules.get(module), name, _ABSENT):
                return f"{module}:{name}.{value.__name__}"
    elif str(type(value).__module__).startswith("scipy.stats."):
        name = type(value).__name__.removesuffix("_gen")
        if getattr(sys.modules.get("scipy.stats"), name, None) is value:
            return f"scipy.stats:{name}"
    return ""


@dataclass(frozen=True, eq=False)
class Named:
    """An object that is unpickled as the object of this name, which the caller cannot import."""

    name: str

    def __reduce__(self) -> tuple[Any, ...]:
        return pkgutil.resolve_name, (self.name,)

    def __call__(self, *arguments: object) -> NoReturn:
        """Let `pickle` accept this object as the function that rebuilds another."""
        raise AssertionError(f"{self.name} exists only on a worker")


class FunctionCache:
    """Pickles functions, and reuses a pickle for as long as it cannot have changed.

    Pickling a lambda takes longer than the rest of a tiny call. Its pickle is reused only if every
    global, default and closure cell that it uses is immutable and is still the same object.
    """

    def __init__(self) -> None:
        self._known: dict[CodeType, tuple[list[object], Pickled]] = {}

    def pickled(self, function: Callable[..., Any]) -> tuple[Pickled, bool]:
        """Return a function's pickle, and whether the function has no mutable state."""
        inputs: list[object] = []
        if type(function) is not FunctionType or not _collect_inputs(function, inputs):
            return pickled(function), False
        known = self._known.get(function.__code__)
        if known and len(known[0]) == len(inputs) and all(map(operator.is_, known[0], inputs)):
            return known[1], True
        if len(self._known) >= FUNCTIONS_MAX:
            self._known.clear()
        fresh = pickled(function)
        if len(fresh.data) <= CACHED_BYTES_MAX:
            self._known[function.__code__] = (inputs, fresh)
        return fresh, True


def _collect_inputs(function: FunctionType, inputs: list[object]) -> bool:
    """Append all that a function's pickle depends on, or return False if any of it is mutable."""
    if function.__dict__ or function.__kwdefaults__:
        return False
    names = function.__globals__
    code = function.__code__
    inputs += (code, names, function.__qualname__, function.__name__, function.__doc__)
    try:
        values = [cell.cell_contents for cell in function.__closure__ or ()]
    except ValueError:  # A cell is still empty.
        return False
    if values and _assigns_cells(code):
        return False
    values += function.__defaults__ or ()
    values += [names.get(name, _ABSENT) for name in _names_in(code)]
    for value in values:
        if len(inputs) > INPUTS_MAX or not _collect_value(value, function, inputs):
            return False
    return True


def _collect_value(value: object, owner: FunctionType, inputs: list[object]) -> bool:
    inputs.append(value)
    if type(value) is FunctionType:
        return value is owner or _collect_inputs(value, inputs)
    if type(value) is BuiltinFunctionType:
        return isinstance(value.__self__, ModuleType)
    if type(value) is ModuleType:
        return sys.modules.get(value.__name__) is value
    return type(value) in _IMMUTABLE or value is _ABSENT


@lru_cache(FUNCTIONS_MAX)
def _names_in(code: CodeType) -> tuple[str, ...]:
    """Return the global and attribute names that code uses, including those of nested functions."""
    names = (name for each in definitions.code_within(code) for name in each.co_names)
    return tuple(dict.fromkeys(names))


@lru_cache(FUNCTIONS_MAX)
def _assigns_cells(code: CodeType) -> bool:
    """Return whether code may assign a `nonlocal` variable, which gives its function state."""
    operations = (x for each in definitions.code_within(code) for x in each.co_code[::2])
    return any(dis.opname[each] in ("STORE_DEREF", "DELETE_DEREF") for each in operations)


def duration_key(function: object) -> Hashable:
    """Return a key that is the same for calls that probably take about equally long."""
    while isinstance(function, partial):
        function = function.func
    code = getattr(function, "__code__", None)
    if isinstance(code, CodeType):
        return code.co_filename, code.co_firstlineno, code.co_name
    kind: type = type(function)
    return kind, str(getattr(function, "__name__", ""))
