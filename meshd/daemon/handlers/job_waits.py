"""Tells users what a job waits for while none of its shards runs, and when it should start.

A shard waits either in its coordinator's queue, or on the node to which it is leased. Other nodes
do not report when they start a shard, so their queues are inferred from this node's bookings.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple, cast

from meshd.daemon.api.schema.jobs import AwaitedResource, WaitStatus
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_diagnosis import describe_room
from meshd.daemon.handlers.job_passes import PassOutlook
from meshd.orbits.sky.timescale import format_time
from meshd.queries.region_windows import Need
from meshd.routing.outages import FOREVER
from meshd.routing.tolerances import PLACEMENT
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.holder.held_shard import RunState, expected_run_ns
from meshd.scheduler.jobs.states import Phase, WaitReason
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.forecast import Booking
from protocols.record import Beacon
from protocols.types import MINUTE, SECOND, Duration, Instant, JobId, NodeId

RowKey = tuple[JobId, int]
"""A job and the number of one of its rows."""


class Wait(NamedTuple):
    """The reason why a shard has not started, and its predicted start, which may be unknown."""

    reason: AwaitedResource
    starts_at: Instant | None = None
    node: NodeId | None = None
    shards_ahead: int = 0
    jobs_ahead: int = 0
    booking: Booking | None = None


class NodeRun(NamedTuple):
    """An unfinished shard on a node."""

    key: RowKey
    priority: int
    user: str | None
    slots: int
    work_ns: Duration
    ends_at: Instant | None = None
    """Time at which the shard should end if it is running, or None while it is queued."""


class JobWaits:
    """The waits of a daemon's jobs at one moment. Each node's queue is worked out at most once."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._scheduler = context.node.scheduler
        self._jobs = self._scheduler.coordinator.store.running
        self._now = context.clock.now()
        self._waits_on = cache(self._find_waits_on)
        self._outlook = cache(lambda sink: PassOutlook(context, sink))

    def of(self, name: JobId) -> WaitStatus | None:
        """Return what a job waits for, or None if it has a running shard or is not led here."""
        job = self._jobs.get(name)
        waits = [] if job is None else self._leased_waits(job)
        if job is None or waits is None:
            return None
        if full := job.lack_of_room:
            return self._storage_status(*full)
        if waits:
            return self._status(job, min(waits, key=lambda wait: wait.starts_at or job.deadline))
        queued = self._scheduler.coordinator.wait_of(name, self._now)
        if queued is None:
            return None
        reason: AwaitedResource = "slot" if queued.reason is WaitReason.TURN else "node"
        wait = Wait(reason, queued.starts_at, None, queued.shards_ahead, queued.jobs_ahead)
        if reason == "node":
            wait = self._outage_wait(job) or wait
        return self._status(job, wait)

    def _outage_wait(self, job: ActiveJob) -> Wait | None:
        """Return the wait for the first node that may run a job's next shard after its outage."""
        router = self._context.node.router
        ready = (each for each in job.waiting if stages.has_inputs(job, job.shard_of(each)))
        number = next(ready, None) if router.outages.schedules else None
        if number is None:
            return None
        work = job.row.spec.work(job.spec_of(number))
        refusal_of = PlacementConstraints(router).permanent_check(job.row.spec, work)
        returns = []
        for node in router.outages.schedules:
            idle = self._scheduler.loads.idle_beacon(node)
            if idle and idle.slots and work.kind in idle.kinds and not refusal_of(node):
                need = Need(0, blocked=router.outages.blocked_starts(node, 0))
                returns.append((need.first_start(self._now), node))
        first = min((each for each in returns if self._now < each[0] < FOREVER), default=None)
        return None if first is None else Wait("node", *first)

    def _leased_waits(self, job: ActiveJob) -> list[Wait] | None:
        """Return the waits of the shards that have a node, or None if any of them may run."""
        waits = []
        for number, row in job.rows_held() if job.count[Phase.WAITING] < len(job.shards) else ():
            if row.phase is Phase.FINISHED or job.watches[number].awaiting_input:
                continue
            wait = self._waits_on(row.holder).get((job.name, number)) if row.holder else None
            if wait is None:
                return None
            waits.append(wait)
        for placed in self._scheduler.coordinator.broker.deferred(job.name):
            if placed.node and placed.booking:
                starts_at = self._booked_start(placed.node, placed.booking, placed.lot.work_ns)
                waits.append(Wait("inputs", starts_at, placed.node, booking=placed.booking))
        return waits

    # --- the queue of one node ------------------------------------------------------------------

    def _find_waits_on(self, node: NodeId) -> dict[RowKey, Wait]:
        """Return the wait of each shard on a node that is known or predicted not to have begun."""
        beacon = self._scheduler.loads.beacon_of(node, self._now)
        if node == self._context.me:
            waits = dict(self._own_waits(beacon.speed if beacon else 1.0))
        else:
            booked = dict(self._booked_waits(node))
            waits = self._inferred_waits(node, beacon, booked) if beacon else booked
            if (waits or booked) and self._is_away(node):  # Its shards may have ended unreported.
                return booked
        if beacon and beacon.power and beacon.power.begins_at > self._now:
            powered_at = beacon.power.begins_at
            for key, _, _ in () if beacon.running else self._booked(node):
                waits.setdefault(key, Wait("power", self._now, node))
            for key, wait in waits.items():
                if wait.starts_at is not None and wait.starts_at < powered_at:
                    waits[key] = Wait("power", powered_at, node)
        return waits

    def _own_waits(self, speed: float) -> Iterator[tuple[RowKey, Wait]]:
        """Yield the waits on this node, whose shards are all known with their true states."""
        me = self._context.me
        runs = []
        for (name, number, _), shard in self._scheduler.runner.held.items():
            offer = shard.offer
            work_ns = round(expected_run_ns(offer) / speed)
            run = NodeRun((name, number), offer.priority, offer.user, offer.limits.slots, work_ns)
            if shard.state is RunState.RUNNING:
                runs.append(run._replace(ends_at=shard.since + work_ns))
            elif shard.state is RunState.QUEUED:
                runs.append(run)
            elif shard.state is RunState.FETCHING:
                booking = self._scheduler.loads.booked_on(me).get(run.key)
                yield run.key, Wait("inputs", booking and booking.ends_at - work_ns, me)
        yield from queue_waits(me, runs, self._context.config.slots, self._now)

    def _booked_waits(self, node: NodeId) -> Iterator[tuple[RowKey, Wait]]:
        """Yield the waits on a node as placement predicted them, unless they have passed."""
        for key, job, booking in self._booked(node):
            starts_at = self._booked_start(node, booking, job.watches[key[1]].work_ns)
            if starts_at > self._now + SECOND:
                is_fed = booking.ready_at <= self._now + SECOND
                yield key, Wait("slot" if is_fed else "inputs", starts_at, node, booking=booking)

    def _is_away(self, node: NodeId) -> bool:
        route = self._context.node.router.predict(node, self._context.me, self._now)
        return route is None or PLACEMENT.is_gap(route.wait_ns)

    def _inferred_waits(
        self, node: NodeId, beacon: Beacon, booked: dict[RowKey, Wait]
    ) -> dict[RowKey, Wait]:
        """Return the waits on another node that is in contact, and so reports ends at once.

        A shard is certainly queued while earlier ones that it cannot overtake fill the slots. If
        it competes with other users or coordinators, its wait in `booked` decides.
        """
        waits = {key: wait for key, wait in booked.items() if wait.reason == "inputs"}
        leased = self._booked(node)
        foreign = max(0, beacon.running + beacon.queued - len(leased))
        capacity = max(beacon.slots, beacon.running)  # A draining node advertises no slots.
        runs: list[NodeRun] = []
        for key, job, booking in leased:
            if key in waits:
                continue
            spec = job.row.spec
            slots = spec.work(job.spec_of(key[1])).limits.slots
            work_ns = round(job.watches[key[1]].work_ns / beacon.speed)
            run = NodeRun(key, spec.priority, job.row.user, slots, work_ns)
            rivals = runs if key in booked else (each for each in runs if _precedes(each, run))
            taken = sum(each.slots for each in rivals) + (foreign if key in booked else 0)
            ends_at = min(booking.ends_at, self._now + work_ns)
            is_queued = taken > 0 and taken + slots > capacity
            runs.append(run if is_queued else run._replace(ends_at=ends_at))
        for key, wait in queue_waits(node, runs, capacity, self._now):
            starts_at = booked[key].starts_at if key in booked else None
            waits[key] = wait._replace(starts_at=starts_at) if foreign else wait
        return waits

    def _booked(self, node: NodeId) -> list[tuple[RowKey, ActiveJob, Booking]]:
        """Return the unfinished shards that this node has leased to a node, oldest first."""
        leased = []
        for key, booking in self._scheduler.loads.booked_on(node).items():
            name, number = cast(RowKey, key)
            job = self._jobs.get(name)
            if job and job.shards[number].phase in (Phase.OFFERED, Phase.HELD):
                leased.append(((name, number), job, booking))
        return leased

    def _booked_start(self, node: NodeId, booking: Booking, work_ns: Duration) -> Instant:
        beacon = self._scheduler.loads.idle_beacon(node)
        run_ns = round(work_ns / (beacon.speed if beacon else 1.0))
        return max(booking.ready_at, booking.ends_at - run_ns)

    # --- words ----------------------------------------------------------------------------------

    def _storage_status(self, node: NodeId, code: str) -> WaitStatus:
        name = self._context.names.name_of(node)
        return WaitStatus(
            reason="storage",
            message=f"waits for {describe_room(name, code)}",
            node_name=name,
            shards_ahead=0,
            jobs_ahead=0,
            expected_start=None,
            after_deadline=False,
        )

    def _status(self, job: ActiveJob, wait: Wait) -> WaitStatus:
        node = None if wait.node is None else self._context.names.name_of(wait.node)
        reason = wait.reason
        awaited = _awaited(wait, node)
        if wait.node and wait.booking and reason == "inputs":
            outlook = self._outlook(job.sink)
            contact = outlook.of_run(wait.node, wait.booking, is_offered=False)
            if contact and contact.carries != "result":
                reason = "pass"
                awaited = f"a pass from {contact.source_name} to {contact.target_name}"
        starts_at = wait.starts_at if (wait.starts_at or 0) > self._now else None
        has_begun = bool(job.count[Phase.FINISHED] or job.count[Phase.DELIVERED])
        start = describe_start(starts_at, job.deadline, self._now, has_begun=has_begun)
        return WaitStatus(
            reason=reason,
            message=f"waits for {awaited}; {start}",
            node_name=node,
            shards_ahead=wait.shards_ahead,
            jobs_ahead=wait.jobs_ahead,
            expected_start=None if starts_at is None else format_time(starts_at),
            after_deadline=starts_at is not None and starts_at >= job.deadline,
        )


def queue_waits(
    node: NodeId, runs: list[NodeRun], slots: int, now: Instant
) -> Iterator[tuple[RowKey, Wait]]:
    """Predict by list scheduling when each queued shard among a node's `runs` starts.

    Higher priorities go first, and users take turns. No start is predicted once a running shard has
    exceeded its estimate, because the estimates are then known to be wrong.
    """
    running = [run for run in runs if run.ends_at is not None]
    free = [run.ends_at or now for run in running for _ in range(run.slots)]
    is_overdue = any(at <= now for at in free)
    free = sorted([*free, *[now] * (max(1, slots) - len(free))])
    turns: Counter[tuple[int, str | None]] = Counter()
    ranked = []
    for index, run in enumerate(each for each in runs if each.ends_at is None):
        turns[run.priority, run.user] += 1
        ranked.append((-run.priority, turns[run.priority, run.user], index, run))
    jobs = {run.key[0] for run in running}
    for ahead, (*_, run) in enumerate(sorted(ranked), start=len(running)):
        taken = [heapq.heappop(free) for _ in range(min(run.slots, len(free)))]
        for _ in taken:
            heapq.heappush(free, taken[-1] + run.work_ns)
        yield run.key, Wait("slot", None if is_overdue else taken[-1], node, ahead, len(jobs))
        jobs.add(run.key[0])


def describe_start(
    starts_at: Instant | None, deadline: Instant, now: Instant, *, has_begun: bool = False
) -> str:
    """Say when a job should start, as in "expected to start at 14:03 UTC (in 17 min)"."""
    verb = "continue" if has_begun else "start"
    if starts_at is None:
        return f"when it will {verb} is not known yet"
    left_ns = starts_at - now
    text = format_time(starts_at)
    clock = text[11:19] if left_ns < 2 * MINUTE else text[11:16]
    if text[:10] != format_time(now)[:10]:
        clock = f"{text[:10]} {clock}"
    hours, minutes = divmod(round(left_ns / MINUTE), 60)
    span = f"{hours} h {minutes} min" if hours else f"{minutes} min"
    if left_ns < 2 * MINUTE:
        span = f"{max(1, round(left_ns / SECOND))} s"
    late = ", which is after its deadline" if starts_at >= deadline else ""
    return f"expected to {verb} at {clock} UTC (in {span}){late}"


def _awaited(wait: Wait, node: str | None) -> str:
    """Name what a shard waits for, as a phrase that follows "waits for"."""
    match wait.reason:
        case "node" if node:
            return f"the end of the planned outage of {node}"
        case "node":
            return "a node that may run it"
        case "power":
            return f"{node} to have enough power and cooling"
        case "slot":
            ahead = f" behind {counted(wait.shards_ahead, 'shard')}" if wait.shards_ahead else ""
            jobs = f" of {counted(wait.jobs_ahead, 'job')}" if ahead and wait.jobs_ahead else ""
            return f"a slot{f' on {node}' if node else ''}{ahead}{jobs}"
        case _:
            return f"its inputs to reach {node}"


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, such as "1 shard" or "1,200 shards"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _precedes(earlier: NodeRun, later: NodeRun) -> bool:
    """Return whether a shard that reached a node first is certain to start first."""
    if earlier.priority == later.priority:
        return earlier.user == later.user
    return earlier.priority > later.priority
