"""Work stealing, in which an idle node asks a node with a long queue for one of its shards.

The busy node (the victim) only proposes the move. The shard's coordinator makes the decision,
because only the coordinator grants leases.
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
"""Number of nearest nodes whose queues an idle node compares when it looks for work to steal."""

WAIT_MIN_NS = 250 * MILLISECOND
"""Minimum queue wait, on top of the round-trip time, that makes a node worth stealing from.

A shorter queue would have drained by the time that the stolen shard arrived.
"""


class WorkStealing:
    """Implements both sides of work stealing: asking for a shard, and offering to give one up."""

    def __init__(self, me: NodeId, loads: LoadTable, runner: ShardRunner, pace: int = 1) -> None:
        self._me = me
        self._loads = loads
        self._runner = runner
        self._messenger = JobMessenger(me, "t", pace)

    def maybe_steal(self, now: Instant) -> list[Effect]:
        """Ask the best victim for a shard if this node has a free slot and nothing queued."""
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
        """Ask a coordinator to move the queued shard that would gain most on `thief`, if any."""
        trip_ns = self._loads.trip_ns(thief, now)
        held = self._runner.held
        lease = self._runner.schedule.stealable(
            steal.speed, 4 * trip_ns, now, lambda lease: held[lease].offer.kind in steal.kinds
        )
        if lease is None:
            return []
        return [self._messenger.send(held[lease].scheduler, Yield(*lease, thief), now)]


def choose_victim(queues: Iterable[tuple[NodeId, Duration, Duration]]) -> NodeId | None:
    """Return the node whose queue wait most exceeds its round-trip time.

    Args:
        queues: The (node, queue wait from its beacon, one-way delay) of each candidate.

    Returns:
        The node, or None if no candidate's gain is more than `WAIT_MIN_NS`.
    """
    best = None
    gain_ns = WAIT_MIN_NS
    for node, wait_ns, to_ns in queues:
        if wait_ns - 2 * to_ns > gain_ns:
            best = node
            gain_ns = wait_ns - 2 * to_ns
    return best
