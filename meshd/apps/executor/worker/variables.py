"""Gives the variables of imported modules the values that the script has given them.

The caller names each variable that may have changed, with a fingerprint. A worker fetches the value
only if it imports the module and finds another fingerprint there.
"""

from __future__ import annotations

import copy
import copyreg
import itertools
import os
import sys
import threading
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import reduce
from importlib import import_module
from pathlib import Path, PurePath
from types import FunctionType, ModuleType
from typing import Any, NoReturn, TypeAlias

from .frames import PLAIN_TYPES
from .state import variables_of

PARTS_MAX = 100_000
"""Maximum number of objects in a value that has a fingerprint. A larger one counts as changed."""

UNKNOWN = 0
"""The fingerprint of a value that is too large or fails to be read, which equals no other."""

ABSENT = object()
"""The placeholder for a variable that does not exist."""

CONTAINERS = (dict, list, set)
"""The types that can be changed in place, so that every module which has imported one sees it."""

_SWITCHES: dict[str, str] = {}
"""The environment variables that this worker has taken over from the script."""

Change: TypeAlias = tuple[int, bool, str]
"""A value's fingerprint, whether it was changed in place, and the name of its type or "".

A worker keeps its own object of that type, such as a connection, if the caller's cannot be sent.
"""

Changes: TypeAlias = tuple[dict[tuple[str, str], Change], frozenset[str]]
"""The changes by module and path, and the names of the own modules that the caller has imported."""

SentValue: TypeAlias = bytes | str | dict[str, tuple[int, bytes | str]]
"""A pickle, the reason why there is none, or either with a fingerprint for each key of a dict."""


def variable_at(module: str, path: str) -> Any:
    """Return a variable such as "Class.rate" of an imported module, or `ABSENT`."""
    try:
        holder, name = _place_of(module, path)
        # Reading a static method through its class would unwrap it.
        value = vars(holder).get(name, ABSENT) if isinstance(holder, type) else ABSENT
        value = getattr(holder, name) if value is ABSENT else value
        return value.get() if type(value) is ContextVar else value
    except Exception:  # noqa: BLE001 (the variable is missing, or a property has failed)
        return ABSENT


def _place_of(module: str, path: str) -> tuple[Any, str]:
    *holders, name = path.split(".")
    return reduce(getattr, holders, sys.modules[module]), name


def import_root(module: str) -> str:
    """Return the folder from which a module's top-level package was imported, with a slash."""
    file = Path(getattr(sys.modules.get(module), "__file__", None) or "/")
    depth = module.count(".") + (file.stem == "__init__")
    return f"{file.parents[depth]}/" if depth < len(file.parents) else "//"


def fingerprint(value: object, module: str) -> int:
    """Return a checksum of a module's value, which is the same for its copy on a worker."""
    try:
        summary = _Summary(import_root(module)).of(value)
        return zlib.crc32(ascii(summary).encode()) + 1
    except Exception:  # noqa: BLE001 (the value is too large, or the user's code has failed)
        return UNKNOWN


class _Summary:
    """Turns a value into plain data, by the protocol of `pickle` as far as the value follows it."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._count = itertools.count(1)
        self._open: set[int] = set()

    def of(self, value: Any) -> object:
        if next(self._count) > PARTS_MAX:
            raise OverflowError
        kind = type(value)
        if kind in PLAIN_TYPES:
            return value
        if kind is str or isinstance(value, PurePath):
            return kind.__name__, f"{value}/".removeprefix(self._root)
        if kind in (bytes, bytearray):
            return len(value), zlib.crc32(value)
        if id(value) in self._open:
            return "cycle"
        self._open.add(id(value))
        parts = [self.of(part) for part in _parts_of(value)]
        self._open.remove(id(value))
        return kind.__name__, sorted(parts, key=repr) if kind in (set, frozenset) else parts


def _parts_of(value: Any) -> Any:
    kind = type(value)
    if kind in (list, tuple, set, frozenset):
        return value
    if kind is dict:
        return itertools.chain.from_iterable(value.items())
    if kind in (staticmethod, classmethod, property):
        return (value.fget if kind is property else value.__func__,)
    if kind is FunctionType:
        cells = [variables_of(cell) for cell in value.__closure__ or ()]
        code = value.__code__
        return value.__module__, code.co_qualname, code.co_firstlineno, value.__defaults__, cells
    if issubclass(kind, type | ModuleType):
        return getattr(value, "__module__", ""), value.__name__
    try:
        reducer = copyreg.dispatch_table.get(kind)
        reduced = reducer(value) if reducer else value.__reduce_ex__(4)
    except Exception:  # noqa: BLE001 (only the type of a lock or a connection is compared)
        return ()
    if isinstance(reduced, str):
        return (reduced,)
    return *reduced[:3], *(list(items or ()) for items in reduced[3:5])


class UnsentValue:
    """Stands for a value that could not be sent, and raises an error when it is used."""

    def __init__(self, message: str) -> None:
        vars(self)["_message"] = message

    def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise RuntimeError(vars(self)["_message"])

    __getattr__ = __setattr__ = __call__ = __bool__ = __len__ = __iter__ = __contains__ = _refuse
    __getitem__ = __setitem__ = __enter__ = __exit__ = __eq__ = __hash__ = __repr__ = _refuse
    __reduce_ex__ = __index__ = __add__ = __radd__ = __mul__ = __rmul__ = _refuse


class ChangedVariables:
    """Applies the caller's changes to each module, once the import that has loaded it is over.

    Args:
        fetch: Returns the `SentValue` of a name that `value_name` has made.
        load: Unpickles a value.
    """

    def __init__(self, fetch: Callable[[str], Any], load: Callable[[bytes], Any]) -> None:
        self._fetch = fetch
        self._load = load
        self._pending: dict[tuple[str, str], Change] = {}
        self._imported_by_caller: frozenset[str] = frozenset()
        self._applied: set[tuple[str, str]] = set()
        self._globals: dict[str, dict[str, object]] = {}
        """The globals of each own module as its import and the caller have left them."""
        self._last: dict[tuple[str, str], object] = {}
        """The other variables as they were left."""
        self._thread = threading.local()

    def receive(self, changes: Changes) -> None:
        """Take over further changes. The libraries among their modules are imported at once."""
        self._pending |= changes[0]
        self._imported_by_caller = changes[1]
        for module in sorted({module for module, _ in changes[0]} - changes[1]):
            with suppress(ImportError):  # No call can depend on a library that the worker lacks.
                import_module(module)
        with self.importing(""):
            pass

    @contextmanager
    def importing(self, module: str) -> Iterator[None]:
        """Enclose the execution of one of the caller's own modules."""
        if hasattr(self._thread, "modules"):
            self._thread.modules.append(module)
            yield
            return
        modules = self._thread.modules = [module]
        values = {key: variable_at(*key) for key in list(self._applied)}
        before = {k: copy.copy(v) if type(v) in CONTAINERS else v for k, v in values.items()}
        failed = module
        try:
            yield
            failed = ""
        finally:
            try:
                # The caller's values already include what its own imports have registered in them.
                for key, value in before.items() if self._imported_by_caller >= {*modules} else ():
                    _assign(*key, value, in_place=True)
                self._apply_pending(failed)
                for name in filter(sys.modules.__contains__, modules):
                    self._globals[name] = dict(vars(sys.modules[name]))
            finally:
                del self._thread.modules

    def _apply_pending(self, failed: str) -> None:
        """Change the modules that are loaded, including those that a value's pickle imports."""
        while due := [k for k in list(self._pending) if k[0] in sys.modules and k[0] != failed]:
            for key in due:
                if change := self._pending.get(key):
                    self._apply(*key, change)
                    self._pending.pop(key, None)

    def _apply(self, module: str, path: str, change: Change) -> None:
        mark, in_place, kind = change
        own = variable_at(module, path)
        last = self._last.get((module, path), self._globals.get(module, {}).get(path, own))
        if last is not own and type(last) is not ContextVar:
            return  # The initializer has assigned it, as it would after a fork.
        if mark == UNKNOWN or mark != fingerprint(own, module):
            sent = self._fetch(value_name(module, path, mark))
            value = self._value_of(sent, own, module, f"{module}.{path}")
            if type(value) is not UnsentValue or type(own).__name__ != kind:
                _assign(module, path, value, in_place=in_place)
                self._applied.add((module, path))
        if module in self._imported_by_caller and "." not in path:
            self._globals.get(module, {})[path] = vars(sys.modules[module]).get(path)
        else:
            self._last[module, path] = variable_at(module, path)

    def _value_of(self, sent: SentValue | None, own: Any, module: str, name: str) -> object:
        if isinstance(sent, dict):
            entries = {}
            for key, (mark, data) in sent.items():
                entry = own.get(key, ABSENT) if type(own) is dict else ABSENT
                if mark == UNKNOWN or mark != fingerprint(entry, module):
                    entry = self._value_of(data, entry, module, f"{name}[{key!r}]")
                entries[key] = entry
            return entries
        try:
            if isinstance(sent, bytes):
                return self._load(sent)
        except Exception as error:  # noqa: BLE001 (unpickling runs the user's code)
            sent = f"{type(error).__name__}: {error}"
        return UnsentValue(
            f"the script has changed {name}, but its value cannot be sent to a worker ({sent}); "
            "assign it in an initializer, or in the function of a job"
        )


def value_name(module: str, path: str, mark: int) -> str:
    """Return the name by which a worker asks for a value, which no module can have."""
    return f"{module}:{path}:{mark}"


def _assign(module: str, path: str, value: Any, *, in_place: bool) -> None:
    holder, name = _place_of(module, path)
    own: Any = getattr(holder, name, ABSENT)
    if value is ABSENT or own is value:
        return
    if type(own) is ContextVar:
        own.set(value)
    elif in_place and type(own) is type(value) and type(own) in CONTAINERS:
        own.clear()
        (own.extend if type(own) is list else own.update)(value)
    else:
        setattr(holder, name, value)


def guard_environment(switches: Mapping[str, str], withheld: list[str]) -> None:
    """Set the script's harmless variables, and make reading one of its others an error.

    A variable that the worker has itself, such as `PATH`, is left alone.
    """
    for name, text in switches.items():
        if os.environ.copy().get(name) == _SWITCHES.get(name):
            os.environ[name] = _SWITCHES[name] = text

    class GuardedEnvironment(os._Environ):  # type: ignore[type-arg]
        def __getitem__(self, name: str) -> Any:
            try:
                return super().__getitem__(name)
            except KeyError:
                if name not in withheld:
                    raise
            raise RuntimeError(
                f"the script has set the environment variable {name}, which may be a secret and "
                f"so is not sent; pass it with env={{{name!r}: os.environ[{name!r}]}}"
            )

    if withheld:
        os.environ.__class__ = GuardedEnvironment
