"""Question: how long do jobs take on satellites whose batteries limit their work?

Method: jobs arrive at random satellites, with pauses in which idle nodes fall silent. The benchmark
`quiet-releases` runs this experiment under two releases with the same starting charge, so it uses
only what both have.

Expectation: jobs take at most 5% longer than in the latest release.
"""

from random import Random
from statistics import mean, median

from protocols.cid import cid_of
from protocols.types import SECOND
from sim.scenario.actions import Submit
from sim.scenario.workload import job_files, modelled_job
from sim.world import World

JOBS = 6
"""Number of jobs in a run. Each has a shard for every satellite."""

SCENARIO = {
    "constellation": "D:1400:53:10/1/0",
    "stations": ["London"],
    "epoch": "2026-03-20T12:00:00Z",
    "duration": "30m",
    "sample_every": "10m",
    "invariants": False,
    "node": {"craft": "odc", "roster": "all"},
}
"""The scenario that the experiment runs in."""


def experiment(world: World) -> dict[str, float]:
    rng = Random(world.seed)
    satellites = [name for name in world.hosts if name not in SCENARIO["stations"]]
    jobs = []
    for number in range(JOBS):
        world.run_for(round(rng.uniform(40, 100) * SECOND))
        source = rng.choice(satellites)
        submit = Submit(source=source, sink=source, shards=10, estimate_s=70.0)
        inputs, model = job_files(world.seed, submit, number)
        spec = modelled_job(submit, world.host(source).id, [*map(cid_of, inputs)], cid_of(model))
        jobs.append(world.submit(source, spec, [*inputs, model]))
    times = []
    for job in jobs:
        while (view := world.job(job)) is None or not view.row.ended_at:
            world.run_for(SECOND)
        times.append((view.row.ended_at - view.row.submitted_at) / SECOND)
    return {"job_mean_s": mean(times), "job_median_s": median(times), "job_max_s": max(times)}
