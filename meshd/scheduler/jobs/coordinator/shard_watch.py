"""The timers and the placement history that the coordinator keeps for one row of a job."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from meshd.scheduler.jobs.coordinator.lease_deadline import LEASE_NS
from meshd.scheduler.placement.forecast import Booking
from protocols.job import DISPLACED
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

_FULL_CODES = (": queue-full", f": {DISPLACED}")
"""The endings of the reasons that say that a node had no room for a shard."""


class FormerLease(NamedTuple):
    """A lease that has expired without a `Release`, so that its run may have gone on."""

    epoch: int
    inputs: bytes | None
    """Digest of the inputs of that run, or None if they are unknown or fixed."""


@dataclass(slots=True)
class ShardWatch:
    """The coordinator's timers and placement history for one shard row.

    This state is not persisted. After a restart the shard is adopted or placed again.
    """

    until: Instant = 0
    """Time at which the offer or lease expires, or is reviewed if its expiry is far off."""
    expires_at: Instant = 0
    """Time at which the offer or lease expires. It is renewed until the result is delivered."""
    lease_ns: Duration = LEASE_NS
    """Lease duration: how long the node that holds the shard may go without renewing."""
    presence_at: Instant = 0
    """Issue time of the holder's presence when the lease was granted or last renewed."""
    overdue_count: int = 0
    """Number of times since then that a pass was taken to have held up the renewal."""
    former: dict[NodeId, FormerLease] = field(default_factory=dict)
    """The holders that lost the shard behind a gap, and may still return with their work."""
    declined: dict[NodeId, Instant] = field(default_factory=dict)
    """Nodes that declined or failed the shard, each with the earliest time to retry it."""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """Human-readable reason why each node declined, returned or failed the shard."""
    input_failures: int = 0
    """Number of attempts that failed because another shard's output could not be fetched."""
    passing_failures: int = 0
    """Number of attempts that failed because the files of earlier stages did not arrive."""
    full: tuple[NodeId, str] | None = None
    """The node that last had no room for the shard or for its result, with its error code."""
    full_count: int = 0
    """Number of times in a row that a node had no room, which sets the delay of the next try."""
    announces_at: Instant = 0
    """Time before which the result is not announced again to a sink that had no room."""
    damaged: Cid | None = None
    """The latest damaged blob that an attempt has met, or None."""
    damages: int = 0
    """Number of attempts that have met a damaged blob."""
    made_bytes: int = 0
    """Size of the output and the other files of the row's finished run, or 0 if it is unknown."""
    awaits_claim: bool = False
    """Whether a node may still hold the shard from before a takeover or restart, and claim it."""
    awaiting_input: bool = False
    """Whether the shard is part of a pipeline and its holder is waiting for `InputsReady`."""
    inputs: bytes | None = None
    """Digest of the inputs of the shard's latest run, or None if they are unknown or fixed."""
    begins_at: Instant = 0
    """Time at which a pipeline shard is expected to receive its inputs and start."""
    work_ns: Duration = 0
    """Expected run time of the shard."""
    booking: Booking | None = None
    """The times that placement predicted for the latest offer, or None for a batch."""
    batched_at: Instant = 0
    """Time of the shard's latest offer if that was part of a batch, otherwise 0."""
    deliveries: int = 0
    """Number of times that the shard's result has been announced to the sink."""
    announced_at: Instant = 0
    """Time at which the result was last announced to the sink; 0 if an announcement is needed."""
    announced_by: Instant = 0
    """Arrival time of the last result announcement, as predicted when it was sent."""

    def on_offered(
        self, work_ns: Duration, lease_ns: Duration, booking: Booking | None, *, awaits_input: bool
    ) -> None:
        """Record the terms of a new offer."""
        self.work_ns = work_ns
        self.lease_ns = lease_ns
        self.booking = booking
        self.awaiting_input = awaits_input
        self.awaits_claim = False

    def on_adopted(self, lease_ns: Duration, *, awaits_input: bool) -> None:
        """Record that a run of an earlier leader goes on, with inputs that are unknown here."""
        self.lease_ns = lease_ns
        self.awaiting_input = awaits_input
        self.inputs = None

    def on_renewed(self, presence_at: Instant) -> None:
        self.presence_at = presence_at
        self.overdue_count = 0

    def on_overdue(self) -> None:
        self.overdue_count += 1

    def on_lost_behind_gap(self, holder: NodeId, epoch: int) -> None:
        """Remember a holder that is not told to stop. It may not know of its latest epoch."""
        known = self.former.get(holder)
        if known is None or known.inputs != self.inputs:
            self.former[holder] = FormerLease(epoch, self.inputs)

    def on_released(self, holder: NodeId) -> None:
        self.former.pop(holder, None)

    def on_claimed(self) -> None:
        self.awaits_claim = False

    def on_auctioned(self, begins_at: Instant) -> None:
        self.batched_at = 0
        self.begins_at = max(self.begins_at, begins_at)

    def on_batched(self, now: Instant) -> None:
        self.batched_at = now

    def expect_inputs(self, at: Instant) -> None:
        self.begins_at = at

    def on_fed(self) -> None:
        """Record that a pipeline shard's holder has been told to start."""
        self.awaiting_input = False

    def on_inputs(self, digest: bytes | None) -> None:
        self.inputs = digest

    def on_input_failure(self, failures_max: int) -> bool:
        """Count a failed fetch of inputs, and return True for every `failures_max`-th."""
        self.input_failures = (self.input_failures + 1) % failures_max
        return self.input_failures == 0

    def on_passing_failure(self) -> None:
        self.passing_failures += 1

    def on_made(self, size_bytes: int) -> None:
        self.made_bytes = size_bytes
        self.full = None
        self.full_count = 0

    def on_full(self, node: NodeId, code: str) -> None:
        self.full = (node, code)
        self.full_count += 1

    def on_undelivered(self, sink: NodeId, code: str, retry_at: Instant) -> None:
        self.on_full(sink, code)
        self.announced_at = 0
        self.announces_at = retry_at

    def forget_announcements(self) -> None:
        self.announced_at = 0
        self.announces_at = 0
        self.full = None

    def on_damage(self, cid: Cid) -> None:
        self.damaged = cid
        self.damages += 1

    def on_announcement_lost(self) -> None:
        """Let the holder's next renewal repeat an announcement, without counting the lost one."""
        self.announced_at = 0
        self.deliveries = max(0, self.deliveries - 1)

    def avoid(self, nodes: Iterable[NodeId], now: Instant) -> None:
        """Try other nodes for the shard before these."""
        self.declined |= dict.fromkeys(nodes, now)

    def exclude(self, node: NodeId, until: Instant, outcome: str, code: str) -> None:
        """Avoid placing the shard on `node` before `until`, and record the reason for display."""
        self.declined[node] = until
        self.reasons[node] = f"{outcome}: {code}"

    @property
    def full_nodes(self) -> list[NodeId]:
        """The nodes that are avoided because their queues were full."""
        reasons = self.reasons
        return [node for node in self.declined if reasons.get(node, "").endswith(_FULL_CODES)]

    def readmit(self, now: Instant) -> None:
        """Make the nodes whose exclusion has expired eligible for the shard again."""
        self.declined = {node: until for node, until in self.declined.items() if until > now}

    def is_announced(self, trip_ns: Duration, patience_ns: Duration, now: Instant) -> bool:
        """Return whether a result announcement was sent to the sink and has not timed out yet.

        An announcement sent during a planned gap in connectivity arrives when the gap ends. If the
        gap ends early, the timeout shrinks too: the sink's reply may have been dropped, because the
        sink did not see a route that would arrive in time either.

        Args:
            trip_ns: The one-way delay to the sink, as predicted now.
            patience_ns: Time that the sink is given to reply, on top of the round trip.
        """
        if now < self.announces_at:
            return True
        if now + trip_ns + SECOND > self.announced_by:
            trip_ns = self.announced_by - self.announced_at
        return self.announced_at > 0 and now < self.announced_at + 2 * trip_ns + patience_ns
