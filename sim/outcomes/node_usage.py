"""`NodeUsage`, the sizes of a simulated node's tables and stores, which show growth with age."""

from collections import Counter, deque
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache

import msgspec

from meshd.node.node import Node, NodeConfig
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.sky import Sky
from sim.engine.host import Host

_COLLECTIONS = (list, tuple, set, frozenset, deque, dict)
"""The types whose length counts as the entries of a table."""

_GIVEN = (ContactPlan, Sky, NodeConfig, Enum, type)
"""The types of what a node is given and may share with others, which are not its own tables."""


class NodeUsage(msgspec.Struct, frozen=True):
    """The sizes of all that one node keeps at an instant, on its disk and in its memory."""

    rows: dict[str, int]
    """Number of database rows of each kind, by the part of their keys before the first slash."""
    row_bytes: int
    """Total size of the keys and values of the database."""
    blobs: int
    """Number of blobs in the store, including those that are only cached."""
    store_bytes: int
    """Disk space that all blobs take."""
    pinned_bytes: int
    """Disk space that the blobs take which the store may not evict."""
    tables: dict[str, int]
    """Number of entries in memory by attribute path, such as `files._removals`; empty if down."""


def usage_of(host: Host) -> NodeUsage:
    """Measure a host. This changes nothing, and takes time in proportion to the node's state."""
    return NodeUsage(
        rows=dict(Counter(key.partition("/")[0] for key in host.rows)),
        row_bytes=sum(len(key) + len(value) for key, value in host.rows.items()),
        blobs=len(host.blobs.cids()),
        store_bytes=host.blobs.bytes_used,
        pinned_bytes=host.blobs.ledger.bytes_pinned,
        tables=tables_of(host.node) if host.node else {},
    )


def tables_of(node: Node) -> dict[str, int]:
    """Count the entries of every collection that can be reached from a node's attributes.

    The search is breadth-first, so a collection counts once, under its shortest path. The
    collections within the entries of a table are added up under one path, which has `[]` for the
    entry. No list of tables has to be kept, so a new one cannot be forgotten.
    """
    sizes: Counter[str] = Counter()
    seen = {id(node)}
    waiting = deque(_attributes(node))
    while waiting:
        path, value = waiting.popleft()
        kind: type = type(value)
        is_collection = isinstance(value, _COLLECTIONS) and not hasattr(value, "_fields")
        if not (is_collection or _is_own(kind)) or id(value) in seen:
            continue
        seen.add(id(value))
        if not is_collection:
            waiting.extend((f"{path}.{name}", each) for name, each in _attributes(value))
        elif isinstance(value, _COLLECTIONS) and value:
            sizes[path] += len(value)
            entry = f"{path}[]"
            entries = value.values() if isinstance(value, Mapping) else value
            waiting.extend((entry, each) for each in entries)
    return dict(sizes)


@cache
def _is_own(kind: type) -> bool:
    """Return whether objects of a type may hold tables of a node."""
    return kind.__module__.startswith(("meshd.", "protocols.")) and not issubclass(kind, _GIVEN)


def _attributes(value: object) -> Iterator[tuple[str, object]]:
    kind: type = type(value)
    for name in (*_declared(kind), *getattr(value, "__dict__", ())):
        yield name, getattr(value, name, None)


@cache
def _declared(kind: type) -> tuple[str, ...]:
    """Return the names of the slots of a class, or of the fields of a named tuple."""
    slots = (name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))
    return (*getattr(kind, "_fields", ()), *(name for name in slots if not name.startswith("__")))
