"""Hashes a value of any size so that equal values of two processes have the same fingerprint.

The hash follows the protocol of `pickle`, but does not depend on the order of sets, on addresses or
on the folders from which a process works. An object that cannot be pickled counts by its type, and
by what is known of its state.
"""

import enum
import gc
import itertools
import marshal
import mmap
import os
import pickle
import sys
import zlib
from collections.abc import Callable, Container, Iterable, Set
from hashlib import sha256
from pathlib import PurePath
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, NamedTuple

import cloudpickle

from .places import name_of
from .shapes import CONTENTS, DATA, PER_PROCESS, SCALARS, class_names, contents_of, shape_of
from .state import variables_of

ROOT = 0
"""The position of a value itself. That of a part is a hash of the keys and indexes on its path."""

QUICK_MARK_BYTES = 12
"""Length of the result of `quick_mark`, which tells it from the mark of a `Fingerprint`."""

QUICK_BYTES_MAX = 1_024
"""Maximum size of a constant that has a quick mark."""

BULK_ITEMS_MIN = 64
"""Length from which a container of nested built-in data is hashed by one call of `marshal`."""

BULK_LEVELS_MAX = 6
"""Maximum depth of the data that is hashed in that way."""

ORDERING_PARTS = 32
"""Number of objects inside a member of a set that decide its place among the members."""

_SCALAR_IDS = frozenset(map(id, SCALARS))
"""The ids of the scalar types, since a metaclass may make a class unhashable."""

_HIDDEN_STATES: dict[str, Callable[[Any], object]] = {
    "sqlite3.Connection": lambda database: (
        database.total_changes,
        database.execute("pragma database_list").fetchone()[2],
    ),
    "itertools.count": repr,
    "builtins.generator": lambda generator: (
        generator.__qualname__,
        generator.gi_frame and (generator.gi_frame.f_lasti, dict(generator.gi_frame.f_locals)),
    ),
    "_io._IOBase": lambda file: type(file.name) is int or (file.name, file.closed or file.mode),
}
"""Functions that read the state of objects which cannot be pickled, by the name of their class."""


class Surroundings(NamedTuple):
    """The facts about a process that a fingerprint depends on."""

    own: Container[str]
    """The top-level names of the caller's own modules."""
    folders: tuple[tuple[str, str], ...]
    """Pairs of a folder of this process and the caller's folder for which it stands."""

    def as_caller(self, path: str) -> str | None:
        """Return the caller's spelling of a path, or None if it is in none of the folders."""
        for own, callers in self.folders if path.startswith("/") else ():
            if path.startswith(own) and path[len(own) : len(own) + 1] in ("", "/"):
                return callers + path[len(own) :]
        return None


class Local(NamedTuple):
    """A part of a value that belongs to its process: a path, a lock, a connection or the like."""

    value: Any
    description: str
    """The text that a worker's own part must match, or "" if none may take its place."""
    entry: int
    """The index of the value's entry that contains the part."""


def quick_mark(value: Any, own: Container[str]) -> tuple[bytes, str] | None:
    """Return a cheaper hash of a constant, a module or a definition, and the module that it names.

    Nearly all variables of a large package are of these kinds. The result is None for others.
    """
    kind = type(value)
    module = ""
    if all(id(type(each)) in _SCALAR_IDS for each in (value if kind is tuple else (value,))):
        data = marshal.dumps(value, 2)
        if b"/" in data or len(data) > QUICK_BYTES_MAX:  # It may be a path.
            return None
    elif kind is ModuleType:
        data = (module := str(vars(value).get("__name__"))).encode()
    elif name := name_of(value, own):
        code = _identity_of(value.__code__) if kind is FunctionType else kind.__name__
        data = repr((name, code)).encode()
        module = name[0]
    else:
        return None
    return sha256(data).digest()[:QUICK_MARK_BYTES], module


def _identity_of(code: CodeType) -> tuple[object, ...]:
    # Lambdas on one line differ only in their columns.
    columns = code.co_linetable if code.co_name == "<lambda>" else b""
    return code.co_qualname, code.co_firstlineno, columns


class Fingerprint:
    """The hash of a value, and the parts that were found on the way.

    An object that several variables share has a fingerprint of its own, and is a link in others.

    Args:
        is_link: Takes a part and its position, and returns whether the part is such an object.
        shared: The ids of those objects.
        expanded: The positions of the containers in which the caller has found such objects.
    """

    def __init__(
        self,
        surroundings: Surroundings,
        is_link: Callable[[Any, int], bool] = lambda *_: False,
        shared: Set[int] = frozenset(),
        expanded: Container[int] = (),
    ) -> None:
        self._surroundings = surroundings
        self._is_link = is_link
        self._shared = shared
        self._expanded = expanded
        self._hash = sha256()
        self._numbers: dict[int, int] = {}
        self._is_ordering = False
        self.mark = b""
        self.size_bytes = 0
        self.links: dict[int, Any] = {}
        """The shared objects, by their positions."""
        self.expanded: list[int] = []
        """The positions of the containers that have links somewhere inside their built-in data."""
        self.locals: dict[int, Local] = {}
        self.objects: dict[int, Any] = {}
        """The parts that may be mutable, by their ids."""
        self.modules: set[str] = set()
        """The modules of the classes and functions that the value names."""
        self.wrappers: list[tuple[Any, tuple[str, str]]] = []
        """The objects that stand in for a decorated function, each with its module and name."""
        self.mutable_parts = 0
        """The number of objects in the value that can change, with the value itself."""

    def of(self, value: object, *, is_shared: bool = False) -> Fingerprint:
        """Hash a value, which `is_shared` keeps from being a link to itself, and return `self`."""
        try:
            self._traverse(value, is_shared=is_shared)
        except Exception:  # noqa: BLE001 (the user's code has failed, so the value equals no other)
            self._add(os.urandom(16))
        self.mark = self._hash.digest()[:16]
        return self

    def _traverse(self, value: object, *, is_shared: bool) -> None:
        # The stack has each part, its position, its entry, and whether an instance contains it.
        stack: list[tuple[Any, int, int, bool]] = [(value, ROOT, 0, False)]
        steps = range(ORDERING_PARTS) if self._is_ordering else itertools.count()
        for step in steps:
            if not stack:
                break
            part, position, entry, is_inside = stack.pop()
            if type(part) in SCALARS:
                self._add_scalar(part, position, entry)
            elif (step or not is_shared) and self._is_link(part, position):
                self.links[position] = part
                self._add(b"link")
            else:
                parts = self._visit(part, position, entry, is_inside)
                is_inside = is_inside or type(part) not in (*CONTENTS, tuple)
                stack += [
                    (inner, hash((position, key)), entry if step else index, is_inside)
                    for key, index, inner in parts
                ][::-1]

    def _add(self, data: Any) -> None:
        self._hash.update(b"%d:" % (size := len(data)))
        self._hash.update(data)
        self.size_bytes += size

    def _add_scalar(self, value: Any, position: int, entry: int) -> None:
        if type(value) is bytes:
            self._add(b"bytes")
            self._add(value)
            return
        if type(value) is str and (path := self._surroundings.as_caller(value)):
            self.locals[position] = Local(value, path, entry)
            value = path
        self._add(marshal.dumps(value, 2))  # Later versions record which objects are shared.

    def _visit(self, value: Any, position: int, entry: int, is_inside: bool) -> _Parts:
        """Hash the type of a value, and return the parts that remain to be hashed."""
        kind = type(value)
        self._add(f"{kind.__module__}.{kind.__qualname__}".encode())
        if kind is pickle.PickleBuffer:
            self._add(value.raw())
            return []
        if (parts := self._parts_of_immutable(value, position, entry)) is not None:
            return _numbered(parts)
        if kind is not tuple:
            if id(value) in self._numbers:
                return _numbered([self._numbers[id(value)]])
            self._numbers[id(value)] = len(self._numbers)
            self.objects[id(value)] = value
            self.mutable_parts += _can_change(value)
        if kind in DATA:
            return self._parts_of_container(value, position)
        if (shape := shape_of(value)) is not None:
            parts = self._parts_of_container(contents_of(value), position)
            return [*parts, (-1, 0, shape)]
        if not class_names(value).isdisjoint(PER_PROCESS):
            self.locals[position] = Local(value, kind.__name__, entry)
            return []
        try:
            return _numbered(_reduced(value))
        except Exception:  # noqa: BLE001 (pickling runs the user's code)
            state = _hidden_state(value)
        # A changed instance may hold another connection than before, and nothing would show it.
        description = "" if is_inside and state is None else kind.__name__
        if description and state is not None:
            description += Fingerprint(self._surroundings).of(state).mark.hex()
        self.locals[position] = Local(value, description, entry)
        return _numbered([state])

    def _parts_of_immutable(self, value: Any, position: int, entry: int) -> Iterable[Any] | None:
        """Return what identifies a path, a module or a definition, or None for other values."""
        kind = type(value)
        if name := name_of(value, self._surroundings.own):
            self.modules.add(name[0])
            if kind is not FunctionType and not issubclass(kind, type):
                self.wrappers.append((value, name))
            return (*name, value.__code__) if kind is FunctionType else name
        if issubclass(kind, ModuleType):
            self.modules.add(name_in_sys := str(vars(value).get("__name__")))
            return (name_in_sys,)
        if kind is CodeType:
            return _identity_of(value)
        if issubclass(kind, PurePath):
            if path := self._surroundings.as_caller(str(value)):
                self.locals[position] = Local(value, f"{kind.__name__} {path}", entry)
            return (path or str(value),)
        if issubclass(kind, enum.Enum):
            return kind, value._name_ or value._value_
        if kind.__module__ in ("typing", "typing_extensions"):
            return (repr(value),)
        return None

    def _parts_of_container(self, value: Any, position: int) -> _Parts:
        self._add(b"%d" % len(value))
        if self._add_in_bulk(value, position):
            return []
        if type(value) is dict:
            return [
                (hash((_step(key, index), is_value)), index, part)
                for index, (key, each) in enumerate(list(value.items()))
                for is_value, part in enumerate((key, each))
            ]
        if type(value) in (set, frozenset):
            if self._is_ordering:
                return []
            if len(value) > 1:
                return _numbered(sorted(value, key=self._rank))
        return _numbered(list(value))

    def _rank(self, member: object) -> bytes:
        ranking = Fingerprint(self._surroundings)
        ranking._is_ordering = True
        return ranking.of(member).mark

    def _add_in_bulk(self, value: Any, position: int) -> bool:
        """Hash built-in data at the speed of C, or return False if it has any other part."""
        level = [*value, *value.values()] if type(value) is dict else list(value)
        inner: dict[int, Any] = {}
        for _ in range(BULK_LEVELS_MAX if len(value) >= BULK_ITEMS_MIN else 1):
            if (kinds := set(map(type, level))) <= SCALARS:
                break
            if not kinds <= DATA:
                return False
            is_container = map((DATA - SCALARS).__contains__, map(type, level))
            containers = list(itertools.compress(level, is_container))
            inner.update(distinct := dict(zip(map(id, containers), containers, strict=True)))
            level = gc.get_referents(*distinct.values())
        else:
            return False
        if position in self._expanded or not inner.keys().isdisjoint(self._shared):
            self.expanded.append(position)
            return False
        data = marshal.dumps(value, 2)
        folders = itertools.chain.from_iterable(self._surroundings.folders) if b"/" in data else ()
        if any(os.fsencode(folder) in data for folder in folders if folder != "/"):
            return False
        self._add(data)
        self.objects |= inner
        self.mutable_parts += len(inner)
        return True


_Parts = list[tuple[int, int, Any]]
"""The parts of a value, each after a number that stands for its key, and after its index."""


def _numbered(parts: Iterable[Any]) -> _Parts:
    return [(index, index, part) for index, part in enumerate(parts)]


def _step(key: object, index: int) -> int:
    """Return a number for an entry of a dictionary that other entries do not affect, if it can."""
    return zlib.crc32(key.encode(errors="replace")) if type(key) is str else index


def _can_change(value: Any) -> bool:
    """Return whether an object may change, apart from the parts that it refers to."""
    if type(value) is FunctionType:
        cells = (variables_of(cell).values() for cell in value.__closure__ or ())
        return not all(map(callable, itertools.chain.from_iterable(cells)))
    return type(value) not in (frozenset, staticmethod, classmethod, property)


def _hidden_state(value: Any) -> object:
    for name in class_names(value) & _HIDDEN_STATES.keys():
        try:
            return _HIDDEN_STATES[name](value)
        except Exception as error:  # noqa: BLE001 (the object is closed, or is another thread's)
            return type(error)
    return None


def _reduced(value: Any) -> Iterable[Any]:
    """Return the parts from which a value would be rebuilt, or raise what pickling it raises."""
    kind: Any = type(value)
    names = class_names(value)
    if kind is FunctionType:
        holders = (value, *(value.__closure__ or ()))
        variables = [tuple(variables_of(holder).items()) for holder in holders]
        return value.__globals__.get("__name__"), value.__code__, *variables
    if issubclass(kind, type):
        data = {name: each for name, each in vars(value).items() if not name.startswith("_")}
        return value.__module__, value.__qualname__, value.__bases__, data
    if kind is bytearray:
        return (pickle.PickleBuffer(value),)
    if "torch.Tensor" in names and not value.is_sparse:  # Its pickle contains addresses.
        flat = value.detach().cpu().contiguous().reshape(-1).view(sys.modules["torch"].uint8)
        contents = pickle.PickleBuffer(flat.numpy())
        return str(value.dtype), tuple(value.shape), value.requires_grad, contents
    if "numpy.memmap" in names and type(value.base) is mmap.mmap and value.mode == "r":
        return str(value.filename), value.offset, value.shape, value.strides, value.dtype
    if kind is MappingProxyType:
        return gc.get_referents(value)
    if "_io.TextIOWrapper" in names:  # cloudpickle would read the file.
        raise TypeError
    reducer = cloudpickle.Pickler.dispatch_table.get(kind)
    reduced = reducer(value) if reducer else kind.__reduce_ex__(value, 5)
    if isinstance(reduced, str):
        return reduced, getattr(value, "__module__", None)
    return *reduced[:3], *(list(items or ()) for items in reduced[3:5])
