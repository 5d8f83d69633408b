"""Question: how much of a long job's work is repeated when the job's leader is lost?

Method: five of Iridium's 66 satellites, far apart, each accept a job with four shards of 1 min and
three guardians. Results go to a satellite that does not fail. Halfway through, the five leaders are
killed permanently, one every 4 s. Running shards are sampled every second. Work that ran on the
five leaders themselves is lost with them in any case, and is reported as `own`. Any other work
beyond what the shards need was repeated, and is reported as `twice`. Both are fractions of the work
needed.

Expectation: shards on all other nodes keep running, and the new leaders adopt them, so no work is
repeated. No job is lost, and no result is accepted twice.
"""

from functools import partial

from meshd.scheduler.jobs.states import JobStatus
from protocols.types import SECOND
from sim.scenario.actions import Submit
from sim.world import World, submit_job

JOBS = 5
"""Number of jobs, each with a different leader."""

SHARDS = 4
"""Number of shards in each job."""

SHARD_S = 60
"""Run time of each shard, in seconds."""

LOST_S = 30
"""Seconds from the submission of the jobs until the first leader is killed."""

LOSS_EVERY_S = 4
"""Seconds between the failures of successive leaders."""

DEADLINE_S = 150
"""Deadline of each job, in seconds after its submission."""

SCENARIO = {
    "constellation": "iridium",
    "duration": "3m",
    "sample_every": "3m",
    "node": {"roster": "all"},
    "expect": {"completed": JOBS, "accepted_twice": 0, "twice_max": 0.01},
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    world.checker = None  # Skip the invariant checks; the fuzzer covers them.
    world.run_for(10 * SECOND)
    satellites = list(world.hosts)
    leaders = satellites[::13][:JOBS]
    sinks = satellites[6::13]
    began = world.now
    jobs = [
        submit_job(world, _long(leader, sink), guardians=3)
        for leader, sink in zip(leaders, sinks, strict=True)
    ]
    for number, leader in enumerate(leaders):
        at = began + (LOST_S + number * LOSS_EVERY_S) * SECOND
        world.at(at, partial(world.kill, leader))
    busy_s = own_s = 0
    while world.now < began + DEADLINE_S * SECOND:
        world.run_for(SECOND)
        busy_s += sum(len(host.runs) for host in world.hosts.values())
        own_s += sum(len(world.hosts[leader].runs) for leader in leaders)
    views = [view for job in jobs if (view := world.job(job))]
    done = [view for view in views if view.row.status is JobStatus.COMPLETED]
    logs = [world.recorder.jobs[job] for job in jobs]
    took = [view.row.ended_at - view.row.submitted_at for view in done]
    wanted_s = JOBS * SHARDS * SHARD_S
    return {
        "completed": len(done),
        "accepted_twice": sum(max(0, log.reports["delivered"] - SHARDS) for log in logs),
        "anew": sum(log.reports["offered"] for log in logs) - JOBS * SHARDS,
        "twice": (busy_s - own_s) / wanted_s - 1,
        "own": own_s / wanted_s,
        "took_s": sum(took) / SECOND / max(1, len(took)),
    }


def _long(leader: str, sink: str) -> Submit:
    return Submit(
        source=leader,
        sink=sink,
        shards=SHARDS,
        estimate_s=SHARD_S,
        deadline_s=DEADLINE_S,
        model_bytes=1_000,
        input_bytes=1_000,
    )
