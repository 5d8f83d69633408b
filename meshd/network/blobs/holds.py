"""Named holds on blobs: the roots of garbage collection, like the refs of git."""

from collections.abc import Callable, Collection, Container, Iterable, Mapping
from itertools import count
from typing import Any, TypeAlias

from meshd.core import OwnerKind
from protocols.types import Cid, NodeId

OwnerKey: TypeAlias = Any
"""The key of an owner within its kind: a name, or a tuple that begins with a name."""

STORED_KINDS = frozenset((OwnerKind.FILE, OwnerKind.RESULT, OwnerKind.STAGED))
"""The kinds of owners that exist only once their blobs are stored, so an absent blob is lost."""

WORK_KINDS = frozenset(
    (
        OwnerKind.JOB,
        OwnerKind.SERVICE,
        OwnerKind.GUARDED_SERVICE,
        OwnerKind.STANDING_JOB,
        OwnerKind.RESIDENT,
        OwnerKind.MODEL,
        OwnerKind.EXECUTOR,
    )
)
"""The kinds of owners for which clients upload blobs."""


class Holds:
    """The blobs that each owner needs, and the owners of each blob.

    A hold exists whether its blob is stored, being fetched or lost, and only its owner ends it.
    An owner calls `declare` where it changes its own state. A signal would not do, because a later
    declaration could overtake it. `Blobs` releases only at the end of the node's event. Owners can
    therefore hand a blob over in any order, and a restart releases nothing until all are restored.

    Args:
        stored: A live view of the blobs that are completely stored.

    Attributes:
        owners: The keys of each held blob's owners by kind. Callers must not modify it.
        changed: The blobs that have got their first owner or lost their last in this event, and
            those of `unused` that work has taken.
        unused: The uploads that are kept only until work holds them.
        lost: The held blobs that were stored once, and have been damaged or have vanished.
        sources: For a kind, the function that returns the nodes with copies of an owner's blobs.
        states: The name of the service of each held blob that is one of its states.
        shared: The held blobs that several shards of a job read.
        serials: Unused numbers for the keys of owners that have no name.
    """

    def __init__(self, stored: Container[Cid] = ()) -> None:
        self._stored = stored
        self._cids: dict[OwnerKind, dict[OwnerKey, tuple[Cid, ...]]] = {}
        self.owners: dict[Cid, dict[OwnerKind, dict[OwnerKey, None]]] = {}
        self.changed: dict[Cid, None] = {}
        self.unused: set[Cid] = set()
        self.lost: set[Cid] = set()
        self.sources: dict[OwnerKind, Callable[[OwnerKey], Iterable[NodeId | None]]] = {}
        self.states: dict[Cid, str] = {}
        self.shared: set[Cid] = set()
        self.serials = count()

    def __contains__(self, cid: object) -> bool:
        return cid in self.owners

    def absent(self, cids: Iterable[Cid]) -> list[Cid]:
        """Return those of the blobs that are not completely stored."""
        return [cid for cid in cids if cid not in self._stored]

    def of_kind(self, kind: OwnerKind) -> Mapping[OwnerKey, tuple[Cid, ...]]:
        """Return the blobs of each owner of one kind, by its key."""
        return self._cids.get(kind, {})

    def keys(self, kind: OwnerKind, cid: Cid) -> Collection[OwnerKey]:
        """Return the keys of a blob's owners of one kind, oldest first, as a copy."""
        return tuple(self.owners[cid].get(kind, ())) if cid in self.owners else ()

    def sources_of(self, cid: Cid) -> list[NodeId | None]:
        """Return the nodes from which a blob's owners expect that it can be repaired."""
        sources = self.sources.items()
        return [node for kind, of in sources for key in self.keys(kind, cid) for node in of(key)]

    def declare(self, kind: OwnerKind, key: OwnerKey, cids: Iterable[Cid]) -> None:
        """Replace the set of blobs that an owner needs. Repeating a declaration changes nothing."""
        needed = dict.fromkeys(cids)
        table = self._cids.setdefault(kind, {})
        owners = self.owners
        for cid in table.pop(key, ()):
            if cid not in needed:
                del owners[cid][kind][key]
                if not owners[cid][kind]:
                    del owners[cid][kind]
                if not owners[cid]:
                    del owners[cid]
                    self.shared.discard(cid)
                    self.changed[cid] = None
        if needed:
            table[key] = tuple(needed)
        for cid in needed:
            if cid not in owners:
                owners[cid] = {}
                self.changed[cid] = None
            elif cid in self.unused and kind in WORK_KINDS:
                self.changed[cid] = None
            owners[cid].setdefault(kind, {})[key] = None
            if kind in STORED_KINDS and cid not in self._stored:
                self.lost.add(cid)

    def release(self, kind: OwnerKind, key: OwnerKey) -> None:
        """End all holds of an owner, if it has any."""
        self.declare(kind, key, ())

    def mark_states(self, service: str, cids: Iterable[Cid | None]) -> None:
        """Mark held blobs as states of a service, of which only a few stay cached once released."""
        self.states.update((cid, service) for cid in cids if cid and cid in self.owners)

    def mark_shared(self, cids: Iterable[Cid]) -> None:
        """Mark held blobs as read by several shards, until their last hold ends."""
        self.shared.update(self.owners.keys() & cids)

    def review(self, cid: Cid) -> None:
        """Have a blob released without a grace period, unless it is held when the event ends."""
        self.changed[cid] = None
