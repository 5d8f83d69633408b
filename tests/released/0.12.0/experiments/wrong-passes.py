"""Question: how much longer does a job take, and how much work is repeated, if passes differ from
their prediction?

Method: four satellites without lasers fly in two sun-synchronous planes at 525 km, and pass over
one polar station once in most orbits. The station runs no shards, and submits a job with 8 shards
of 10 minutes. The start and the end of every pass move independently by up to two minutes, earlier
or later, and one pass in ten is lost. The same job then runs in a second mesh whose nodes know the
true passes, including which are lost. The seed chooses the time of day and the errors. Sweep
`truth.jitter` or `truth.shift`, and `truth.lost`, to plot the cost.

Expectation: the job never fails. In the median of 20 seeds, it takes at most 1.1 times as long as
in the second mesh if no pass is lost, and 1.25 times as long if one in ten is. No shard runs twice
unless a pass is lost.
"""

from math import inf

from meshd.scheduler.jobs.states import JobStatus
from protocols.types import HOUR, MINUTE
from sim.scenario.actions import Submit
from sim.world import World, submit_job

STATION = "Svalbard"
"""The ground station, which submits the job and receives its results."""

HOURS = 24
"""Simulated duration of the run, in hours."""

JOB = Submit(source=STATION, sink=STATION, shards=8, estimate_s=600.0, deadline_s=20 * 3_600)
"""The job that each of the two meshes runs."""

SCENARIO = {
    "constellation": "D:525:sso:4/2/1",
    "stations": [f"{STATION}=78.2,15.4"],
    "epoch_within": "24h",
    "duration": f"{HOURS}h",
    "sample_every": "1h",
    "link": {"isl": "none", "min_elevation_deg": 10.0},
    "node": {"roster": "all", "ground_slots": 0},
    "truth": {"jitter": "120s", "lost": 0.1},
    "expect": {"jobs_completed": 1, "shards_rerun_known": 0},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    informed = World(world.seed, world.options.truth, world.now, world.options)
    for host in world.hosts.values():
        informed.add(host.name, host.config.site, host.config.work, host.speed)
    informed.start()
    minutes = _job_minutes(world)
    known = _job_minutes(informed)
    return {
        "job_minutes": minutes,
        "job_minutes_known": known,
        "job_time_ratio": minutes / known,
        "shards_rerun_known": informed.shard_runs.total() - len(informed.shard_runs),
    }


def _job_minutes(world: World) -> float:
    """Run the job in one mesh and return its duration, which is infinite if it fails."""
    end = world.now + HOURS * HOUR
    world.run_for(MINUTE)
    job = submit_job(world, JOB)
    world.run_for(MINUTE)
    while (view := world.job(job)) and not view.row.ended_at and world.now < end - MINUTE:
        world.run_for(MINUTE)
    if view is None or view.row.status is not JobStatus.COMPLETED:
        return inf
    for name in world.hosts:  # The idle rest of the day would take most of the CPU time.
        world.kill(name)
    return (view.row.ended_at - view.row.submitted_at) / MINUTE
