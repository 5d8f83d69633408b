"""Rebuilds classes, functions and exceptions. Pickles call these functions while they are loaded.

A class or function that travels by value has a token, so a process builds it only once.
Only a call may change one that exists. A result or a stored value defines what is missing.
"""

import builtins
import copyreg
import enum
import functools
import pickle
import sys
import threading
import uuid
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import BuiltinFunctionType, CellType, CodeType, FunctionType
from typing import Any, NamedTuple

from .state import SCRIPT, VALUES, native_method, set_variable, variables_of
from .structs import struct_body

CODES_MAX = 256
"""Maximum number of code objects that are kept with their pickles, to save time on each call."""


class DefinitionId(NamedTuple):
    """The identity that a class or a function has in all processes."""

    token: str
    name: str
    """The qualified name in the caller's script, or "" if the script has no name for it."""


IDENTITIES: weakref.WeakKeyDictionary[Any, DefinitionId] = weakref.WeakKeyDictionary()
"""The identity of each definition that this process has sent or received."""

_DEFINITIONS: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
"""The definitions that this process has sent or received, by their tokens."""

_PREFERRED: ContextVar[Mapping[str, Any]] = ContextVar("preferred definitions")
"""The definitions of the job whose results this thread is loading, by their tokens."""

_UNFINISHED: dict[int, Any] = {}
"""The definitions whose attributes have not all been loaded, by their ids."""

_CELLS: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
"""The namespace of each closure cell that outlives a call, by the cell's token."""

_SENTINELS: dict[str, object] = {}
"""The one copy of each global of the script that is a plain `object()`."""

_LOCK = threading.RLock()
"""Guards the creation of tokens and of definitions, since several threads submit and load."""

_COPIED_METACLASSES = ("typing", "typing_extensions")
"""The modules whose metaclasses only compute attributes, which travel with the class."""


def token_of(definition: Any) -> str:
    """Return the token of a class or a function, and give it a random one if it has none."""
    with _LOCK:
        if (identity := IDENTITIES.get(definition)) is None:
            token = uuid.uuid4().hex
            identity = IDENTITIES[definition] = DefinitionId(token, "")
            _DEFINITIONS[token] = definition
        return identity.token


def add_alias(token: str, definition: Any) -> None:
    """Make the token that a definition has in a job stand for it in results."""
    with _LOCK:
        token_of(definition)  # `IDENTITIES` must list all that has been sent.
        _DEFINITIONS[token] = definition


def load_results(data: bytes, own: Mapping[str, Any]) -> Any:
    """Unpickle a job's results with its own definitions, whose tokens later jobs may share."""
    previous = _PREFERRED.set(own)
    try:
        return pickle.loads(data)
    finally:
        _PREFERRED.reset(previous)


def code_within(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object, and those of the functions and classes that are nested in it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from code_within(constant)


def named_in(script: dict[str, Any], name: str) -> Any:
    """Return the object that has a qualified name among a script's globals, or None."""
    first, *rest = name.split(".")
    found: Any = script.get(first)
    for part in rest:
        found = vars(found).get(part) if isinstance(found, type) else None
    return found.__func__ if type(found) in (classmethod, staticmethod) else found


def find(token: str, name: str) -> Any:
    """Return the caller's own class or function, or the one that has replaced it in the script."""
    found = _DEFINITIONS.get(token)
    if found is None and (found := named_in(vars(sys.modules["__main__"]), name)) is None:
        raise AttributeError(f"the script has deleted {name}, which the result of a call uses")
    return found


def _define(token: str, name: str, build: Callable[..., Any], *arguments: Any) -> Any:
    """Return the definition with this token, and build it if this process does not have it."""
    with _LOCK:
        definition = _PREFERRED.get(_DEFINITIONS).get(token, _DEFINITIONS.get(token))
        if definition is None:
            definition = build(*arguments)
            _UNFINISHED[id(definition)] = definition
            if "#" in token and not SCRIPT.is_installed:
                return definition  # Jobs up to release 0.6.0 have numbered tokens, which repeat.
            _DEFINITIONS[token] = definition
            IDENTITIES[definition] = DefinitionId(token, name)
        elif SCRIPT.is_loading_call and name and not IDENTITIES[definition].name:
            IDENTITIES[definition] = DefinitionId(token, name)
    SCRIPT.keep(definition)
    if SCRIPT.is_loading_call and name.isidentifier():
        _bind(name, definition)
    return definition


def _bind(name: str, definition: Any) -> None:
    """Give a definition its name in `__main__`, where `pickle` and `typing` look for it."""
    names = vars(SCRIPT.module)
    old = names.get(name)
    if old is not definition:
        SCRIPT.assign(names, {name: definition})
        if names.get(name) is old and isinstance(old, type) and SCRIPT.is_permanent(old):
            message = f"the class {name} was redefined after the initializer had used it"
            raise RuntimeError(f"{message}; open a new executor")


def fill(holder: Any, values: dict[str, Any]) -> None:
    """Assign attributes of a definition, if it is new or if a call brings them."""
    if SCRIPT.is_loading_call or id(holder) in _UNFINISHED:
        SCRIPT.assign(holder, values)


def _add(holder: Any, values: dict[str, Any]) -> None:
    """Assign shared variables. Anything but a call assigns only those that are missing."""
    if not SCRIPT.is_loading_call:
        current = variables_of(holder)
        values = {name: value for name, value in values.items() if name not in current}
    SCRIPT.assign(holder, values)


def stored_value(cid: str, *_uses: object) -> Any:
    """Return the value that replaces a `StoredValue`, once the code that it uses is loaded."""
    return VALUES.get(cid)


# --- globals and functions ------------------------------------------------------------------------


def assign_globals(*groups: Any) -> None:
    """Assign the script's globals in the last argument, once the other arguments are loaded."""
    _add(vars(SCRIPT.module), groups[-1])


def sentinel(name: str) -> object:
    """Return the object that a global `name = object()` of the script is on this worker."""
    return _SENTINELS.setdefault(name, object())


def shared_cell(token: str) -> Any:
    """Return the closure cell with this token, which functions of several pickles may share."""
    known = _CELLS.get(token)
    cell = CellType() if known is None else known.holder
    if namespace := SCRIPT.keep(cell):
        _CELLS[token] = namespace
    return cell


def make_function(token: str, name: str, code: bytes | CodeType, names: Any, closure: Any) -> Any:
    """Return a function without its state.

    Args:
        token: Its token, or "" for a function that is always built anew.
        name: Its qualified name in the script, or "".
        code: Its code, which may be pickled.
        names: A dictionary of its own globals, or else the `__package__` of the script.
        closure: Its cells, or None.
    """
    if type(names) is not dict:
        vars(SCRIPT.module)["__package__"] = names
        names = vars(SCRIPT.module)
    names.setdefault("__builtins__", vars(builtins))
    loaded = _load_code(code) if isinstance(code, bytes) else code
    if not token:
        return FunctionType(loaded, names, None, None, closure)
    return _define(token, name, FunctionType, loaded, names, None, None, closure)


@functools.lru_cache(CODES_MAX)
def _load_code(data: bytes) -> Any:
    return pickle.loads(data)


def finish_function(function: Any, state: tuple[Any, ...]) -> None:
    """Give a function its names, attributes, closure and globals."""
    _modules, labels, attributes, cells, names = state
    is_tracked = function in IDENTITIES
    if _UNFINISHED.pop(id(function), None) is not None or not is_tracked:
        for label, value in labels.items():
            setattr(function, label, value)
    elif not SCRIPT.is_loading_call:
        return
    SCRIPT.assign(function, attributes)
    for index, value in cells.items():
        _add(function.__closure__[index], {"cell_contents": value})
    if is_tracked:
        SCRIPT.keep(function.__globals__)
    _add(function.__globals__, names)


def make_annotate(values: dict[str, Any]) -> Any:
    """Return an `__annotate__` function (PEP 649) for annotations that are already evaluated."""

    def __annotate__(_format: int, /) -> dict[str, Any]:
        return dict(values)

    return __annotate__


def make_cached(token: str, name: str, function: Any, parameters: dict[str, Any]) -> Any:
    """Return the `functools.lru_cache` of a function, which keeps its entries between calls."""
    return _define(token, name, functools.lru_cache(**parameters), function)


def make_dispatcher(token: str, name: str, function: Any) -> Any:
    """Return a `functools.singledispatch` function without its other implementations."""
    return _define(token, name, functools.singledispatch, function)


def finish_wrapper(wrapper: Any, state: tuple[dict[str, Any], dict[type, Any]]) -> None:
    """Give a wrapper from `functools` its attributes and its registered implementations."""
    attributes, registry = state
    fill(wrapper, attributes)
    is_new = _UNFINISHED.pop(id(wrapper), None) is not None
    may_replace = is_new or (SCRIPT.is_loading_call and not SCRIPT.is_permanent(wrapper))
    for cls, function in registry.items():
        if may_replace or (SCRIPT.is_loading_call and cls not in wrapper.registry):
            wrapper.register(cls, function)


# --- classes --------------------------------------------------------------------------------------


def make_class(token: str, name: str, *header: Any) -> Any:
    """Return a class that has its metaclass, bases and slots, and none of its other attributes."""
    return _define(token, name, _empty_class, *header)


def _empty_class(
    metaclass: Any,
    name: str,
    bases: tuple[type, ...],
    body: dict[str, Any],
    struct: tuple[dict[str, Any], dict[str, Any]] | None = None,
) -> Any:
    """Build a class without running the script's metaclasses and `__init_subclass__` methods.

    They ran when the script defined the class, and what they did travels with it. Those of imported
    modules run again, because they may register the class in their module.

    Args:
        struct: The result of `struct_header`.
    """
    keywords = {}
    if struct is not None:
        body = {key: body[key] for key in body if key != "__slots__"} | struct_body(**struct[0])
        keywords = struct[1]
    builder = next(each for each in metaclass.__mro__ if _must_run(each))
    namespace = builder.__prepare__(name, bases)
    namespace.update(body)
    with _without_subclass_hooks(bases):
        cls = builder.__new__(metaclass, name, bases, namespace, **keywords)
    builder.__init__(cls, name, bases, namespace)
    return cls


def _must_run(metaclass: type) -> bool:
    is_copied = metaclass.__module__ in _COPIED_METACLASSES or issubclass(metaclass, enum.EnumType)
    return issubclass(metaclass, type) and not is_copied and metaclass not in IDENTITIES


@contextmanager
def _without_subclass_hooks(bases: tuple[type, ...]) -> Iterator[None]:
    name = "__init_subclass__"
    ancestors = (each for base in bases for each in base.__mro__ if each in IDENTITIES)
    hooks = {each: vars(each)[name] for each in ancestors if name in vars(each)}
    for each in hooks:
        native_method(type(each), "__delattr__")(each, name)
    try:
        yield
    finally:
        for each, hook in hooks.items():
            set_variable(each, name, hook)


def finish_class(cls: Any, state: tuple[Any, ...]) -> None:
    """Give a class its data, its virtual subclasses and its `copyreg` reducer."""
    *_, data, subclasses, reducer = state
    fill(cls, data)
    if _UNFINISHED.pop(id(cls), None) is not None or SCRIPT.is_loading_call:
        for subclass in subclasses:
            type(cls).register(cls, subclass)
        if reducer is not None:
            copyreg.pickle(cls, reducer)


def make_member(cls: Any, name: str | None, bits: int | None, arguments: tuple[Any, ...]) -> Any:
    """Return a member of an enum, or a combination of flags, without running its constructor."""
    if bits is None:
        member = vars(cls).get("_member_map_", {}).get(name)
    else:
        member = vars(cls).get("_value2member_map_", {}).get(bits)
    if member is None and id(cls) not in _UNFINISHED:
        return cls(arguments[0] if bits is None else bits)
    if member is None:
        member = _native_new(cls)(cls, *arguments[1:])
        vars(member)["_name_"] = name  # Its hash depends on this.
    SCRIPT.keep(member)
    return member


def finish_member(member: Any, attributes: dict[str, Any]) -> None:
    """Give a member of an enum its value and its other attributes."""
    if SCRIPT.is_loading_call or id(type(member)) in _UNFINISHED:
        SCRIPT.assign(member, attributes)


def _native_new(cls: Any) -> Any:
    """Return the `__new__` in C that allocates the instances of a class."""
    while type(vars(cls).get("__new__")) is not BuiltinFunctionType:
        cls = cls.__base__
    return cls.__new__


# --- exceptions -----------------------------------------------------------------------------------


def make_exception(cls: Any, arguments: tuple[Any, ...]) -> Any:
    """Return an exception without running the constructors that are written in Python.

    `pickle` calls `cls(*args)`, which fails, or garbles the message, if the parameters of the
    constructor differ from `args`.
    """
    error = _native_new(cls)(cls, *arguments)
    with suppress(TypeError):  # The class has not passed on what its built-in base expects.
        native_method(cls, "__init__")(error, *arguments)
    return error


def finish_exception(error: Any, state: tuple[Any, dict[str, Any]]) -> None:
    """Give an exception its attributes, and the fields that are not in its `__dict__`."""
    attributes, fields = state
    if attributes is not None and type(error).__setstate__ is BaseException.__setstate__:
        vars(error).update(attributes)
    elif attributes is not None:
        error.__setstate__(attributes)
    for name, value in fields.items():
        with suppress(AttributeError):  # The field is read-only, and `__new__` has set it.
            BaseException.__setattr__(error, name, value)
