"""The load beacons of meshd's nodes in the placement benchmark.

The nodes' own code decides what a beacon says, when it is published, how far it travels and how
long each relay holds it. Only the frames are modelled: a beacon spreads in rings of equal hops.
"""

from collections.abc import Sequence
from typing import NamedTuple

from meshd.core import Publish
from meshd.network.gossip.beacon_reach import BEACON_HOPS, BeaconReach, load_hops, relay_wait_ns
from meshd.network.gossip.peer import FLUSH_NS
from meshd.network.gossip.scope import GossipScope
from meshd.scheduler.jobs.holder.bidder import Bidder
from meshd.scheduler.placement.load_beacon import BEACON_GAP_NS, BeaconPublisher
from protocols.record import Beacon
from protocols.types import Instant
from sim.benchmarks.placement_run import PlacementRun, ShardAttempt


class IssuedBeacon(NamedTuple):
    """A beacon with its time of issue and its hop limit."""

    beacon: Beacon
    issued_at: Instant
    hops: int


class BeaconSpread:
    """Publishes the load of every node, and tells which beacon has reached which other node."""

    def __init__(self, run: PlacementRun, bidders: Sequence[Bidder[ShardAttempt]]) -> None:
        self._run = run
        self._bidders = bidders
        self._idle = [policy.idle for policy in run.work_policies]
        self._publishers = [BeaconPublisher() for _ in bidders]
        for publisher, idle in zip(self._publishers, self._idle, strict=True):
            publisher.set_known(idle)
        self._scope = GossipScope(has_horizon=lambda: load_hops(len(bidders)) < BEACON_HOPS)
        self._reaches = [BeaconReach() for _ in bidders]
        self._timers: list[Instant | None] = [None] * len(bidders)
        self._rings: list[dict[int, IssuedBeacon]] = [{} for _ in bidders]
        """The newest beacon of each author at each distance from it, in hops."""
        self._hops: list[list[int]] = run.mesh.hops.tolist()
        self._light_ns = sum(light_ns for _, light_ns in run.mesh.light.values()) // run.mesh.links
        self._gap_ns = run.period_ns if run.world.has_stale_gossip else BEACON_GAP_NS

    def announce_conditions(self) -> None:
        """Make all nodes announce their condition, as they do in a scenario with a user's rule."""
        for node, publisher in enumerate(self._publishers):
            publisher.announce(self._bidders[node].condition)
            self._run.call_at(0, self.update, node)

    def heard(self, node: int, author: int) -> IssuedBeacon | None:
        """Return the newest beacon of `author` that has reached `node`, or None."""
        return self._rings[author].get(self._hops[node][author])

    def update(self, node: int, now: Instant) -> None:
        """Publish a node's load if a beacon is due. Call this after every change."""
        if node in self._run.dead:
            return
        publisher = self._publishers[node]
        load = self._bidders[node].current_load(now)
        for effect in publisher.update(load, now, self._gap_ns):
            assert isinstance(effect, Publish) and isinstance(effect.body, Beacon)
            self._publish(node, effect.body, now)
        due = publisher.publish_at
        if due is not None and due != self._timers[node]:
            self._timers[node] = due
            self._run.call_at(due, self.update, node)

    def _publish(self, node: int, beacon: Beacon, now: Instant) -> None:
        reach = self._reaches[node]
        reach.on_own(beacon, self._idle[node], now)
        hops = self._scope.hop_limit(beacon, reach, now)
        self._rings[node][0] = issued = IssuedBeacon(beacon, now, hops)
        sent_at = self._run.mesh.next_contact(node, now + FLUSH_NS)
        self._run.call_at(sent_at + self._light_ns, self._arrive, node, issued, 1)

    def _arrive(self, author: int, issued: IssuedBeacon, hops: int, now: Instant) -> None:
        self._rings[author][hops] = issued
        if hops < issued.hops:
            arrives_at = now + relay_wait_ns(issued.beacon, now) + self._light_ns
            self._run.call_at(arrives_at, self._arrive, author, issued, hops + 1)
