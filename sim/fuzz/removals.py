"""Adds the removal of a job to a seed's scenario, and changes nothing else in it."""

from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import Remove
from sim.scenario.schema import Scenario

REMOVALS_FIRST_SEED = 5_000
"""First seed within each million that removes a job. Tests rely on the scenarios of lower ones."""

REQUESTS = 4
"""Number of requests during the faults. Those that find the job running have no effect."""


def with_removal(rng: Random, scenario: Scenario) -> Scenario:
    """Try to remove one job a few times during the faults, and once early in the recovery."""
    assert scenario.liveness is not None
    end_ns = parse_duration(scenario.liveness.at)
    jobs = [job for job in scenario.jobs if not job.count and parse_duration(job.at) < end_ns]
    if not jobs:
        return scenario
    job = rng.choice(jobs)
    times_ns = [rng.uniform(parse_duration(job.at), end_ns) + SECOND for _ in range(REQUESTS)]
    times_ns.append(end_ns + parse_duration(scenario.liveness.within) / 4)
    requests = (Remove(job=job.name, at=format_seconds(at / SECOND)) for at in sorted(times_ns))
    return replace(scenario, timeline=(*scenario.timeline, *requests))
