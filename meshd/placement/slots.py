"""The slots of a node: what they run, in which order waiting work begins, and when they are free.

`SlotSchedule` answers the probes of schedulers, decides what starts, and picks the work that an
idle node may have. Work is named by keys of the caller's.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain, takewhile
from typing import Generic, TypeVar

from meshd.core.revision import REVISION
from protocols.bounds import BID_SLOTS_MAX
from protocols.types import MINUTE, Duration, Instant

Key = TypeVar("Key", bound=Hashable)

HOLDS_MAX = 1_024
"""Slots held for schedulers that have probed; beyond it the bid is "holds-full"."""

DOUBT = 2
"""Work is given away if it gains one part in so many of its run: estimates may be wrong, and a
slower node makes more of that.
"""

LEAD = 4
"""In order of arrival jobs are done sooner on average; beyond so many turns owners share alike."""

KEPT_RUNS = 4
KEPT_MAX_NS = MINUTE
"""How long a slot is kept at most for a part of a pipeline that is late."""


@dataclass(slots=True)
class SlotTask:
    """Work taken on: it waits for its inputs, then for a slot, and runs."""

    tenant: Hashable
    """The scheduler it is for: those with work of one priority here share the slots evenly."""
    priority: int
    work_ns: Duration
    taken_at: Instant = 0
    ready: bool = False
    fed_ns: Duration = 0
    """How long its inputs took to come: as long as they would take to another node."""
    begun_at: Instant = 0
    offered_away: bool = False
    """An idle node is to have it, if its scheduler agrees."""
    begins_at: Instant | None = None
    """Of a part of a pipeline: when its inputs are expected. A slot is kept for it from then on,
    for `KEPT_RUNS` times its run, and `KEPT_MAX_NS` at most."""
    is_first: bool = False
    """Of its pipeline, which so has not begun."""


class SlotSchedule(Generic[Key]):
    """Starts what is ready: the highest priority, then parts of pipelines, then the tenant with the
    fewest slots, then the oldest, unless its tenant has had `LEAD` more turns than one that waits.
    """

    def __init__(self, slots: int, speed: float = 1.0, revision: int = REVISION) -> None:
        self._revision = revision
        self.slots = slots
        self.speed = speed
        self._running: dict[Key, SlotTask] = {}
        self._waiting: dict[Key, SlotTask] = {}
        self._holds: dict[tuple[Hashable, int], tuple[Instant, int, Duration]] = {}
        """By scheduler and probe: until when, of what priority, how much work."""
        self._turns: dict[Hashable, int] = {}
        """How often work of each tenant has begun, while there was any to wait."""
        self.changes = 0
        """How often work has come, begun or gone."""
        self.look_at: Instant | None = None
        """When a slot is kept no more that other work waits for."""

    @property
    def running(self) -> int:
        return len(self._running)

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    def view(self) -> tuple[Mapping[Key, SlotTask], Mapping[Key, SlotTask]]:
        """The tasks that run, and those that wait."""
        return self._running, self._waiting

    @property
    def holds(self) -> int:
        return len(self._holds)

    # --- what happens ---------------------------------------------------------------------------

    def add(self, key: Key, task: SlotTask) -> None:
        """Work is accepted. A slot held for its scheduler becomes this one."""
        self._admit(task.tenant)
        self._waiting[key] = task
        self.changes += 1
        held = next((hold for hold in self._holds if hold[0] == task.tenant), None)
        if held is not None:
            del self._holds[held]

    def _admit(self, tenant: Hashable) -> None:
        """A tenant that comes, or comes back, counts as having had as many turns as any other."""
        tasks = chain(self._waiting.values(), self._running.values())
        if all(task.tenant != tenant for task in tasks):
            self._turns[tenant] = max(self._turns.values(), default=0)

    def ready(self, key: Key, now: Instant) -> None:
        """All that the work needs is here."""
        task = self._waiting.get(key)
        if task is not None:
            task.ready, task.fed_ns = True, now - task.taken_at

    def expect(self, key: Key, begins_at: Instant) -> None:
        """The inputs of a part of a pipeline are expected at another time."""
        if key in self._waiting:
            self._waiting[key].begins_at = begins_at

    def mark_first(self, key: Key) -> None:
        """It begins a pipeline: parts of those that came before it go first."""
        self._waiting[key].is_first = self._revision >= 2

    def end(self, key: Key) -> None:
        """The work has run, or is not wanted any more."""
        self.changes += 1
        if self._running.pop(key, None) is None:
            self._waiting.pop(key, None)
        if not self._waiting:
            self._turns.clear()

    def rename(self, key: Key, new: Key, tenant: Hashable) -> None:
        """The same work, for another scheduler."""
        self._admit(tenant)
        for tasks in (self._running, self._waiting):
            if key in tasks:
                tasks[new] = replace(tasks.pop(key), tenant=tenant)

    # --- what begins ----------------------------------------------------------------------------

    def start(self, now: Instant, affords: Callable[[Key], bool] = lambda _: True) -> Iterator[Key]:
        """What begins now, while there are slots, and power for it: work that there is too little
        power for lets other work go first.
        """
        self.look_at = None
        if len(self._running) >= self.slots:
            return
        ready = [key for key, task in self._waiting.items() if task.ready]
        while ready and len(self._running) < self.slots:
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
            return ready[0]  # all rank alike, as in a bundle
        busy = Counter(task.tenant for task in self._running.values())
        tenants = (self._waiting[key].tenant for key in ready)
        turns = {tenant: self._turns.get(tenant, 0) for tenant in tenants}
        most = min(turns.values()) + LEAD

        def rank(key: Key) -> tuple[int, ...]:
            task = self._waiting[key]
            is_part = task.begins_at is not None and self._revision >= 2
            return (
                -task.priority,
                not is_part,
                task.is_first,
                busy[task.tenant],
                max(0, turns[task.tenant] - most),
            )

        return min(ready, key=rank)

    def _blocks_pipeline(self, task: SlotTask, now: Instant) -> bool:
        """Whether work would still run when a part of a pipeline gets its inputs, and no slot be
        left then; after `KEPT_MAX_NS` only parts that came before it count. Pipelines that have
        begun do not wait for each other: two of them could do so in a ring.
        """
        if task.begins_at is not None and not task.is_first:
            return False
        if all(other.begins_at is None for other in self._waiting.values()):
            return False
        ends_at = now + int(task.work_ns / self.speed)
        is_passed = self._revision >= 2 and not task.is_first and now < task.taken_at + KEPT_MAX_NS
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
        """When its slot is kept no more."""
        runs = KEPT_RUNS if self._revision >= 2 else 1
        return (part.begins_at or 0) + min(runs * part.work_ns, KEPT_MAX_NS)

    # --- when slots are free --------------------------------------------------------------------

    def hold(
        self, tenant: Hashable, ask: int, priority: int, work_ns: Duration, until: Instant
    ) -> bool:
        """Keep a slot for a scheduler until it offers work or the time is over; False: too many."""
        if len(self._holds) >= HOLDS_MAX:
            return False
        self._holds[tenant, ask] = (until, priority, work_ns)
        return True

    def free_ns(self, now: Instant, priority: int = 0) -> list[Duration]:
        """When slots are free for more work of a priority, from now on, soonest first; at most
        `BID_SLOTS_MAX`.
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
        """The waiting work that would gain most, and enough, on an idle slot of such a speed that
        is able to do it, and could begin after `away_ns`. It is named once, and stays until `end`.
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
            if not task.ready or task.offered_away:  # inputs on their way would have to come twice
                continue
            if gain_ns <= max(most_ns, moving_ns // 2, run_there_ns // DOUBT):
                continue
            if able(key):
                best = key
                most_ns = gain_ns
        if best is not None:
            self._waiting[best].offered_away = True
        return best

    def _busy(self, now: Instant) -> list[Duration]:
        """A heap of when each slot has done what it runs; at most `BID_SLOTS_MAX` idle ones."""
        times = [0] * min(max(0, self.slots - len(self._running)), BID_SLOTS_MAX)
        for task in self._running.values():
            times.append(left_ns(int(task.work_ns / self.speed), now - task.begun_at))
        heapq.heapify(times)
        return times


def left_ns(expected_ns: Duration, done_ns: Duration) -> Duration:
    """How much longer a run will take that was expected to take so long, and has run so long.

    At least half of the two together: a scheduler that asks many nodes believes the one that says
    it is free soonest, and that one is most often wrong.
    """
    return max(expected_ns - done_ns, (expected_ns + done_ns) // 2)
