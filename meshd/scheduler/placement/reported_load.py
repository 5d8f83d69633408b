"""The load that one node has reported, in its beacon or in a more recent bid."""

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from protocols.bounds import BID_SLOTS_MAX
from protocols.job import Bid
from protocols.record import Beacon, Condition
from protocols.types import MILLISECOND, Duration, Instant


@dataclass(slots=True)
class NodeLoad:
    """A node's latest load beacon and the shards sent to the node that the beacon does
    not include.
    """

    beacon: Beacon
    issued_at: Instant
    sent: dict[Hashable, tuple[Instant, Duration]] = field(default_factory=dict)
    """The arrival time and estimated run time of each shard that was sent to the node from here.

    Only unfinished shards that arrived after the beacon was issued are listed.
    """

    def deduct(self, shard: Hashable, slots: int, ended_at: Instant) -> None:
        """Take a shard that has ended out of the beacon, if that counts it as running or waiting.

        The shards that take its output are placed before the next beacon can arrive, and would
        otherwise avoid the one node that has their input.
        """
        if shard in self.sent or self.issued_at >= ended_at - MILLISECOND:
            return
        beacon = self.beacon
        if beacon.running >= slots:
            beacon = replace(beacon, running=beacon.running - slots)
        elif beacon.queued:
            beacon = replace(beacon, queued=beacon.queued - 1)
        self.beacon = beacon if beacon.queued else replace(beacon, wait_ns=0, priorities=None)


class KnownCondition(NamedTuple):
    """The condition of one node as a coordinator knows it, with its age."""

    is_own: bool = False
    """Whether the node is the coordinator itself."""
    condition: Condition | None = None
    """The node's condition, or None if no announcement of it has arrived."""
    age_ns: Duration | None = None
    """Time since the node measured its condition, or None if that is unknown."""


def with_bid(beacon: Beacon, bid: Bid) -> Beacon:
    """Return a copy of a node's beacon, updated with the load shown by its more recent bid."""
    idle = bid.free_ns.count(0)
    running = max(0, beacon.slots - idle)  # the node may have restarted with more slots
    if idle == BID_SLOTS_MAX:  # the bid's list is truncated, so more slots may be idle
        running = min(beacon.running, running)
    return Beacon(
        slots=beacon.slots,
        running=running,
        queued=0 if idle else beacon.queued,
        wait_ns=bid.free_ns[0],
        speed=bid.speed,
        kinds=beacon.kinds,
        power=beacon.power,
        priorities=None if idle else beacon.priorities,
        preemptible=beacon.preemptible,
    )
