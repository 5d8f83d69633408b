"""An upper bound on the share of jobs that a fleet can complete on time, under any scheduler.

A job can run only from the first contact of its source until the last contact in which its result
can return. Within those times, the processor demand criterion of real-time scheduling applies: the
jobs that lie within a window cannot use more slot-seconds or GPU-seconds than the fleet has in it.
The bound ignores the sizes of data, the rates of links and power, which can only delay jobs.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from meshd.routing.availability import PATIENCE, AwaitedRole
from protocols.types import SECOND, Instant
from sim.drivers.scripts.miss_limit import planned_jobs
from sim.scenario.actions import Submit
from sim.scenario.hardware import computers_of
from sim.scenario.schedule import ScheduledAction
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.sweep.sizing.coverage import SLACK_S, is_planned, links_of
from sim.sweep.sizing.served import served_requests

CUTS_MAX = 40
"""Maximum number of instants at which windows begin and end. More only tighten the bound."""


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

    def fits(self, speed: float) -> bool:
        """Return whether the job can meet its deadline if it never waits for a slot."""
        return self.span_s / speed <= self.due_s - self.arrival_s + SLACK_S


class Ceiling(NamedTuple):
    """The highest share of jobs that can be on time, and the main cause of the other jobs."""

    on_time: float = 1.0
    cause: str = ""
    """The main cause of late jobs, or "" if no bound can be proved for the scenario."""
    seed: int | None = None
    epoch: str = ""
    """The start time for which the bound holds, which `seed` has chosen."""


def ceiling_of(scenario: Scenario, topology: Topology, steps: Sequence[ScheduledAction]) -> Ceiling:
    """Return the bound for a run with the given schedule. It is 1 where none can be proved.

    Args:
        topology: The result of `with_truth` for the seed of the schedule.
    """
    if served := served_requests(scenario, topology, steps):
        late = served.hopeless()
        cause = max(("no_contact", "too_long"), key=late.__getitem__)
        return Ceiling((len(served.requests) - late.total()) / len(served.requests), cause)
    jobs = demands_of(scenario, topology, steps)
    if not jobs:
        return Ceiling()
    computers = [each for each in computers_of(scenario, topology).values() if each.slots]
    fastest = max((each.speed for each in computers), default=np.inf)
    due = [(job, d) for job, d in jobs if d.due_s <= scenario.duration_ns / SECOND]
    short = [(job, demand) for job, demand in due if demand.fits(fastest)]
    feasible = [d for d in _within_contacts(scenario, topology, short) if d.fits(fastest)]
    on_gpus = [each._replace(work_s=each.work_s * each.gpus) for each in feasible if each.gpus]
    crowded = {
        "slots": misses_at_least(feasible, sum(each.slots * each.speed for each in computers)),
        "gpus": misses_at_least(on_gpus, sum(each.gpus * each.speed for each in computers)),
    }
    hopeless = {"too_long": len(due) - len(short), "no_contact": len(short) - len(feasible)}
    misses = sum(hopeless.values()) + max(crowded.values())
    cause, _ = max((crowded | hopeless).items(), key=lambda item: item[1])
    return Ceiling((len(jobs) - misses) / len(jobs), cause)


def demands_of(
    scenario: Scenario, topology: Topology, steps: Sequence[ScheduledAction]
) -> list[tuple[Submit, JobDemand]]:
    """Return every job of a run with its demand, or nothing if only a simulation can tell.

    Any other action of the timeline may change speeds or orbits, or add requests that count in
    `on_time`.
    """
    has_actions = any(not isinstance(action, Submit) for action in scenario.timeline)
    if has_actions or not is_planned(scenario, topology):
        return []
    computers = computers_of(scenario, topology).values()
    gpu_mb = max((each.gpu_memory_mb for each in computers if each.slots), default=1)
    jobs = planned_jobs(scenario, steps)
    return [(job, _demand(job, at - scenario.start, gpu_mb)) for at, job in jobs]


def _within_contacts(
    scenario: Scenario, topology: Topology, jobs: Sequence[tuple[Submit, JobDemand]]
) -> Iterator[JobDemand]:
    """Yield each demand with the first and the last time at which its shards can run."""
    link = links_of(scenario, topology, computers_of(scenario, topology))
    for job, demand in jobs:
        if not demand.work_s:  # It may need no node at all, or have a later deadline.
            yield demand
            continue
        due_s = demand.due_s
        returns_s = (link(name, sends=False).latest_s(due_s) for name in _receivers(job))
        first_s = link(job.source, sends=True).earliest_s(demand.arrival_s)
        yield demand._replace(arrival_s=first_s, due_s=min(returns_s, default=due_s))


def _receivers(job: Submit) -> Iterator[str]:
    """Yield the nodes that must hear from a job's last shard before the job can complete.

    A job with enough time replaces a missing sink by its coordinator, which may be any guardian.
    """
    if job.deadline_s * SECOND <= PATIENCE[AwaitedRole.SINK].restart_ns:
        yield job.sink
    if job.guardians == 1:
        yield job.source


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
