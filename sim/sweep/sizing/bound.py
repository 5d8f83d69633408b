"""An upper bound on the share of jobs that a fleet can complete on time, under any scheduler.

This is the processor demand criterion of real-time scheduling: the jobs that arrive and are due
within a window cannot use more slot-seconds or GPU-seconds than the fleet has in it. The bound
ignores links and power, which can only make more jobs late.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from protocols.types import SECOND, Instant
from sim.drivers.scripts.miss_limit import planned_jobs
from sim.scenario.actions import Submit
from sim.scenario.hardware import computers_of
from sim.scenario.schedule import ScheduledAction
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

CUTS_MAX = 40
"""Maximum number of instants at which windows begin and end. More only tighten the bound."""

SLACK_S = 1e-6
"""Time that is added to every window, so that rounding cannot rule out a fleet that just fits."""


class JobDemand(NamedTuple):
    """The least that one job needs. Its run times are those on a node of speed 1."""

    arrival_s: float
    due_s: float
    work_s: float
    """The total run time of its shards."""
    span_s: float
    """The run time of its longest chain of shards."""
    gpus: float = 0.0
    """The GPUs of each shard. A part counts by its share of the largest GPU."""


class Ceiling(NamedTuple):
    """The highest share of jobs that can be on time, and the main cause of the other jobs."""

    on_time: float = 1.0
    cause: str = ""


def ceiling_of(scenario: Scenario, topology: Topology, steps: Sequence[ScheduledAction]) -> Ceiling:
    """Return the bound for a run with the given schedule. It is 1 where none can be proved.

    Faults may change speeds, and wrong clocks move deadlines, so a run with either has no bound.
    """
    jobs = planned_jobs(scenario, steps)
    has_faults = any(not isinstance(action, Submit) for action in scenario.timeline)
    has_wrong_clocks = scenario.truth and scenario.truth.clock_error != "0s"
    if not jobs or has_faults or has_wrong_clocks or topology.is_lazy:
        return Ceiling()
    computers = [each for each in computers_of(scenario, topology).values() if each.slots]
    gpu_mb = max((each.gpu_memory_mb for each in computers), default=1)
    demands = (_demand(job, at - scenario.start, gpu_mb) for at, job in jobs)
    due = [each for each in demands if each.due_s <= scenario.duration_ns / SECOND]
    fastest = max((each.speed for each in computers), default=np.inf)
    feasible = [d for d in due if d.span_s / fastest <= d.due_s - d.arrival_s + SLACK_S]
    too_long = len(due) - len(feasible)
    on_gpus = [each._replace(work_s=each.work_s * each.gpus) for each in feasible if each.gpus]
    misses = {
        "slots": misses_at_least(feasible, sum(each.slots * each.speed for each in computers)),
        "gpus": misses_at_least(on_gpus, sum(each.gpus * each.speed for each in computers)),
    }
    scarcest, crowded = max(misses.items(), key=lambda item: item[1])
    cause = "too_long" if too_long > crowded else scarcest
    return Ceiling((len(jobs) - too_long - crowded) / len(jobs), cause)


def _demand(job: Submit, after_ns: Instant, gpu_mb: int) -> JobDemand:
    """Return a job's demand. One whose shards come from elsewhere counts as needing nothing."""
    is_known = not (job.workflow or job.published or job.outputs_of or job.reuse)
    shard_s = job.estimate_s if is_known else 0.0
    arrival_s = after_ns / SECOND
    span_s = shard_s * (job.stages + job.gather)
    gpus = job.gpu_memory_mb / gpu_mb if job.gpu_memory_mb else job.gpus or 0
    work_s = shard_s * job.shards_in_all
    return JobDemand(arrival_s, arrival_s + job.deadline_s, work_s, span_s, gpus)


def misses_at_least(demands: Sequence[JobDemand], capacity: float) -> int:
    """Return a lower bound on the number of jobs that miss their deadlines.

    In one window, at best the shortest jobs fit. Windows that do not overlap share no job, so their
    misses add up, and dynamic programming finds the partition of time with the most.

    Args:
        capacity: The sum of the speeds of all slots, or of all GPUs.
    """
    if not demands:
        return 0
    arrival_s, due_s, work_s, *_ = np.array(sorted(demands, key=lambda each: each.work_s)).T
    instants = np.unique([arrival_s, due_s])
    cuts = instants[np.unique(np.linspace(0, len(instants) - 1, CUTS_MAX).round().astype(int))]

    def misses_in(begin_s: float, end_s: float) -> int:
        inside = (arrival_s >= begin_s) & (due_s <= end_s)
        if not inside.any():
            return 0
        length_s = due_s[inside].max() - arrival_s[inside].min() + SLACK_S
        return int((work_s[inside].cumsum() > capacity * length_s).sum())

    most = [0]
    for end_s in cuts[1:]:
        most.append(max(n + misses_in(cut, end_s) for n, cut in zip(most, cuts, strict=False)))
    return most[-1]
