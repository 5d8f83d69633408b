"""A coarse estimate of the share of jobs on time, by greedy list scheduling on the contact plan.

Satellites that lasers or cables join form one pool of slots, within which data moves at no cost.
Each job goes to the pool that returns its result first. The estimate ignores power, memory,
constraints on placement and the overhead of the nodes, and can be too high or too low. It must
therefore never decide a verdict.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf
from statistics import fmean

from sim.scenario.actions import Submit
from sim.scenario.hardware import Computer, computers_of
from sim.scenario.schedule import ScheduledAction
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology
from sim.sweep.sizing.bound import JobDemand, demands_of
from sim.sweep.sizing.coverage import Coverage, links_of
from sim.sweep.sizing.served import served_requests


class _Pool:
    """The slots of connected nodes, all at their mean speed, and the queues of their uplinks."""

    def __init__(self, link: Callable[..., Coverage], speeds: Sequence[float]) -> None:
        self.link = link
        self._speed = fmean(speeds)
        self._free_s = [0.0] * len(speeds)
        """The time from which each slot is free, in ascending order."""
        self.uplink_free_s: dict[str, float] = {}

    def finish_s(self, job: Submit, demand: JobDemand, ready_s: float) -> float:
        """Return the time at which a job would finish on the slots that are free first."""
        width = min(job.shards, len(self._free_s))
        run_s = max(demand.span_s, demand.work_s / width) / self._speed
        return max(ready_s, self._free_s[width - 1]) + run_s

    def reserve(self, job: Submit, ready_s: float, finish_s: float) -> None:
        """Occupy the uplink of a job's source until `ready_s`, and its slots until `finish_s`."""
        self.uplink_free_s[job.source] = ready_s
        self._free_s[: job.shards] = [finish_s] * min(job.shards, len(self._free_s))
        self._free_s.sort()


def estimate_of(
    scenario: Scenario, topology: Topology, steps: Sequence[ScheduledAction]
) -> float | None:
    """Return the estimated share of jobs on time, or None if the schedule does not determine it.

    Args:
        topology: The result of `with_truth` for the seed of the schedule.
    """
    if served := served_requests(scenario, topology, steps):
        return served.estimate()
    jobs = demands_of(scenario, topology, steps)
    if not jobs or not all(demand.work_s for _, demand in jobs):
        return None
    pools = list(_pools_of(scenario, topology, jobs))

    def offer(job: Submit, demand: JobDemand, pool: _Pool) -> tuple[float, float, float]:
        """Return the times at which the result is back, the run ends, and the inputs are up."""
        inputs = job.shards * job.input_bytes / (job.input_compression_ratio or 1)
        outputs = job.shards * (job.output_bytes or 0) / (job.output_compression_ratio or 1)
        begin_s = max(demand.arrival_s, pool.uplink_free_s.get(job.source, 0))
        ready_s = pool.link(job.source, sends=True).earliest_s(begin_s, 8 * inputs)
        finish_s = pool.finish_s(job, demand, ready_s)
        back_s = pool.link(job.sink, sends=False).earliest_s(finish_s, 8 * outputs)
        return back_s, finish_s, ready_s

    on_time = 0
    for job, demand in jobs if pools else ():
        offers = {pool: offer(job, demand, pool) for pool in pools}
        pool, (back_s, finish_s, ready_s) = min(offers.items(), key=lambda item: item[1])
        if back_s <= demand.due_s:
            pool.reserve(job, ready_s, finish_s)
            on_time += 1
    return on_time / len(jobs)


def _pools_of(
    scenario: Scenario, topology: Topology, jobs: Sequence[tuple[Submit, JobDemand]]
) -> Iterator[_Pool]:
    """Yield the pools of a fleet. Each slot of a pool has room for one shard of the mean size."""
    computers = computers_of(scenario, topology)
    cores = fmean(job.cores or 1 for job, _ in jobs)
    gpus = fmean(demand.gpus for _, demand in jobs)

    def speeds(computer: Computer) -> list[float]:
        count = min(computer.slots / cores, computer.gpus / gpus if gpus else inf)
        return [computer.speed] * int(count)

    ends = {name for job, _ in jobs for name in (job.source, job.sink)}
    links = topology.links_during(scenario.start, scenario.end, lasers_only=True)
    for names in _components(topology.names, filter(ends.isdisjoint, links)):
        members = {name: computers[name] for name in sorted(names)}
        if slots := [speed for each in members.values() for speed in speeds(each)]:
            yield _Pool(links_of(scenario, topology, members), slots)


def _components(names: Iterable[str], links: Iterable[tuple[str, str]]) -> list[set[str]]:
    """Return the connected components of a graph."""
    component = {name: {name} for name in names}
    for a, b in links:
        if component[a] is not component[b]:
            component[a] |= component[b]
            component.update(dict.fromkeys(component[b], component[a]))
    return list({id(each): each for each in component.values()}.values())
