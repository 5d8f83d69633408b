"""Pickles a job's function and items reproducibly, so that equal ones have equal content addresses.

An ordinary pickle depends on its process: on the order of sets, on which equal strings are one
object, and on random tokens. A shard's key hashes the very bytes that its worker loads, so a
variation that is not removed here makes a shard run again, and never reuses a wrong result.
"""

import dataclasses
import io
import marshal
import pickle
import re
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from types import CellType, CodeType, FunctionType
from typing import Any, TypeAlias, TypeVar

import cloudpickle

from meshd.apps.executor.pickling import (
    CallPickler,
    Pickled,
    Reduced,
    Substitute,
    for_variables,
    pickled,
)
from meshd.apps.executor.worker import definitions
from meshd.base.python_version import signature_of

COLUMNAR_MEMBERS_MIN = 10_000
"""Number of members from which a set of uniform tuples is pickled by columns."""

_COMPARED_PARTS = 256
"""Number of objects inside a member of a set, and of bytes of an array, that decide its place."""

_COMPARED_LEVELS = 2
"""Number of levels of nested sets that decide a member's place, which also ends cycles."""

_SCALARS = frozenset({str, bytes, int, float, complex, bool, type(None)})
"""The immutable types that contain no other objects."""

_SCALAR_IDS = frozenset(map(id, _SCALARS))
"""The ids of those types, since a metaclass may make a class unhashable."""

_KERNEL_FOLDER = re.compile(r".*/ipykernel_[0-9]+/")
"""Pattern of the folder in the file name of a notebook's cell, which has a process id."""

_Numbers: TypeAlias = dict[int, tuple[str, Any]]
"""The token of each object by its id, together with the object, which keeps that id in use."""

_SortKey: TypeAlias = list[tuple[str, Any]]
"""The type and a comparable value of each object inside a member of a set."""


class JobPickles:
    """Pickles one job's function, and then its batches of items, each independently of the others.

    The token of a class or function is a hash of its content. A result therefore has the caller's
    own class even if an earlier run of the script computed it.
    """

    def __init__(self) -> None:
        self._tokens: _Numbers = {}
        self._cells: _Numbers = {}
        self._seen: Counter[str] = Counter()

    def of_function(self, function: object) -> Pickled:
        """Pickle the job's function. Call this before `of_batch`."""
        order = _SetOrder()
        digest, reached = _hash_and_definitions(function, order)
        # The functions that it uses share its hash, since each may reach the same large globals.
        for _, definition in reached.values():
            if not isinstance(definition, type):
                self._add(definition, digest)
        return pickled(function, partial(_CanonicalPickler, self._token_of, self._cells, order))

    def of_batch(self, items: object) -> Pickled:
        """Pickle the items of one shard."""
        cells = dict(self._cells)
        return pickled(items, partial(_CanonicalPickler, self._token_of, cells, _SetOrder()))

    def of_variable(self, value: object, substitute: Substitute | None) -> Pickled:
        """Pickle the value of a module's variable."""
        new_pickler = partial(_CanonicalPickler, self._token_of, dict(self._cells), _SetOrder())
        return pickled(value, for_variables(new_pickler, substitute))

    def tokens(self) -> tuple[tuple[str, object], ...]:
        """Return each token in the pickles so far, with its class or function."""
        return tuple(self._tokens.values())

    def _token_of(self, definition: Any) -> str:
        if id(definition) not in self._tokens:
            try:
                digest = content_hash(definition)
            except pickle.PicklingError, TypeError:  # Some parts of decorators cannot go alone.
                digest = definitions.token_of(definition)
            self._add(definition, digest)
        return self._tokens[id(definition)][0]

    def _add(self, definition: Any, digest: str) -> None:
        """Give a definition its token. Those with the same hash are numbered, to stay distinct."""
        token = f"{digest}-{self._seen[digest]}"
        self._seen[digest] += 1
        self._tokens[id(definition)] = (token, definition)
        definitions.add_alias(token, definition)


def content_hash(value: object) -> str:
    """Return a hash of a value with all that it uses, which is the same in every process."""
    return _hash_and_definitions(value, _SetOrder())[0]


def _hash_and_definitions(value: object, order: _SetOrder) -> tuple[str, _Numbers]:
    """Return the hash of a value with all that it uses, and the definitions among that."""
    reached: _Numbers = {}
    data, _ = pickled(value, partial(_CanonicalPickler, partial(_number, reached), {}, order))
    return blake2b(data, digest_size=16).hexdigest(), reached


def _number(numbers: _Numbers, value: object) -> str:
    """Number objects in the order of their first occurrence."""
    return numbers.setdefault(id(value), (str(len(numbers)), value))[0]


class _CanonicalPickler(CallPickler):
    """A pickler that sorts sets, interns constants and takes its tokens from its caller.

    `persistent_id` is the only hook that sees built-in types. Each id here is a substitute that
    loads as the value itself, so the worker's `persistent_load` is the identity function.
    """

    def __init__(
        self,
        token_of: Callable[[Any], str],
        cell_numbers: _Numbers,
        order: _SetOrder,
        *arguments: Any,
    ) -> None:
        super().__init__(*arguments)
        self._token_of = token_of
        self._cell_numbers = cell_numbers
        self._interned: dict[type, dict[object, object]] = {str: {}, bytes: {}, tuple: {}}
        self._substitutes: dict[int, tuple[object, object]] = {}
        """The substitute of each tuple and set by its id, together with the original."""
        self._order = order

    def persistent_id(self, value: Any) -> object:
        kind = type(value)
        if kind is str or kind is bytes:
            return self._interned[kind].setdefault(value, value)
        if kind is tuple or kind is set or kind is frozenset:
            if id(value) not in self._substitutes:
                self._substitutes[id(value)] = (self._substitute(value), value)
            return self._substitutes[id(value)][0]
        return None

    def _substitute(self, value: Any) -> object:
        is_large_set = type(value) is not tuple and len(value) >= COLUMNAR_MEMBERS_MIN
        if is_large_set and (columns := self._order.columns(value)):
            return Reduced((type(value), (Reduced((zip, columns)),)))
        if type(value) is set:  # It is filled after its creation, since a member may refer to it.
            return Reduced((set, (), self._order.members(value), None, None, set.update))
        if type(value) is frozenset:  # In a cycle, a list of members would be used half filled.
            return Reduced((frozenset, (tuple(self._order.members(value)),)))
        if _SCALAR_IDS.issuperset(map(id, map(type, value))):
            # Unlike `==`, version 2 of `marshal` tells 1 from 1.0. It ignores identity too.
            return self._interned[tuple].setdefault(marshal.dumps(value, 2), value)
        return None

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind is CodeType:
            name = _KERNEL_FOLDER.sub("ipykernel/", value.co_filename, count=1)
            return self.dispatch_table[kind](value.replace(co_filename=name))
        if kind is TypeVar and id(value) not in self._imported:
            build, arguments = self.dispatch_table[kind](value)
            if build is not getattr:  # The last argument is cloudpickle's random token.
                return build, (*arguments[:-1], self._token_of(value))
        if _is_reduced_as_set(kind) and kind not in self.dispatch_table:
            build, _, state = value.__reduce__()
            return build, (self._order.members(value),), state
        return super().reducer_override(value)

    def _cell_token(self, cell: CellType, _function: Any, /) -> str:
        return _number(self._cell_numbers, cell)

    def _code(self, code: CodeType) -> bytes | CodeType:
        return code

    def _attributes(self, cls: type) -> tuple[dict[str, Any], dict[str, Any]]:
        methods, data = super()._attributes(cls)
        if _has_varying_docstring(cls):
            methods["__doc__"] = f"{cls.__name__}(...)"
        return methods, data

    def _reduce_array(self, array: Any) -> Any:
        """Send a read-only copy of a shared array, since a job's writes would not come back."""
        self._is_storing = True
        return super()._reduce_array(array)


def _is_reduced_as_set(kind: Any) -> bool:
    """Return whether a class is pickled as a set, and does not give its members an order."""
    methods = ("__reduce__", "__reduce_ex__", "__iter__")
    return issubclass(kind, (set, frozenset)) and any(
        all(getattr(kind, name) is getattr(base, name) for name in methods)
        for base in (set, frozenset)
    )


def _has_varying_docstring(cls: type) -> bool:
    """Return whether `dataclasses` has written a docstring that shows an address or a set."""
    text = str(cls.__doc__)
    if not dataclasses.is_dataclass(cls) or not re.search(r" at 0x|\{", text):
        return False
    with suppress(TypeError, ValueError):  # The class has no signature.
        return text == cls.__name__ + str(signature_of(cls)).replace(" -> None", "")
    return False


class _SetOrder:
    """Orders the members of sets by their content, whatever their types."""

    def __init__(self) -> None:
        self._keys: dict[tuple[int, int], tuple[_SortKey, object]] = {}
        self._visitors: dict[int, _SortKeyVisitor] = {}
        self._columns: dict[int, tuple[tuple[Reduced, ...], object]] = {}

    def members(self, members: Collection[Any]) -> list[Any]:
        """Return the members of a set in an order that is the same in every process."""
        listed = list(members)
        return _sorted_plainly(listed) or sorted(listed, key=partial(self.key, _COMPARED_LEVELS))

    def columns(self, members: Collection[Any]) -> tuple[Reduced, ...]:
        """Return the columns of a set of uniform tuples of scalars, or nothing for another set."""
        if id(members) not in self._columns:
            rows = _sorted_plainly(list(members)) if type(next(iter(members))) is tuple else []
            width = len(rows[0]) if rows else 0
            columns = (_packed([row[index] for row in rows]) for index in range(width))
            self._columns[id(members)] = (tuple(columns), members)
        return self._columns[id(members)][0]

    def key(self, levels: int, member: object) -> _SortKey:
        """Return a member's sort key, which covers `levels` levels of the sets inside it."""
        if (id(member), levels) not in self._keys:
            if levels not in self._visitors:
                self._visitors[levels] = _SortKeyVisitor(self, levels)
            self._keys[id(member), levels] = (self._visitors[levels].key_of(member), member)
        return self._keys[id(member), levels][0]


def _packed(column: list[Any]) -> Reduced:
    """Pickle scalars of one type at once, which saves a call of `persistent_id` for each."""
    if type(column[0]) in (str, bytes, complex):  # `pickle` memoizes these by their identity.
        interned: dict[bytes, object] = {}
        column = [interned.setdefault(marshal.dumps(each, 2), each) for each in column]
    return Reduced((pickle.loads, (pickle.dumps(column, pickle.HIGHEST_PROTOCOL),)))


def _sorted_plainly(values: list[Any]) -> list[Any]:
    """Sort values by `_plain_keys`, or return an empty list if they have none."""
    keys = _plain_keys(values, _COMPARED_PARTS - 1) or []
    return [values[index] for index in sorted(range(len(keys)), key=keys.__getitem__)]


def _plain_keys(values: Sequence[Any], width_max: int) -> Sequence[Any] | None:
    """Return cheap keys that sort as those of `_SortKeyVisitor` do, or None if there are none.

    They exist for scalars of one type, and for tuples with up to `width_max` columns of those.
    """
    if len(set(map(id, map(type, values)))) != 1:
        return None
    kind = type(values[0])
    if id(kind) in _SCALAR_IDS:
        return values if kind in (str, bytes, int) else list(map(repr, values))
    if kind is not tuple or not 0 < len(values[0]) <= width_max or len(set(map(len, values))) > 1:
        return None
    columns = []
    for index in range(len(values[0])):
        if (keys := _plain_keys([row[index] for row in values], 0)) is None:
            return None
        columns.append(keys)
    return list(zip(*columns, strict=True))


class _SortKeyVisitor(cloudpickle.Pickler):  # type: ignore[misc]
    """Visits the first objects of a pickle, and collects a sort key from them."""

    def __init__(self, order: _SetOrder, levels: int) -> None:
        self._file = io.BytesIO()
        super().__init__(self._file)
        self._order = order
        self._levels = levels
        self.key: _SortKey = []

    def key_of(self, member: object) -> _SortKey:
        """Return a member's sort key, which does not depend on the members visited before."""
        self.key = []
        self._file.seek(0)
        self.clear_memo()
        self.globals_ref.clear()
        with suppress(Exception):  # The real pickle reports a member that cannot be pickled.
            self.dump(member)
        return self.key

    def persistent_id(self, value: Any) -> bool | None:
        """Add an object to the key, and return None if its parts are to be visited too."""
        if len(self.key) >= _COMPARED_PARTS:
            raise pickle.PicklingError("the sort key is complete")
        kind = type(value)
        if kind in (str, bytes, int):
            self.key.append((kind.__name__, value))
        elif kind in _SCALARS:
            self.key.append(("scalar", repr(value)))
        elif kind is pickle.PickleBuffer:
            self.key.append(("buffer", bytes(value.raw()[:_COMPARED_PARTS])))
        elif issubclass(kind, (set, frozenset)):
            inner = map(partial(self._order.key, self._levels - 1), value if self._levels else ())
            self.key.append(("set", sorted(inner)))
        elif issubclass(kind, type) or (kind is FunctionType and "<" not in value.__qualname__):
            self.key.append(("definition", f"{value.__module__}:{value.__qualname__}"))
        else:
            self.key.append(("object", kind.__name__))
            return None
        return True
