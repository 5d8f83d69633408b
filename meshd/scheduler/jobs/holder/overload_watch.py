"""The holder's part in giving up whole jobs in overload.

A job fails if one shard is late, so the time of its other shards is then wasted. The holder reports
such a shard as `Overloaded`, and the coordinator has all holders serve the job last.
"""

from collections import Counter
from collections.abc import Hashable, Mapping

from meshd.core import Effect
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.placement.slot_plan import SlotPlan
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from protocols.delays import Overloaded
from protocols.features import V12
from protocols.types import Instant, JobId, NodeId

WAIT_MARGIN = 0.4
"""Fraction by which a new shard's wait is overstated if its owner overloads this node.

Lasting overload would otherwise leave no job any slack, and the least delay would fail one that has
almost finished. The shorter queue costs little, since the jobs that were given up fill idle slots.
"""


class OverloadWatch:
    """Reports each job that has a late shard in this node's queue, once."""

    def __init__(
        self,
        held: Mapping[Lease, HeldShard],
        schedule: SlotSchedule[Lease],
        messenger: JobMessenger,
        gaps: Gaps,
        context: NodeContext,
    ) -> None:
        self._held = held
        self._schedule = schedule
        self._messenger = messenger
        self._gaps = gaps
        self._cluster = context.cluster
        self._reported: set[str] = set()
        self._overloading: set[Hashable] = set()
        """The owners who have had a job given up, and have had shards waiting here ever since."""

    def give_up(self, scheduler: NodeId, job: JobId) -> None:
        """Let the shards of a coordinator's job count as late."""
        for tasks in self._schedule.view():
            for lease, task in tasks.items():
                if task.job == job and self._held[lease].is_led_by(scheduler):
                    self._schedule.give_up(lease)
                    self._overloading.add(_owner_of(task))

    def check(self, now: Instant) -> list[Effect]:
        """Return the reports that are due. None waits in a gap, as it would then be out of date."""
        if not (self._reported or self._overloading or self._schedule.only_job is None):
            return []
        effects: list[Effect] = []
        _, waiting = self._schedule.view()
        if self._reported or self._overloading:
            self._reported &= {task.job for task in waiting.values()}
            self._overloading &= set(map(_owner_of, waiting.values()))
        ignored = set(self._reported)
        is_overloaded = self._overloading or (waiting and self._schedule.is_overloaded(now))
        while is_overloaded and (lease := self._first_late(ignored, now)):
            ignored.add(lease[0])
            node = self._held[lease].scheduler
            if V12 in advertised_by(self._cluster, node) and not self._gaps.arrival(node, now):
                self._reported.add(lease[0])
                effects.append(self._messenger.send(node, Overloaded(*lease), now))
        return effects

    def _first_late(self, ignored: set[str], now: Instant) -> Lease | None:
        """Return the first ready shard that would be late. Unlike a bid, this plan has no bias."""
        running, waiting = self._schedule.view()
        speed = self._schedule.speed
        busy = [(0, task.size) for task in self._schedule.stopping.values()]
        for task in running.values():
            busy.append((max(0, task.begun_at + int(task.work_ns / speed) - now), task.size))
        plan = SlotPlan(self._schedule.room, busy)
        # The latest start of a shard that was given up is negative.
        ready = {k: t for k, t in waiting.items() if t.ready and t.starts_by > 0}
        for lease in _in_fair_order({k: t for k, t in ready.items() if t.job not in ignored}):
            task = ready[lease]
            plan.place(task.size, int(task.work_ns / speed))
            is_new = task.taken_at + task.fed_ns == now
            margin = WAIT_MARGIN if is_new and _owner_of(task) in self._overloading else 0
            if plan.starts_ns * (1 + margin) > task.starts_by - now:
                return lease
        return None


def _owner_of(task: SlotTask) -> Hashable:
    return task.priority, task.tenant, task.user


def _in_fair_order(tasks: Mapping[Lease, SlotTask]) -> list[Lease]:
    """Return the order of weighted fair queueing, with each user's tasks by their deadlines."""
    owners = dict.fromkeys((task.tenant, task.user) for task in tasks.values())
    users = Counter(tenant for tenant, _ in owners)
    served: dict[Hashable, float] = {}
    ranks = {}
    for lease, task in sorted(tasks.items(), key=lambda each: each[1].starts_by + each[1].work_ns):
        owner = _owner_of(task)
        ranks[lease] = (-task.priority, served.get(owner, 0))
        served[owner] = served.get(owner, 0) + task.weight * task.work_ns * users[task.tenant]
    return sorted(ranks, key=ranks.__getitem__)
