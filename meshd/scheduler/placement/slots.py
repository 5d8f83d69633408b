"""The local scheduler of a node's slots, each of which runs one shard at a time.

`SlotSchedule` decides which waiting task starts next, predicts when slots will be free in order to
answer probes, and picks tasks for idle nodes to steal. The caller identifies tasks by keys of its
own choice.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain, takewhile
from typing import Generic, TypeVar

from protocols.bounds import BID_SLOTS_MAX
from protocols.types import MINUTE, Duration, Instant

Key = TypeVar("Key", bound=Hashable)

HOLDS_MAX = 1_024
"""Maximum number of slot reservations for probes. Further probes are declined as "holds-full"."""

STEAL_GAIN_DIVISOR = 2
"""A task is given to an idle node only if that saves more than its run time there divided by this.

The margin allows for wrong estimates, whose error is magnified on a slower node.
"""

LEAD = 4
"""Number of task starts by which one tenant may get ahead of another that is waiting.

Within this lead, tasks start in FIFO order, which finishes jobs sooner on average. Beyond it,
tenants take turns.
"""

KEPT_RUNS = 4
"""Time for which a slot stays reserved for a late pipeline stage, in multiples of its run time."""

KEPT_MAX_NS = MINUTE
"""Maximum time for which a slot stays reserved for a pipeline stage whose inputs are late."""


@dataclass(slots=True)
class SlotTask:
    """A shard that this node has accepted. It waits for its inputs, then for a slot, then runs."""

    tenant: Hashable
    """The coordinator that offered the task. At equal priority, tenants share the slots evenly."""
    priority: int
    work_ns: Duration
    taken_at: Instant = 0
    ready: bool = False
    fed_ns: Duration = 0
    """Time that the task's inputs took to arrive, used as the cost of moving it to another node."""
    begun_at: Instant = 0
    proposed_at: Instant | None = None
    """Time at which the task was proposed for an idle node, or None if it has not been."""
    begins_at: Instant | None = None
    """Time at which a pipeline stage expects its inputs, or None if the task is not in a pipeline.

    A slot is reserved from that time for `KEPT_RUNS` times the task's run time, but no longer than
    `KEPT_MAX_NS`.
    """
    is_first: bool = False
    """Whether the task is the first stage of its pipeline, so that the pipeline has not started."""


class SlotSchedule(Generic[Key]):
    """Queues a node's tasks and decides which of them start in its slots.

    Among the tasks whose inputs are ready, the highest priority starts first. Ties go to pipeline
    stages, then to the tenant with the fewest running tasks, then to the oldest task, unless its
    tenant is more than `LEAD` starts ahead of another waiting tenant.
    """

    def __init__(self, slots: int, speed: float = 1.0) -> None:
        self.slots = slots
        self.speed = speed
        self._running: dict[Key, SlotTask] = {}
        self._waiting: dict[Key, SlotTask] = {}
        self._holds: dict[tuple[Hashable, int], tuple[Instant, int, Duration]] = {}
        """Slot reservations by (tenant, probe id), each as (expiry, priority, run time)."""
        self._turns: dict[Hashable, int] = {}
        """Number of tasks started for each tenant since the queue was last empty."""
        self.stopping: dict[Hashable, Instant] = {}
        """The tasks that have been removed but still fill a slot, and when each must have ended."""
        self.changes = 0
        """A counter that increases whenever a task is added, started or removed."""
        self.look_at: Instant | None = None
        """Time to call `start` again because a blocking pipeline reservation expires, or None."""

    @property
    def running(self) -> int:
        """The number of slots in use, including those of tasks that are being stopped."""
        return len(self._running) + len(self.stopping)

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    def view(self) -> tuple[Mapping[Key, SlotTask], Mapping[Key, SlotTask]]:
        """Return the running tasks and the waiting tasks, each as a mapping by key."""
        return self._running, self._waiting

    @property
    def holds(self) -> int:
        """The number of slot reservations made for probes."""
        return len(self._holds)

    # --- adding and removing tasks --------------------------------------------------------------

    def add(self, key: Key, task: SlotTask) -> None:
        """Queue an accepted task, which replaces one of its tenant's slot reservations if any."""
        self._admit(task.tenant)
        self._waiting[key] = task
        self.changes += 1
        held = next((hold for hold in self._holds if hold[0] == task.tenant), None)
        if held is not None:
            del self._holds[held]

    def _admit(self, tenant: Hashable) -> None:
        """Give a new or returning tenant the highest start count, so that idling earns no
        credit.
        """
        tasks = chain(self._waiting.values(), self._running.values())
        if all(task.tenant != tenant for task in tasks):
            self._turns[tenant] = max(self._turns.values(), default=0)

    def ready(self, key: Key, now: Instant) -> None:
        """Mark a waiting task as ready to start because all its inputs have arrived."""
        task = self._waiting.get(key)
        if task is not None:
            task.ready = True
            task.fed_ns = now - task.taken_at

    def expect(self, key: Key, begins_at: Instant) -> None:
        """Update the time at which a waiting pipeline stage expects its inputs."""
        if key in self._waiting:
            self._waiting[key].begins_at = begins_at

    def mark_first(self, key: Key) -> None:
        """Mark a task as the first stage of a pipeline, so that earlier pipelines go before it."""
        self._waiting[key].is_first = True

    def end(self, key: Key) -> None:
        """Remove a task that has finished or is no longer wanted, and free its slot."""
        self.changes += 1
        if self._running.pop(key, None) is None:
            self._waiting.pop(key, None)
        if not self._waiting:
            self._turns.clear()

    def mark_stopped(self, name: Hashable) -> None:
        """Free the slot of a task in `stopping`, whose program has now ended."""
        del self.stopping[name]
        self.changes += 1

    def rename(self, key: Key, new: Key, tenant: Hashable) -> None:
        """Give a task a new key and tenant after another coordinator has taken over its job."""
        self._admit(tenant)
        for tasks in (self._running, self._waiting):
            if key in tasks:
                tasks[new] = replace(tasks.pop(key), tenant=tenant)

    # --- starting tasks -------------------------------------------------------------------------

    def start(self, now: Instant, affords: Callable[[Key], bool] = lambda _: True) -> Iterator[Key]:
        """Start ready tasks while slots are free, and yield the key of each.

        `affords` returns whether the node has enough power for a task. A task that it rejects stays
        queued and does not block the tasks behind it.
        """
        self.look_at = None
        if self.running >= self.slots:
            return
        ready = [key for key, task in self._waiting.items() if task.ready]
        while ready and self.running < self.slots:
            key = ready[0] if len(ready) == 1 else self._next(ready)
            ready.remove(key)
            if self._blocks_pipeline(self._waiting[key], now) or not affords(key):
                continue
            task = self._running[key] = self._waiting.pop(key)
            task.begun_at = now
            self.changes += 1
            self._turns[task.tenant] = self._turns.get(task.tenant, 0) + 1
            yield key

    def _next(self, ready: list[Key]) -> Key:
        first = self._waiting[ready[0]]
        for task in self._waiting.values():
            if (
                task.tenant != first.tenant
                or task.priority != first.priority
                or task.begins_at is not None
            ):
                break
        else:
            return ready[0]  # fast path: all tasks rank equally, as in a batch of shards
        busy = Counter(task.tenant for task in self._running.values())
        tenants = (self._waiting[key].tenant for key in ready)
        turns = {tenant: self._turns.get(tenant, 0) for tenant in tenants}
        most = min(turns.values()) + LEAD

        def rank(key: Key) -> tuple[int, ...]:
            task = self._waiting[key]
            is_part = task.begins_at is not None
            return (
                -task.priority,
                not is_part,
                task.is_first,
                busy[task.tenant],
                max(0, turns[task.tenant] - most),
            )

        return min(ready, key=rank)

    def _blocks_pipeline(self, task: SlotTask, now: Instant) -> bool:
        """Return whether starting `task` now would leave no slot for an upcoming pipeline stage.

        Once the task has waited for `KEPT_MAX_NS`, only stages that were queued before it can block
        it. Pipelines that have started never wait for each other, because that could deadlock.
        """
        if task.begins_at is not None and not task.is_first:
            return False
        if all(other.begins_at is None for other in self._waiting.values()):
            return False
        ends_at = now + int(task.work_ns / self.speed)
        is_passed = not task.is_first and now < task.taken_at + KEPT_MAX_NS
        before = takewhile(lambda other: is_passed or other is not task, self._waiting.values())
        kept = [
            other
            for other in before
            if other.begins_at is not None and not other.ready and other.priority >= task.priority
            if other.begins_at < ends_at and now < self._lapses_at(other)
        ]
        begins = [max(now, other.begins_at or 0) for other in kept]
        spans = [(at, other.work_ns) for at, other in zip(begins, kept, strict=True)]
        spans += [(running.begun_at, running.work_ns) for running in self._running.values()]
        busy = [(start, start + int(work_ns / self.speed)) for start, work_ns in spans]
        if all(sum(start <= at < end for start, end in busy) < self.slots for at in begins):
            return False
        lapse = min(self._lapses_at(other) for other in kept)
        self.look_at = lapse if self.look_at is None else min(self.look_at, lapse)
        return True

    def _lapses_at(self, part: SlotTask) -> Instant:
        """Return the time at which the slot reservation of a pipeline stage expires."""
        return (part.begins_at or 0) + min(KEPT_RUNS * part.work_ns, KEPT_MAX_NS)

    # --- when slots are free --------------------------------------------------------------------

    def hold(
        self, tenant: Hashable, ask: int, priority: int, work_ns: Duration, until: Instant
    ) -> bool:
        """Reserve a slot for probe `ask` until the tenant offers a task or `until` is reached.

        Return False, and reserve nothing, if there are already `HOLDS_MAX` reservations.
        """
        if len(self._holds) >= HOLDS_MAX:
            return False
        self._holds[tenant, ask] = (until, priority, work_ns)
        return True

    def free_ns(self, now: Instant, priority: int = 0) -> list[Duration]:
        """Return the time until each slot is free for a new task of `priority`, soonest first.

        Running tasks count, as do waiting tasks and reservations of at least that priority. At most
        `BID_SLOTS_MAX` slots are listed.
        """
        times = self._busy(now)
        if not times:
            return []
        ahead = [task.work_ns for task in self._waiting.values() if task.priority >= priority]
        if self._holds:
            for hold in [hold for hold, (until, _, _) in self._holds.items() if until <= now]:
                del self._holds[hold]
            ahead += [work for _, first, work in self._holds.values() if first >= priority]
        for work_ns in ahead:
            heapq.heapreplace(times, times[0] + int(work_ns / self.speed))
        return sorted(times)[:BID_SLOTS_MAX]

    def stealable(
        self,
        speed: float,
        away_ns: Duration,
        now: Instant,
        able: Callable[[Key], bool] = lambda _: True,
    ) -> Key | None:
        """Pick the waiting task that gains most by moving to an idle node, for work stealing.

        A task is picked once until `withdraw_proposals`, and stays queued here until `end`.

        Args:
            speed: The idle node's speed.
            away_ns: Time until the idle node could start, without the transfer of the inputs.
            able: Returns whether the idle node can run a task.

        Returns:
            The task's key, or None if no task would gain enough.
        """
        best = None
        most_ns = 0
        times = self._busy(now)
        for key, task in self._waiting.items() if times else ():
            ends_ns = times[0] + int(task.work_ns / self.speed)
            heapq.heapreplace(times, ends_ns)
            run_there_ns = int(task.work_ns / speed)
            moving_ns = away_ns + task.fed_ns
            gain_ns = ends_ns - moving_ns - run_there_ns
            if not task.ready:  # inputs in flight would be transferred twice
                continue
            if task.proposed_at is not None:
                continue
            if gain_ns <= max(most_ns, moving_ns // 2, run_there_ns // STEAL_GAIN_DIVISOR):
                continue
            if able(key):
                best = key
                most_ns = gain_ns
        if best is not None:
            self._waiting[best].proposed_at = now
        return best

    def withdraw_proposals(self, made_by: Instant) -> bool:
        """Make the tasks proposed by `made_by` stealable again; return whether there were any."""
        tasks = [
            task
            for task in self._waiting.values()
            if task.proposed_at is not None and task.proposed_at <= made_by
        ]
        for task in tasks:
            task.proposed_at = None
        return bool(tasks)

    def _busy(self, now: Instant) -> list[Duration]:
        """Return a heap of the time until each slot finishes its running task.

        Idle slots appear as 0, and at most `BID_SLOTS_MAX` of them are included.
        """
        times = [0] * min(max(0, self.slots - self.running), BID_SLOTS_MAX)
        times += [max(0, ends_at - now) for ends_at in self.stopping.values()]
        for task in self._running.values():
            times.append(left_ns(int(task.work_ns / self.speed), now - task.begun_at))
        heapq.heapify(times)
        return times


def left_ns(expected_ns: Duration, done_ns: Duration) -> Duration:
    """Estimate the remaining time of a run that should take `expected_ns` and has run `done_ns`.

    The estimate is pessimistic: never less than the mean of the two arguments. This offsets the
    winner's curse. A coordinator picks the earliest of many bids, which is the one most likely to
    be too optimistic.
    """
    return max(expected_ns - done_ns, (expected_ns + done_ns) // 2)
