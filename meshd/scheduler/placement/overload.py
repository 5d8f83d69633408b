"""Chooses the waiting tasks that a node serves when it cannot meet all their deadlines.

The rule is that of Moore and Hodgson (1968), which leaves the fewest tasks late on one slot. Tasks
are planned in the order of their deadlines. Whenever one would be late, the longest so far is given
up, because that saves the most time for the others.
"""

import heapq
from collections.abc import Container, Sequence
from itertools import groupby
from typing import NamedTuple

from meshd.scheduler.placement.slot_plan import Size, SlotPlan
from protocols.types import Duration


class Demand(NamedTuple):
    """The room and the time that a waiting task needs."""

    priority: int
    size: Size
    run_ns: Duration
    slack_ns: Duration
    """The longest further wait with which the task still meets its deadline."""
    gpu_slots: float = 0.0
    """The task's share of the node's GPUs, expressed in slots."""


def worth_serving(
    demands: Sequence[Demand], plan: SlotPlan, slots: int, kept: Container[int] = ()
) -> list[int]:
    """Return the indices of the tasks that can all be in time, in the order in which to start them.

    No task is given up for one of lower priority. Tasks with GPUs and tasks without wait for
    different things, so neither is given up for the other.

    Args:
        plan: A plan of the running tasks, which cannot be used afterwards.
        slots: The node's slots, among which the time of a task that is given up is divided.
        kept: The tasks that never give way to a shorter one, because that would waste their job.
    """
    order = sorted(range(len(demands)), key=lambda index: _rank(demands[index]))
    served: set[int] = set()
    saved = [0, 0]
    for _, indices in groupby(order, key=lambda index: demands[index].priority):
        heaps: tuple[list[tuple[Duration, int]], ...] = ([], [])
        for index in indices:
            _, size, run_ns, slack_ns, gpu_slots = demands[index]
            has_gpus = gpu_slots > 0
            longest = heaps[has_gpus]
            work_ns = round(run_ns * max(size.slots, gpu_slots))
            plan.advance(size)
            excess_ns = plan.starts_ns - saved[has_gpus] - slack_ns
            if excess_ns > 0:
                gain_ns = -longest[0][0] if longest else 0
                if slack_ns < 0 or gain_ns <= work_ns or gain_ns // slots < excess_ns:
                    continue
                served.remove(heapq.heappop(longest)[1])
                saved[has_gpus] += gain_ns // slots
            plan.place(size, run_ns)
            served.add(index)
            if index not in kept:
                heapq.heappush(longest, (-work_ns, index))
    return [index for index in order if index in served]


def _rank(demand: Demand) -> tuple[int, Duration]:
    return -demand.priority, demand.slack_ns + demand.run_ns
