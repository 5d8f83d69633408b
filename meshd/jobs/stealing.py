"""Work stealing: a node with nothing to do asks one with a long queue for a shard.

The busy node only proposes. The scheduler of the shard decides, since it alone grants leases.
"""

from __future__ import annotations

from collections.abc import Iterable

from meshd.core import Effect
from meshd.jobs.shard_runner import ShardRunner
from meshd.placement.messenger import JobMessenger
from meshd.placement.node_loads import LoadTable
from protocols.job import Steal, Yield
from protocols.types import MILLISECOND, Duration, Instant, NodeId

VICTIMS_MAX = 40
"""The nearest nodes, whose beacons are compared."""

WAIT_MIN_NS = 250 * MILLISECOND
"""Beyond a round trip: a shorter queue is gone before the shard arrives."""


class WorkStealing:
    """Both sides: the idle node's and the busy one's."""

    def __init__(self, me: NodeId, loads: LoadTable, runner: ShardRunner, pace: int = 1) -> None:
        self._me = me
        self._loads = loads
        self._runner = runner
        self._messenger = JobMessenger(me, "t", pace)

    def maybe_steal(self, now: Instant) -> list[Effect]:
        """Work has ended here. If nothing waits, ask the node whose queue is worth the trip."""
        schedule = self._runner.schedule
        policy = self._runner.policy
        if schedule.waiting or schedule.running >= schedule.slots or not policy.remote:
            return []
        queues = [
            (candidate.node, candidate.wait_ns, candidate.to_ns)
            for kind in policy.kinds
            for candidate in self._loads.candidates(kind, self._me, now, VICTIMS_MAX)
            if candidate.node != self._me
        ]
        victim = choose_victim(queues)
        steal = Steal(policy.kinds, schedule.speed)
        return [] if victim is None else [self._messenger.send(victim, steal, now)]

    def on_steal(self, thief: NodeId, steal: Steal, now: Instant) -> list[Effect]:
        """Propose the shard that gains most on the idle node, if one does."""
        trip_ns = self._loads.trip_ns(thief, now)
        held = self._runner.held
        lease = self._runner.schedule.stealable(
            steal.speed, 4 * trip_ns, now, lambda lease: held[lease].offer.kind in steal.kinds
        )
        if lease is None:
            return []
        return [self._messenger.send(held[lease].scheduler, Yield(*lease, thief), now)]


def choose_victim(queues: Iterable[tuple[NodeId, Duration, Duration]]) -> NodeId | None:
    """Of (node, published wait, one-way delay) the node whose shards gain most by moving."""
    best = None
    gain_ns = WAIT_MIN_NS
    for node, wait_ns, to_ns in queues:
        if wait_ns - 2 * to_ns > gain_ns:
            best = node
            gain_ns = wait_ns - 2 * to_ns
    return best
