"""Pickles the classes, functions and exceptions of a script, for `definitions` to rebuild.

cloudpickle assigns a class's attributes and a function's globals whenever it loads them, and runs
the constructors of classes, enums and exceptions again. This pickler replaces those reducers.
"""

import abc
import copyreg
import dataclasses
import enum
import functools
import pickle
import pkgutil
import sys
import typing
import weakref
from collections.abc import Callable
from contextlib import suppress
from types import (
    CellType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    ModuleType,
)
from typing import Any

import cloudpickle

from . import definitions, lazy_annotations, type_aliases
from .frames import is_plain
from .lazy_imports import LAZY_IMPORT, import_of, resolve_imports
from .state import variables_of
from .structs import struct_header

CALLER_PACKAGE = "meshd.apps.executor.worker"
"""The name of this package in the caller."""

_CACHED = type(functools.cache(len))
"""The type of a function with `functools.cache` or `functools.lru_cache`."""

_DISPATCHER: Any = functools.singledispatch(len)
"""An example of a `functools.singledispatch` function, all of which have the same code."""

_WRAPPER_PARTS = frozenset({"cache_parameters", "register", "dispatch", "registry", "_clear_cache"})
"""The attributes that `functools` creates for each of its wrappers."""

_HEADER = ("__module__", "__slots__", "__orig_bases__")
"""The attributes that a class needs when it is created."""

_NOT_SENT = frozenset({*_HEADER, *lazy_annotations.CLASS_PARTS, "_abc_impl", "__slotnames__"})
"""The attributes of a class that are not assigned after its creation."""

_LABELS = ("__name__", "__qualname__", "__module__", "__doc__", "__annotations__")
"""The attributes that describe a function."""

_HEAP_TYPE = 1 << 9
"""The bit of `type.__flags__` that marks a class that was created at run time."""

_BUILDERS = {id(vars(definitions)): "definitions", id(vars(type_aliases)): "type_aliases"}
"""The modules whose functions rebuild objects, by the ids of their globals."""

_CELL_OWNERS: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
"""A function that holds each closure cell that has been sent, by the id of the cell."""


@dataclasses.dataclass
class ScriptUses:
    """The named classes and functions and the globals of the script that occur in a pickle."""

    definitions: list[Any] = dataclasses.field(default_factory=list)
    names: dict[str, None] = dataclasses.field(default_factory=dict)


class _Step:
    """An object that is unpickled as the result of a call."""

    def __init__(self, function: Callable[..., Any], *arguments: Any) -> None:
        self.reduced = (function, arguments)


class _Methods(_Step):
    """The step that gives a class its methods."""


class _EndOfMethods:
    """The place in the pickle of a class after its methods, where their globals follow."""


class ScriptPickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles calls in the caller, and results on a worker.

    Args:
        file: Receives the pickle.
        package: The name of this package in the process that loads the pickle.
        script: The globals of the caller's script. A worker passes None.
        on_buffer: Receives the out-of-band buffers (PEP 574).
    """

    refers_to_caller = True
    """Whether a worker sends the script's named definitions as references, as `pickle` does."""
    sends_chains = False
    """Whether exceptions are sent with their cause and context."""
    trusts_exceptions = True
    """Whether an exception's own `__reduce__` is used."""
    imports_globals = False
    """Whether a module's inner function, such as a decorator's wrapper, gets the module's globals.

    By default it gets a copy of those that it uses, so that the other process needs no import.
    """
    refers_to_globals = True
    """Whether the other globals of such a module are then sent by name, as sentinels must be."""

    def __init__(
        self,
        file: Any,
        package: str,
        script: dict[str, Any] | None = None,
        on_buffer: Callable[[Any], None] | None = None,
    ) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL, on_buffer)
        self._package = package
        self._script = script
        self._token_of: Callable[[Any], str] = definitions.token_of
        self.uses = ScriptUses([], {})
        """The parts of the script that have been pickled so far."""
        self._imported: dict[int, tuple[Any, str]] = {}
        """The module and name of each global that is imported, which keeps sentinels unique."""
        self._open_classes = 0
        """The number of classes whose methods are being pickled."""
        self._waiting: dict[str, Any] = {}
        """The globals that wait for the end of those methods, since they may be instances."""
        self._lasting: set[int] = set()
        """The ids of unnamed functions that outlive a call, because a global or class has them."""
        self._cells: dict[int, tuple[CellType, object]] = {}
        """Each closure cell in the pickle and its substitute, by the id of the cell."""

    def refreshed(self, uses: ScriptUses) -> tuple[object, ...]:
        """Return objects whose loading brings parts of the script up to date on a worker."""
        script = self._script or {}
        names = self._due({name: script[name] for name in uses.names if name in script})
        return (*uses.definitions, *([_Step(definitions.assign_globals, names)] if names else ()))

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind is _Step:
            return value.reduced
        if kind is FunctionType or kind is _CACHED:
            return self._reduce_callable(value)
        if issubclass(kind, type):
            return self._reduce_class(value)
        if issubclass(kind, BaseException):
            return self._reduce_exception(value)
        if issubclass(kind, enum.Enum) and not _is_importable(kind):
            return self._reduce_member(value)
        if id(value) in self._imported and kind is not ModuleType:
            return getattr, self._imported[id(value)]
        reducer = _REDUCERS.get(id(kind))
        return NotImplemented if reducer is None else reducer(self, value)

    def _name_of(self, definition: Any) -> str:
        """Return the qualified name under which the caller's script has a definition, or ""."""
        if self._script is None:
            identity = definitions.IDENTITIES.get(definition)
            return "" if identity is None else identity.name
        name = getattr(definition, "__qualname__", "")
        if definitions.named_in(self._script, name) is not definition:
            return ""
        self.uses.definitions.append(definition)
        return name

    def _is_reference(self, name: str) -> bool:
        return bool(name) and self._script is None and self.refers_to_caller

    # --- globals and functions ------------------------------------------------------------------

    def _due(self, names: dict[str, Any]) -> dict[str, Any]:
        """Return the script's globals that can be pickled at once, and keep the others."""
        self.uses.names.update(dict.fromkeys(names))
        self._lasting.update(map(id, names.values()))
        if not self._open_classes:
            return names
        self._waiting |= names
        return {}

    def _reduce_callable(self, function: Any) -> Any:
        if getattr(function, "__name__", "") == "__annotate__":
            return definitions.make_annotate, (lazy_annotations.values_of(function),)
        if module := _BUILDERS.get(id(getattr(function, "__globals__", None))):
            return pkgutil.resolve_name, (f"{self._package}.{module}:{function.__name__}",)
        if _is_importable(function):
            return NotImplemented
        name = self._name_of(function)
        if self._is_reference(name):
            return definitions.find, (self._token_of(function), name)
        if type(function) is _CACHED or function.__code__ is _DISPATCHER.__code__:
            return self._reduce_wrapper(function, name)
        return self._reduce_function(function, name)

    def _reduce_function(self, function: FunctionType, name: str) -> Any:
        if LAZY_IMPORT is not None:
            resolve_imports(function)
        reduced = super().reducer_override(lazy_annotations.with_annotations(function))
        if reduced is NotImplemented:
            return reduced
        build, (code, names, *_), (_, slots), *rest = reduced
        is_lasting = bool(name) or (self._script is not None and id(function) in self._lasting)
        cells = function.__closure__ or ()
        closure = tuple(self._cell(cell, function, is_lasting) for cell in cells) or None
        used = slots["__globals__"]
        used |= {k: _Step(*import_of(k, v)) for k, v in used.items() if type(v) is LAZY_IMPORT}
        module = sys.modules.get(function.__globals__.get("__name__", ""))
        if function.__globals__ is self._script:
            names = function.__globals__.get("__package__")
            used = self._due(used)
        elif self.imports_globals and getattr(module, "__dict__", None) is function.__globals__:
            names = _Step(vars, module)
            used = {}
            if self.refers_to_globals:
                self._imported |= {id(v): (module, key) for key, v in list(vars(module).items())}
        elif not is_lasting and not any(type(cell) is _Step for cell in closure or ()):
            return build, (code, names, None, None, closure), reduced[2], *rest
        contents = {
            index: value
            for index, cell in enumerate(cells)
            for value in variables_of(cell).values()
        }
        if is_lasting:
            self._lasting.update(map(id, contents.values()))
        token = self._token_of(function) if is_lasting else ""
        attributes = {**variables_of(function), **_borrowed_parts(function)}
        labels = {label: slots[label] for label in _LABELS}
        state = (slots["_cloudpickle_submodules"], labels, attributes, contents, used)
        arguments = (token, name, self._code(code), names, closure)
        return definitions.make_function, arguments, state, None, None, definitions.finish_function

    def _cell(self, cell: CellType, function: Any, is_lasting: bool) -> object:
        """Return an empty substitute for a cell, the same one for all closures that share it."""
        if id(cell) not in self._cells:
            substitute: object = CellType()
            if is_lasting:
                substitute = _Step(definitions.shared_cell, self._cell_token(cell, function))
            self._cells[id(cell)] = (cell, substitute)
        return self._cells[id(cell)][1]

    def _cell_token(self, cell: CellType, function: Any, /) -> str:
        owner = _CELL_OWNERS.setdefault(id(cell), function)
        index = [id(each) for each in owner.__closure__].index(id(cell))
        return f"{self._token_of(owner)}.{index}"

    def _code(self, code: CodeType) -> bytes | CodeType:
        """Return code as a pickle of its own, which both processes cache between calls."""
        return _pickled_code(code, id(code))

    def _reduce_wrapper(self, wrapper: Any, name: str) -> Any:
        """Reduce a function that `functools` has given a cache or a table of implementations."""
        arguments = (self._token_of(wrapper), name, wrapper.__wrapped__)
        attributes = {key: each for key, each in vars(wrapper).items() if key not in _WRAPPER_PARTS}
        attributes |= _borrowed_parts(wrapper)
        self._lasting.add(id(wrapper.__wrapped__))
        if type(wrapper) is _CACHED:
            made: Any = (definitions.make_cached, (*arguments, wrapper.cache_parameters()))
            registry = {}
        else:
            made = (definitions.make_dispatcher, arguments)
            registry = dict(wrapper.registry)
        return *made, (attributes, registry), None, None, definitions.finish_wrapper

    def _reduce_object(self, value: object) -> Any:
        """Reduce a plain `object()`, which must stay one object if it is a global of the script."""
        for name, each in list((self._script or {}).items()):
            if each is value:
                return definitions.sentinel, (name,)
        return NotImplemented

    # --- classes --------------------------------------------------------------------------------

    def _reduce_class(self, cls: Any) -> Any:
        if _is_importable(cls):
            return NotImplemented
        if not cls.__flags__ & _HEAP_TYPE:
            return super().reducer_override(cls)
        name = self._name_of(cls)
        token = self._token_of(cls)
        if self._is_reference(name):
            return definitions.find, (token, name)
        body = {key: vars(cls)[key] for key in _HEADER if key in vars(cls)}
        body["__qualname__"] = cls.__qualname__
        methods, data = self._attributes(cls)
        self._lasting.update(map(id, methods.values()))
        steps = (_Methods(definitions.fill, cls, methods), _EndOfMethods())
        state = (*steps, data, _registered(cls), copyreg.dispatch_table.get(cls))
        arguments: tuple[Any, ...] = (token, name, type(cls), cls.__name__, cls.__bases__, body)
        if struct := struct_header(cls):
            arguments += (struct,)
        return definitions.make_class, arguments, state, None, None, definitions.finish_class

    def _attributes(self, cls: type) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return a class's methods and constants, and its other data, which may be instances."""
        methods = {}
        data = {}
        for name, value in list(vars(cls).items()):
            is_slot = type(value) in (MemberDescriptorType, GetSetDescriptorType)
            if name in _NOT_SENT or (is_slot and value.__objclass__ is cls):
                continue
            if name.startswith("__") or _is_code(value):
                methods[name] = value
            else:
                data[name] = value
        if annotated := lazy_annotations.annotations_of(cls):
            methods["__annotations__"] = annotated
        return methods, data

    def _begin_methods(self, methods: _Methods) -> Any:
        # A class that occurs in its own base is reduced twice, but its state is pickled only once.
        self._open_classes += 1
        return methods.reduced

    def _end_methods(self, _: _EndOfMethods) -> Any:
        self._open_classes -= 1
        if self._open_classes or not self._waiting:
            return tuple, ()
        names = self._waiting
        self._waiting = {}
        # The methods that restore an instance may need modules, functions and constants.
        first = {name: value for name, value in names.items() if _is_code(value)}
        if len(first) in (0, len(names)):
            return definitions.assign_globals, (names,)
        return definitions.assign_globals, (_Step(definitions.assign_globals, first), names)

    def _reduce_member(self, member: Any) -> Any:
        cls = type(member)
        bits = member._value_ if isinstance(member, enum.Flag) else None
        base = cls._member_type_
        is_named = bits is not None or cls._member_map_.get(member._name_) is member
        arguments = (None if is_named else member._value_, *_native_arguments(base, member))
        made = (definitions.make_member, (cls, member._name_, bits, arguments))
        if self._script is None and self._is_reference(self._name_of(cls)):
            return made
        return *made, dict(vars(member)), None, None, definitions.finish_member

    # --- type aliases ---------------------------------------------------------------------------

    def _reduce_alias(self, alias: Any) -> Any:
        if _is_importable(alias):
            return NotImplemented
        parameters = _Step(type_aliases.parameters_of, alias)
        self._imported |= {id(each): (parameters, each.__name__) for each in alias.__type_params__}
        statement, values = type_aliases.describe_alias(alias)
        parts: list[Any] = []
        made = (type_aliases.make_alias, (statement, alias.__name__, alias.__module__, parts))
        return *made, (parts, values), None, None, type_aliases.finish_alias

    # --- exceptions -----------------------------------------------------------------------------

    def _reduce_exception(self, error: BaseException) -> Any:
        cls = type(error)
        fields = _chain_of(error) if self.sends_chains else {}
        reducers = [each for each in cls.__mro__ if {"__reduce__", "__reduce_ex__"} & {*vars(each)}]
        native: Any = next(each for each in reducers if each.__module__ == "builtins")
        registered = copyreg.dispatch_table.get(cls)
        if self.trusts_exceptions and (registered or reducers[0] is not native):
            reduced = registered(error) if registered else error.__reduce_ex__(self.proto)
            if isinstance(reduced, str) or any(each is not None for each in reduced[3:]):
                return reduced
            build, arguments, attributes = (*reduced, None)[:3]
            if hasattr(error, "__notes__"):
                fields["__notes__"] = error.__notes__
        else:
            passed = native.__reduce__(error)[1]
            if isinstance(error, BaseExceptionGroup):
                passed = (error.message, error.exceptions)
            build = definitions.make_exception
            arguments = (cls, passed)
            attributes = vars(error) or None
            fields |= _fields_of(error)
        return build, arguments, (attributes, fields), None, None, definitions.finish_exception


def _reduce_descriptor(_: ScriptPickler, descriptor: Any) -> Any:
    """Reduce a descriptor of `functools` without its lock or cache, which cannot be pickled."""
    kept = {
        name: value
        for name, value in vars(descriptor).items()
        if name not in ("lock", "_method_cache")
    }
    return type(descriptor), (descriptor.func,), kept


def _reduce_new_type(_: ScriptPickler, new_type: Any) -> Any:
    """Reduce a `typing.NewType`, which `pickle` would look up by name in the worker's script."""
    if _is_importable(new_type):
        return NotImplemented
    return typing.NewType, (new_type.__name__, new_type.__supertype__), vars(new_type)


def _reduce_type_parameter(_: ScriptPickler, parameter: Any) -> Any:
    """Reduce a `ParamSpec` or a `TypeVarTuple`, which `pickle` would look up by name."""
    if _is_importable(parameter):
        return NotImplemented
    return type(parameter), (parameter.__name__,)


def _reduce_forward_reference(_: ScriptPickler, reference: Any) -> Any:
    """Reduce a `typing.ForwardRef` to its text, without the namespaces that it has captured."""
    options = {"module": reference.__forward_module__, "is_class": reference.__forward_is_class__}
    return functools.partial(typing.ForwardRef, **options), (reference.__forward_arg__,)


_REDUCERS: dict[int, Callable[[ScriptPickler, Any], Any]] = {
    id(_Methods): ScriptPickler._begin_methods,
    id(_EndOfMethods): ScriptPickler._end_methods,
    id(object): ScriptPickler._reduce_object,
    id(functools.cached_property): _reduce_descriptor,
    id(functools.singledispatchmethod): _reduce_descriptor,
    id(typing.NewType): _reduce_new_type,
    id(typing.TypeAliasType): ScriptPickler._reduce_alias,
    id(typing.ParamSpec): _reduce_type_parameter,
    id(typing.TypeVarTuple): _reduce_type_parameter,
    id(typing.ForwardRef): _reduce_forward_reference,
    id(type(dataclasses.MISSING)): lambda *_: (getattr, (dataclasses, "MISSING")),
}
"""The reducers of other objects, by the id of their type."""


def _is_importable(definition: Any) -> bool:
    """Return whether another process gets a class or function by importing its module."""
    module = getattr(definition, "__module__", None)
    found: Any = None if module == "__main__" else sys.modules.get(module or "")
    if found is None:
        return False
    name = getattr(definition, "__qualname__", None) or getattr(definition, "__name__", "")
    for part in name.split("."):
        found = getattr(found, part, None)
    by_value = cloudpickle.list_registry_pickle_by_value()
    return found is definition and not (
        by_value and any(f"{module}.".startswith(f"{each}.") for each in by_value)
    )


@functools.lru_cache(definitions.CODES_MAX)
def _pickled_code(code: object, _id: int) -> bytes:
    """Pickle a code object. Its id is part of the key, since equal code may be in another file."""
    return bytes(cloudpickle.dumps(code, pickle.HIGHEST_PROTOCOL))


def _borrowed_parts(function: Any) -> dict[str, _Step]:
    """Return references for the parts of an inner wrapper that `functools.wraps` has copied."""
    parts = {}
    for name in sorted(_WRAPPER_PARTS.intersection(vars(function))):
        owner = function
        while getattr(getattr(owner, "__wrapped__", None), name, owner) is vars(function)[name]:
            owner = owner.__wrapped__
        if owner is not function:
            parts[name] = _Step(getattr, owner, name)
    return parts


def _is_code(value: object) -> bool:
    """Return whether a value is a constant, a module, a function or another descriptor."""
    return is_plain(value) or type(value) is ModuleType or hasattr(type(value), "__get__")


def _registered(cls: type) -> list[type]:
    """Return the virtual subclasses of an abstract base class."""
    if not isinstance(cls, abc.ABCMeta):
        return []
    references = abc._get_dump(cls)[0]  # type: ignore[attr-defined]
    found = [subclass for reference in references if (subclass := reference()) is not None]
    return sorted(found, key=type.__repr__)


def _native_arguments(base: Any, member: enum.Enum) -> tuple[Any, ...]:
    """Return the arguments from which the built-in type of an enum allocates a member."""
    while base.__flags__ & _HEAP_TYPE and type(base.__new__) is not type(len):
        base = base.__base__
    if base.__new__ is object.__new__:
        return ()
    if hasattr(base, "__getnewargs__"):
        return tuple(base.__getnewargs__(member))
    return tuple(base.__reduce__(member)[1])


def _chain_of(error: BaseException) -> dict[str, Any]:
    """Return an exception's chain. Assigning `__cause__` sets the flag, so the flag comes last."""
    names = ("__cause__", "__context__", "__suppress_context__")
    return {name: getattr(error, name) for name in names}


def _fields_of(error: BaseException) -> dict[str, Any]:
    """Return an exception's `args`, its slots and its built-in fields, such as `errno`."""
    fields = {"args": BaseException.args.__get__(error)}  # type: ignore[attr-defined]
    for cls in type(error).__mro__:
        for name, field in vars(cls).items():
            # The object that lacks an attribute may be large, and `pickle` leaves it out too.
            if type(field) is MemberDescriptorType and field is not AttributeError.obj:
                with suppress(AttributeError):  # The slot is empty.
                    value = field.__get__(error)
                    if not name.startswith("__") and (
                        value is not None or "__slots__" in vars(cls)
                    ):
                        fields[name] = value
    return fields
