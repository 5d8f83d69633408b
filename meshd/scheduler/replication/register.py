"""The register, which is the one row of a replicated record that a leader may replace.

Its value is a MessagePack array whose first item is the CID of a blob, or nil. The other items are
opaque here. A follower defers an append until it has fetched that blob, which Raft cannot tell
from a slow network. Whoever holds a value therefore holds its blob: a commit proves that a quorum
has both, and a new leader has nothing to fetch.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from protocols.bounds import Cid_
from protocols.errors import UNREADABLE
from protocols.guard import AppendRows, Row
from protocols.types import Cid, NodeId

REGISTER_KEY = "register"
"""Key of the row that can be replaced. All other rows are write-once."""


class _Head(msgspec.Struct, frozen=True, array_like=True):
    blob: Cid_ | None


_heads = msgspec.msgpack.Decoder(_Head)


def blob_of(value: bytes | None) -> Cid | None:
    """Return the blob that a value of the register names, or None if there is no value or blob."""
    return None if value is None else _heads.decode(value).blob


def register_faults(rows: dict[str, bytes]) -> dict[str, str]:
    """Return why the register among some received rows is unreadable, by its key, if it is."""
    try:
        blob_of(rows.get(REGISTER_KEY))
    except UNREADABLE as error:
        return {REGISTER_KEY: str(error)}
    return {}


class DeferredAppend(NamedTuple):
    """A complete and valid state that a follower will store once it has the register's blob."""

    blob: Cid
    source: NodeId
    append: AppendRows
    """One message with the rows of all the state's parts."""


@dataclass(slots=True)
class Register:
    """One member's in-memory knowledge of the register, whose newest value is among its rows."""

    stored_blobs: Container[Cid] = ()
    """A live view of the blobs that this node has on disk."""
    committed: bytes | None = None
    """The newest value that this member knows to be committed, or None. It may be stale."""
    deferred: DeferredAppend | None = None
    is_starved: bool = False
    """Whether this follower has failed to fetch a blob from its leader, and got none since.

    It then neither answers that leader nor counts it as heard. If the fault is its own, such as a
    full disk, it is replaced. If the leader has lost the blob, the followers elect another.
    """

    def defer(self, source: NodeId, append: AppendRows, rows: dict[str, bytes]) -> bool:
        """Return whether a state has to wait for its blob, and keep it if no other state waits.

        A newer state does not displace a waiting one, or a slow follower would never store any.
        """
        blob = blob_of(rows.get(REGISTER_KEY))
        if blob is None or blob in self.stored_blobs:
            self.stop_waiting()
            return False
        if self.deferred is None:
            whole = replace(append, part=0, parts=1, rows=tuple(map(Row, rows, rows.values())))
            self.deferred = DeferredAppend(blob, source, whole)
        return True

    def end_fetch(self, blob: Cid) -> DeferredAppend | None:
        """Return the append that waited for a blob, which the caller must deliver again, or None.

        If the fetch has failed, the append is dropped. The leader's retransmission retries it.
        """
        deferred = self.deferred
        if deferred is None or deferred.blob != blob:
            return None
        self.deferred = None
        self.is_starved = blob not in self.stored_blobs
        return None if self.is_starved else deferred

    def stop_waiting(self) -> None:
        """Drop the deferred append, and forget any failed fetch."""
        self.deferred = None
        self.is_starved = False
