"""Small states of a service, which travel in rows of its Raft record instead of as blobs.

The register still names each state by its CID, and a row is found by the hash of its content. A
release that ignores these rows therefore only misses a blob, which it fetches before it leads. It
cannot mistake an old state for the latest, and the stale rows that it leaves behind are harmless.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from meshd.base.waits import Backoff, Pace
from meshd.core import Effect, WriteBlob
from meshd.routing.route_rates import bytes_within
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.services.guarded.outcomes import Rows
from meshd.scheduler.services.guarded.record import ANSWERS_KEPT, ServiceState
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.types import MINUTE, SECOND, Cid, Instant

STATE_KEYS = tuple(f"{REGISTER_KEY}/state/{slot}" for slot in range(ANSWERS_KEPT + 2))
"""The keys of the rows for the latest state, the one before it, and those that are answers."""

SNAPSHOT_NS = SECOND
"""Time in which a route must be able to carry all of those rows.

A new leader sends them all to a follower that is behind, and may serve no request until then.
"""

WRITE_BEHIND_NS = 2 * SECOND
"""Time without a new state after which a follower stores the states in its rows as blobs too."""

WRITE_BACKOFF = Backoff(5 * SECOND, MINUTE)
"""Interval at which the write of such blobs is retried, as is needed while the store is full."""

_cid_of = lru_cache(256)(cid_of)


@dataclass(slots=True)
class WriteBehind:
    """Decides when a guardian copies states from its rows to its blob store."""

    due_at: Instant | None = None
    attempts: int = 0
    """Number of times that the states which still lack a blob have been written."""
    _states: tuple[Cid, ...] = ()

    @property
    def begun(self) -> tuple[Cid, ...]:
        """The blobs that are being written, and so must be held."""
        return self._states if self.attempts else ()

    def update(
        self, states: Mapping[Cid, bytes], pace: Pace, now: Instant, *, is_urgent: bool
    ) -> list[Effect]:
        """Return the writes that are due, given all the states that lack a blob at present."""
        if not states or states.keys() - self._states:
            self.due_at = now + pace.stretch(WRITE_BEHIND_NS) if states else None
            self.attempts = 0
        self._states = tuple(states)
        if self.due_at is None or (now < self.due_at and (self.attempts or not is_urgent)):
            return []
        self.due_at = now + pace.stretch(WRITE_BACKOFF.delay_ns(self.attempts))
        self.attempts += 1
        return [WriteBlob(cid, 0, data, len(data)) for cid, data in states.items()]


def row_bytes_max(rate_bps: float) -> int:
    """Return the size of the largest state that travels in a row over a route with this rate."""
    return bytes_within(SNAPSHOT_NS // len(STATE_KEYS), rate_bps, 0, PUSHED_BYTES_MAX)


def states_in(rows: Rows) -> dict[Cid, bytes]:
    """Return the states that some rows of a record carry, by CID."""
    return {_cid_of(rows[key]): rows[key] for key in STATE_KEYS if key in rows}


def state_row(held: Rows, state: ServiceState, data: bytes) -> dict[str, bytes]:
    """Return the row for the data of a new state. It replaces no state that is still needed."""
    if state.blob in states_in(held):
        return {}
    needed = {state.prior.state, *state.answer_states()}
    free = (key for key in STATE_KEYS if key not in held or _cid_of(held[key]) not in needed)
    return {next(free): data}
