"""The terms of one row's latest lease, and its setbacks, as the coordinator keeps them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from meshd.scheduler.jobs.coordinator.input_backlog import QUIET_NS, LinkWait
from meshd.scheduler.jobs.coordinator.lease_deadline import LEASE_NS
from meshd.scheduler.jobs.coordinator.setback_table import SetbackHistory
from meshd.scheduler.placement.forecast import Booking
from protocols.job import Offer
from protocols.types import Duration, Instant, NodeId

NO_SETBACKS = SetbackHistory()
"""The history of a row that has had no setback."""


@dataclass(slots=True)
class ShardWatch:
    """The terms of a row's latest lease, and the history of its setbacks.

    This state is not persisted. After a restart the shard is adopted or placed again.
    """

    lease_ns: Duration = LEASE_NS
    """Lease duration: how long the node that holds the shard may go without renewing."""
    renewed_at: Instant = 0
    """Time at which the lease was granted or last renewed."""
    presence_at: Instant = 0
    """Issue time of the holder's presence when the lease was granted or last renewed."""
    quiet_presence: Instant | None = None
    """Issue time of the holder's presence to which a quiet lease is tied, or None for any other."""
    resting_presence: Instant | None = None
    """Issue time of the holder's presence if the latest renewal lets the lease rest, or None."""
    overdue_count: int = 0
    """Number of times since then that a pass was taken to have held up the renewal."""
    unanswered: Offer | None = None
    """An offer that was sent across a gap, kept for retransmission until it is answered."""
    setbacks: SetbackHistory = NO_SETBACKS
    made_bytes: int = 0
    """Size of the output and the other files of the row's finished run, or 0 if it is unknown."""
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
    claimed_epoch: int | None = None
    """Epoch under which the holder claimed the shard, or None if the lease began with an offer."""
    link_wait: LinkWait | None = None
    """The shard's latest wait for a link from this node, or None if it has no inputs to send."""

    def on_offered(
        self, work_ns: Duration, lease_ns: Duration, booking: Booking | None, *, awaits_input: bool
    ) -> None:
        """Record the terms of a new offer."""
        self.work_ns = work_ns
        self.lease_ns = lease_ns
        self.booking = booking
        self.claimed_epoch = None
        self.quiet_presence = None
        self.awaiting_input = awaits_input

    def on_rebooked(self, booking: Booking) -> None:
        self.booking = booking

    def make_quiet(self, presence_at: Instant) -> None:
        self.quiet_presence = presence_at

    def make_resting(self, presence_at: Instant | None) -> None:
        self.resting_presence = presence_at

    @property
    def is_renewed_rarely(self) -> bool:
        """Whether the holder's next renewal could come too late for a new leader to adopt it."""
        return self.quiet_presence is not None or self.resting_presence is not None

    def on_adopted(self, claimed_epoch: int, lease_ns: Duration, *, awaits_input: bool) -> None:
        """Record that a run of an earlier leader goes on, with inputs that are unknown here."""
        self.claimed_epoch = claimed_epoch
        self.quiet_presence = None
        self.lease_ns = lease_ns
        self.awaiting_input = awaits_input
        self.inputs = None

    def on_renewed(self, presence_at: Instant, now: Instant) -> None:
        self.renewed_at = now
        self.presence_at = presence_at
        self.resting_presence = None
        self.overdue_count = 0
        self.unanswered = None

    def on_offer_sent(self, offer: Offer) -> None:
        self.unanswered = offer

    def on_overdue(self) -> None:
        self.overdue_count += 1

    def on_auctioned(self, begins_at: Instant) -> None:
        self.batched_at = 0
        self.begins_at = max(self.begins_at, begins_at)

    def wait_for_link(self, now: Instant) -> LinkWait:
        """Return the shard's wait for a link, which is a new one unless the last has just ended."""
        if self.link_wait is None or now > self.link_wait.until + QUIET_NS:
            self.link_wait = LinkWait(now, now)
        return self.link_wait

    def on_batched(self, now: Instant) -> None:
        self.batched_at = now

    def expect_inputs(self, at: Instant) -> None:
        self.begins_at = at

    def on_fed(self) -> None:
        """Record that a pipeline shard's holder has been told to start."""
        self.awaiting_input = False

    def on_inputs(self, digest: bytes | None) -> None:
        self.inputs = digest

    def on_made(self, size_bytes: int) -> None:
        self.made_bytes = size_bytes
        if self.setbacks.full:
            self.setbacks = self.setbacks.with_room()

    def avoid(self, nodes: Iterable[NodeId], now: Instant) -> None:
        """Try other nodes for the shard before these."""
        self.setbacks = self.setbacks.avoiding(nodes, now)

    @property
    def declined(self) -> Mapping[NodeId, Instant]:
        """The nodes that the shard avoids, each with the earliest time to try it again."""
        return self.setbacks.avoided
