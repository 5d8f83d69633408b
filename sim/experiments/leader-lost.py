"""Question: how much long work is done twice when the daemons that lead its jobs are lost?

Method: Iridium's 66 satellites. Five of them, far apart, take a job of four shards of 1 min each,
with three guardians and the result due at a satellite that comes to no harm. Half-way those five
are lost for good, one every 4 s. Workers are looked at each second. What the five had done
themselves is lost with them, whoever leads (`own`, a share of the work); what else was worked
beyond what the shards take was done twice (`twice`).

Expectation: all other holders go on, and the next leaders take them as they are: nothing is done
twice. No job is lost, and no result is accepted twice.
"""

from __future__ import annotations

from functools import partial

from meshd.jobs.states import JobStatus
from protocols.types import SECOND
from sim.scenario.actions import Submit
from sim.world import World, submit_job

JOBS = 5
SHARDS = 4
SHARD_S = 60
LOST_S = 30
LOSS_EVERY_S = 4
DEADLINE_S = 150

SCENARIO = {
    "constellation": "iridium",
    "duration": "3m",
    "sample_every": "3m",
    "node": {"roster": "all"},
    "expect": {"completed": JOBS, "accepted_twice": 0, "twice_max": 0.01},
}


def experiment(world: World) -> dict[str, float]:
    world.checker = None  # the swarm tries the laws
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
