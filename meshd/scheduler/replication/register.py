"""The register, which consists of the rows of a replicated record that a leader may replace.

Its main row changes with every value. What changes seldom, such as a sealed part of a table, has a
further row, which is sent only when it is replaced. Rows that are proposed together are stored and
committed together.

Rows may name blobs. A follower defers an append until it has fetched them all, which Raft cannot
tell from a slow network. Whoever holds a value therefore holds its rows and its blobs: a commit
proves that a quorum has them, and a new leader has nothing to fetch.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from protocols.guard import AppendRows, Row
from protocols.types import Cid, NodeId

REGISTER_KEY = "register"
"""Key of the register's main row, and prefix of the keys of its further rows."""


def is_replaceable(key: str) -> bool:
    """Return whether a row belongs to the register. All other rows are write-once."""
    return key.startswith(REGISTER_KEY)


class DeferredAppend(NamedTuple):
    """A complete and valid state that a follower will store once it has the blobs of its rows."""

    blobs: tuple[Cid, ...]
    """All blobs that the rows name. The owner must keep them, and fetch those that it lacks."""
    source: NodeId
    append: AppendRows
    """One message with the rows of all the state's parts."""


@dataclass(slots=True)
class Register:
    """One member's in-memory knowledge of the register, whose newest value is among its rows."""

    stored_blobs: Container[Cid]
    """A live view of the blobs that this node has on disk."""
    committed: bytes | None = None
    """The newest main row that this member knows to be committed, or None. It may be stale."""
    deferred: DeferredAppend | None = None
    is_starved: bool = False
    """Whether this follower has failed to fetch a blob from its leader, and stored no state since.

    It then neither answers that leader nor counts it as heard. If the fault is its own, such as a
    full disk, it is replaced. If the leader has lost the blob, the followers elect another.
    """

    @property
    def awaited(self) -> list[Cid]:
        """The blobs that the deferred state still lacks."""
        blobs = self.deferred.blobs if self.deferred else ()
        return [blob for blob in blobs if blob not in self.stored_blobs]

    def defer(
        self, source: NodeId, append: AppendRows, rows: dict[str, bytes], blobs: Iterable[Cid]
    ) -> bool:
        """Return whether a state has to wait for its blobs, and keep it if no other state waits.

        A newer state does not displace a waiting one, or a slow follower would never store any.
        """
        named = tuple(blobs)
        if all(blob in self.stored_blobs for blob in named):
            self.stop_waiting()
            return False
        if self.deferred is None:
            whole = replace(append, part=0, parts=1, rows=tuple(map(Row, rows, rows.values())))
            self.deferred = DeferredAppend(named, source, whole)
        return True

    def end_fetch(self, blob: Cid) -> DeferredAppend | None:
        """Return the deferred append if it waited only for this blob. The caller delivers it again.

        If the fetch has failed, the append is dropped. The leader's retransmission retries it.
        """
        deferred = self.deferred
        if deferred is None or blob not in deferred.blobs:
            return None
        if blob in self.stored_blobs and self.awaited:
            return None
        self.deferred = None
        self.is_starved = blob not in self.stored_blobs
        return None if self.is_starved else deferred

    def stop_waiting(self) -> None:
        """Drop the deferred append, and forget any failed fetch."""
        self.deferred = None
        self.is_starved = False
