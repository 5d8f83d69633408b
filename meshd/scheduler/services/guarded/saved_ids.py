"""A snapshot of a service's deduplication table, which travels beside a saved state.

As in Raft's snapshots of client sessions, a service that starts from a state must also know which
requests that state includes.
"""

from typing import Annotated

import msgspec
from msgspec import Meta, msgpack
from msgspec.structs import replace

from meshd.scheduler.services.guarded.outcomes import (
    PART_IDS,
    REQUEST_IDS_MAX,
    SEALED_IDS_MIN,
    WITH_ID,
    WITHOUT_ID,
    RequestOutcome,
    Rows,
)
from meshd.scheduler.services.guarded.record import ServiceState
from protocols.bounds import Cid_
from protocols.errors import UNREADABLE, InputError
from protocols.types import Cid

SAVED_IDS_MAX = SEALED_IDS_MIN + 2 * PART_IDS + REQUEST_IDS_MAX
"""Maximum number of outcomes in a snapshot, which is at least what both windows hold."""

SAVED_BYTES_MAX = 16 << 20
"""Maximum size of an encoded snapshot, which has room for the longest answers."""


class SavedIds(msgspec.Struct, frozen=True, array_like=True, tag="meshd-request-ids"):
    """The outcomes of the requests that one state of a service includes."""

    state: Cid_
    """The state with which they were saved."""
    outcomes: Annotated[tuple[RequestOutcome, ...], Meta(max_length=SAVED_IDS_MAX)]
    """The outcomes of each window, oldest first."""

    def inherited(self) -> list[RequestOutcome]:
        """Return the outcomes as a new service has them: before its first turn, without states."""
        return [replace(each, turn=0, state=None) for each in self.outcomes]


def encode_ids(newest: ServiceState, rows: Rows, turn: int, state: Cid) -> bytes:
    """Return the snapshot of a record as of one of its turns, or b"" if it has no outcomes."""
    outcomes = (
        *(newest.outcomes or ()),
        *WITH_ID.outcomes(rows, newest.with_id.count),
        *WITHOUT_ID.outcomes(rows, newest.without_id.count),
    )
    included = tuple(each for each in outcomes if each.turn <= turn)
    return msgpack.encode(SavedIds(state, included)) if included else b""


def parse_ids(data: bytes) -> SavedIds:
    """Decode a snapshot, or raise "bad-service"."""
    try:
        if len(data) > SAVED_BYTES_MAX:
            raise ValueError(f"they have over {SAVED_BYTES_MAX:,} bytes")
        return msgpack.decode(data, type=SavedIds)
    except UNREADABLE as error:
        message = f"the request ids beside the state cannot be read: {error}"
        raise InputError("bad-service", f"{message}; save the state again") from None
