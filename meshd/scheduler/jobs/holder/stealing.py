"""Work stealing, in which an idle node asks a node with a long queue for one of its shards.

The busy node (the victim) only proposes the move. The shard's coordinator makes the decision,
because only the coordinator grants leases.

A node asks at once when it finishes a shard. It also asks whenever it has a free slot and knows of
a queue, however that came about: it joined, restarted, ended a drain or an outage, regained power,
or received the beacon late. Those requests back off exponentially. A mesh without queues sends no
request and sets no timer.
"""

from collections.abc import Iterable
from typing import NamedTuple

from meshd.base.waits import REAL_TIME, Backoff, Pace
from meshd.cluster.outages import Outages
from meshd.cluster.tolerances import PLACEMENT
from meshd.core import Effect
from meshd.scheduler.jobs.holder.held_shard import Lease, declared_size
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.slot_plan import Size
from protocols.job import Steal, Yield
from protocols.packet_labels import PacketLabel
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

VICTIMS_MAX = 40
"""Number of nearest nodes whose queues an idle node compares when it looks for work to steal."""

WAIT_MIN_NS = 250 * MILLISECOND
"""Minimum queue wait, on top of the round-trip time, that makes a node worth stealing from.

A shorter queue would have drained by the time that the stolen shard arrived.
"""

SEARCH_GAP_NS = SECOND
"""Time for which a slot stays free before its node searches for a queue, and between searches.

It leaves time for an offer that is already on its way.
"""

STEAL_BACKOFF = Backoff(SEARCH_GAP_NS, 16 * SECOND)
"""Delay between requests to a node that gives up no shard."""

GPU_RUN_NS = 10 * SECOND
"""Wait that a node with a free GPU assumes for each shard that waits for the GPUs of another."""

REQUESTS_MAX = 16
"""Maximum number of shards that a node with many free slots requests in one search."""


class _Pause(NamedTuple):
    """The time at which a node's queue is next considered, and how often it has been retried."""

    until: Instant
    retries: int


class WorkStealing:
    """Implements both sides of work stealing: asking for a shard, and offering to give one up."""

    def __init__(
        self,
        me: NodeId,
        loads: LoadTable,
        runner: ShardRunner,
        pace: Pace = REAL_TIME,
        outages: Outages | None = None,
    ) -> None:
        self._me = me
        self._loads = loads
        self._runner = runner
        self._pace = pace
        self._outages = outages or Outages(me)
        self._messenger = JobMessenger(me, PacketLabel.WORK_STEALING, pace)
        self._free = 0
        """Number of free slots at the last review, or 0 if no queue was known then."""
        self._had_gpu = False
        self._queues_begun = 0
        """The value of `LoadTable.queues_begun` at the last review."""
        self._backoffs: dict[NodeId, _Pause] = {}
        self._search_at: Instant | None = None

    def next_deadline(self) -> Instant | None:
        return self._search_at

    # --- the idle node --------------------------------------------------------------------------

    def maybe_steal(self, now: Instant) -> list[Effect]:
        """Ask the best victim for a shard if this node has a free slot and nothing queued."""
        if self._runner.schedule.waiting or not self._free_slots(now):
            return []
        victim = choose_victim(self._nearest_queues(now))
        return [] if victim is None else self._requests(victim, 1, now)

    def review(self, now: Instant) -> list[Effect]:
        """Schedule or run a search for work if a slot is free and another node has a queue.

        Call this after every change of a load. The backoff starts anew when the number of free
        slots changes, or a GPU becomes free.
        """
        free = self._free_slots(now) if self._loads.queues else 0
        has_gpu = bool(free and self._runner.policy.gpus) and self._runner.bidder.has_idle_gpu()
        has_changed = free != self._free or has_gpu > self._had_gpu
        self._had_gpu = has_gpu
        has_new_queue = self._loads.queues_begun != self._queues_begun
        self._free = free
        self._queues_begun = self._loads.queues_begun
        if has_changed:
            self._backoffs.clear()
        if not free:
            self._search_at = None
        elif self._search_at is not None and self._search_at <= now:
            return self._search(now)
        elif has_changed or has_new_queue:
            soon = now + self._pace.stretch(SEARCH_GAP_NS)
            self._search_at = min(soon, self._search_at or soon)
        return []

    def _free_slots(self, now: Instant) -> int:
        """Return the number of free slots, or 0 while this node is overloaded or has an outage."""
        free = 0 if self._loads.local_health.is_overloaded else self._runner.bidder.free_slots(now)
        return free if free and self._outages.obstacle(self._me, now, 0) is None else 0

    def _search(self, now: Instant) -> list[Effect]:
        """Ask the best victim that is not backed off, and schedule the next search.

        The victim is backed off, and so is every queue that is not worth a request, because a
        route to it may appear later. The other queues get their turn in the next searches.
        """
        self._loads.expire_queues(now)
        queues = self._loads.queues
        backoffs = self._backoffs = {n: b for n, b in self._backoffs.items() if n in queues}
        due = {node for node in queues if node not in backoffs or backoffs[node].until <= now}
        nearest = self._nearest_queues(now) if due else []
        worthwhile = [queue for queue in nearest if queue[0] in due and choose_victim([queue])]
        victim = choose_victim(worthwhile)
        requests: list[Effect] = []
        if victim is not None:
            count = 1 if victim in backoffs else min(self._free, queues[victim][0], REQUESTS_MAX)
            requests = self._requests(victim, count, now)
            self._back_off(victim, now + 4 * self._loads.trip_ns(victim, now))
        for node in sorted(due.difference(queue[0] for queue in worthwhile)):
            self._back_off(node, now)
        times = [backoffs[node].until if node in backoffs else now for node in queues]
        soon = now + self._pace.stretch(SEARCH_GAP_NS)
        self._search_at = max(min(times), soon) if times else None
        return requests

    def _back_off(self, node: NodeId, start: Instant) -> None:
        before = self._backoffs.get(node)
        retries = before.retries + 1 if before else 0
        delay_ns = self._pace.stretch(STEAL_BACKOFF.delay_ns(retries))
        self._backoffs[node] = _Pause(start + delay_ns, retries)

    def _nearest_queues(self, now: Instant) -> list[tuple[NodeId, Duration, Duration]]:
        """Return the (node, queue wait, one-way delay) of the nearest nodes in contact."""
        workers = [
            (candidate.node, candidate.wait_ns, candidate.to_ns)
            for kind in self._runner.policy.kinds
            for candidate in self._loads.candidates_in_contact(kind, now, VICTIMS_MAX)
            if candidate.node != self._me
        ]
        queues = [*workers, *self._loads.private_queues(VICTIMS_MAX, now)]
        if self._runner.policy.gpus and self._runner.bidder.has_idle_gpu():
            queued = self._loads.queued_for_gpus
            queues = [(node, ns + GPU_RUN_NS * queued(node, now), to) for node, ns, to in queues]
        return [queue for queue in queues if not PLACEMENT.is_gap(queue[2])]

    def _requests(self, victim: NodeId, count: int, now: Instant) -> list[Effect]:
        steals = self._runner.bidder.steals(count, now)
        return [self._messenger.send(victim, steal, now) for steal in steals]

    # --- the busy node --------------------------------------------------------------------------

    def on_steal(self, thief: NodeId, steal: Steal, now: Instant) -> list[Effect]:
        """Ask a coordinator to move the queued shard that would gain most on `thief`, if any."""
        held = self._runner.held

        def needs(lease: Lease) -> tuple[str, Size]:
            return held[lease].offer.kind, declared_size(held[lease].offer)

        lease = self._runner.bidder.give_up(steal, self._loads.trip_ns(thief, now), now, needs)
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
