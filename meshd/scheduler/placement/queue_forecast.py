"""Predicts which leased shards are still queued on their nodes, and when each should start.

Other nodes do not report when they start a shard, so their queues are inferred from this node's
bookings.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple, cast

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PLACEMENT
from meshd.routing.router import Router
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.slot_plan import Size, SlotPlan, total_size
from meshd.scheduler.placement.wait import Awaited, Wait
from protocols.record import Beacon
from protocols.types import SECOND, Duration, Instant, JobId, NodeId

RowKey = tuple[JobId, int]
"""A job and the number of one of its rows."""


ALL_GPUS = 1 << 20
"""The `Size.gpu_mb` that stands for all GPUs of a node, of which shards take their shares."""


class NodeRun(NamedTuple):
    """An unfinished shard on a node."""

    key: RowKey
    priority: int
    user: str | None
    slots: int
    work_ns: Duration
    ends_at: Instant | None = None
    """Time at which the shard should end if it is running, or None while it is queued."""
    is_fetching: bool = False
    gpu_share: float = 0.0
    """The shard's share of the node's GPUs, from 0 to 1."""

    @property
    def size(self) -> Size:
        return Size(self.slots, 0, int(self.gpu_share * ALL_GPUS))

    @property
    def awaited(self) -> Awaited:
        """The resource for which the shard waits while it is queued."""
        return Awaited.GPU if self.gpu_share else Awaited.SLOT


class QueueForecast:
    """The queues of nodes at one moment.

    Args:
        leased: Returns a row that this node has leased, or None if it has finished.
        own: Returns the unfinished shards on this node, given its speed.
        slots: The number of this node's slots.
    """

    def __init__(
        self,
        router: Router,
        cluster: Cluster,
        loads: LoadTable,
        leased: Callable[[RowKey], NodeRun | None],
        own: Callable[[float], list[NodeRun]],
        slots: int,
        now: Instant,
    ) -> None:
        self._me = cluster.directory.me
        self._router = router
        self._loads = loads
        self._leased = leased
        self._own = own
        self._slots = slots
        self._now = now

    def waits_on(self, node: NodeId) -> dict[RowKey, Wait]:
        """Return the wait of each shard on a node that is known or predicted not to have begun."""
        beacon = self._loads.beacon_of(node, self._now)
        if node == self._me:
            waits = dict(self._own_waits(beacon.speed if beacon else 1.0))
        else:
            booked = dict(self._booked_waits(node))
            waits = self._inferred_waits(node, beacon, booked) if beacon else booked
            if (waits or booked) and self._is_away(node):  # Its shards may have ended unreported.
                return booked
        if beacon and beacon.power and beacon.power.begins_at > self._now:
            powered_at = beacon.power.begins_at
            for key, _, _ in () if beacon.running else self._booked(node):
                waits.setdefault(key, Wait(Awaited.POWER, node, self._now))
            for key, wait in waits.items():
                if wait.until is not None and wait.until < powered_at:
                    waits[key] = Wait(Awaited.POWER, node, powered_at)
        return waits

    def _own_waits(self, speed: float) -> Iterator[tuple[RowKey, Wait]]:
        """Yield the waits on this node, whose shards are all known with their true states."""
        runs = self._own(speed)
        for run in (run for run in runs if run.is_fetching):
            booking = self._loads.booked_on(self._me).get(run.key)
            yield run.key, Wait(Awaited.INPUTS, self._me, booking and booking.ends_at - run.work_ns)
        fed = [run for run in runs if not run.is_fetching]
        yield from queue_waits(self._me, fed, self._slots, self._now)

    def _booked_waits(self, node: NodeId) -> Iterator[tuple[RowKey, Wait]]:
        """Yield the waits on a node as placement predicted them, unless they have passed."""
        for key, run, booking in self._booked(node):
            starts_at = self.booked_start(node, booking, run.work_ns)
            if starts_at > self._now + SECOND:
                is_fed = booking.ready_at <= self._now + SECOND
                yield key, Wait(run.awaited if is_fed else Awaited.INPUTS, node, starts_at)

    def _is_away(self, node: NodeId) -> bool:
        route = self._router.predict(node, self._me, self._now)
        return route is None or PLACEMENT.is_gap(route.wait_ns)

    def _inferred_waits(
        self, node: NodeId, beacon: Beacon, booked: dict[RowKey, Wait]
    ) -> dict[RowKey, Wait]:
        """Return the waits on another node that is in contact, and so reports ends at once.

        A shard is certainly queued while earlier ones that it cannot overtake fill the slots. If
        it competes with other users or coordinators, its wait in `booked` decides.
        """
        waits = {key: wait for key, wait in booked.items() if wait.reason is Awaited.INPUTS}
        leased = self._booked(node)
        foreign = max(0, beacon.running + beacon.queued - len(leased))
        capacity = max(beacon.slots, beacon.running)  # A draining node advertises no slots.
        runs: list[NodeRun] = []
        for key, leased_run, booking in leased:
            if key in waits:
                continue
            run = leased_run._replace(work_ns=round(leased_run.work_ns / beacon.speed))
            rivals = runs if key in booked else (each for each in runs if _precedes(each, run))
            used = total_size(each.size for each in rivals)
            taken = used.slots + (foreign if key in booked else 0)
            ends_at = min(booking.ends_at, self._now + run.work_ns)
            is_queued = taken > 0 and taken + run.slots > capacity
            if run.gpu_share:  # No beacon shows whether the shards of others have GPUs.
                is_queued |= used.gpu_mb + run.size.gpu_mb > ALL_GPUS or bool(
                    foreign and key in booked
                )
            runs.append(run if is_queued else run._replace(ends_at=ends_at))
        for key, wait in queue_waits(node, runs, capacity, self._now):
            starts_at = booked[key].until if key in booked else None
            waits[key] = wait._replace(until=starts_at) if foreign else wait
        return waits

    def _booked(self, node: NodeId) -> list[tuple[RowKey, NodeRun, Booking]]:
        """Return the unfinished shards that this node has leased to a node, oldest first."""
        booked = self._loads.booked_on(node).items()
        runs = ((self._leased(cast(RowKey, key)), booking) for key, booking in booked)
        return [
            (run.key, run._replace(gpu_share=booking.gpu_share), booking)
            for run, booking in runs
            if run
        ]

    def booked_start(self, node: NodeId, booking: Booking, work_ns: Duration) -> Instant:
        beacon = self._loads.idle_beacon(node)
        run_ns = round(work_ns / (beacon.speed if beacon else 1.0))
        return max(booking.ready_at, booking.ends_at - run_ns)


def queue_waits(
    node: NodeId, runs: list[NodeRun], slots: int, now: Instant
) -> Iterator[tuple[RowKey, Wait]]:
    """Predict by list scheduling when each queued shard among a node's `runs` starts.

    Higher priorities go first, and users take turns. No start is predicted once a running shard has
    exceeded its estimate, because the estimates are then known to be wrong.
    """
    running = [run for run in runs if run.ends_at is not None]
    busy = [((run.ends_at or now) - now, run.size) for run in running]
    is_overdue = any(left_ns <= 0 for left_ns, _ in busy)
    used = total_size(size for _, size in busy)
    plan = SlotPlan(Size(max(1, slots, used.slots), 0, ALL_GPUS).minus(used), busy)
    turns: Counter[tuple[int, str | None]] = Counter()
    ranked = []
    for index, run in enumerate(each for each in runs if each.ends_at is None):
        turns[run.priority, run.user] += 1
        ranked.append((-run.priority, turns[run.priority, run.user], index, run))
    jobs = {run.key[0] for run in running}
    for ahead, (*_, run) in enumerate(sorted(ranked), start=len(running)):
        plan.place(run.size, run.work_ns)
        starts_at = None if is_overdue else now + plan.starts_ns
        has_gpu = used.gpu_mb + run.size.gpu_mb <= ALL_GPUS
        awaited = Awaited.SLOT if has_gpu and used.slots + run.slots > slots else run.awaited
        yield run.key, Wait(awaited, node, starts_at, ahead, len(jobs))
        jobs.add(run.key[0])


def _precedes(earlier: NodeRun, later: NodeRun) -> bool:
    """Return whether a shard that reached a node first is certain to start first."""
    if earlier.priority == later.priority:
        return earlier.user == later.user
    return earlier.priority > later.priority
