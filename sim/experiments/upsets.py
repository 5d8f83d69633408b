"""Question: how many results does radiation spoil, and what does it cost to catch them?

Method: 66 satellites at 780 km, and a sky so rough that a quiet hour of computing is struck 14
times, ten times as often over the South Atlantic (a real one: once in 1e4 to 1e7 hours). Six jobs
of 48 shards of 10 s go one after the other through each way of checking: none, "dup", "vote:3". A
result is wrong if it is not what its inputs give.

Expectation: unchecked, some in a hundred are wrong. Checked, none is, since two runs that are
struck do not put out the same; "dup" runs each shard twice and those that differ once more.
"""

from __future__ import annotations

from protocols.types import SECOND, JobId
from sim.engine.modelled_shards import expected_outputs
from sim.scenario.actions import Submit
from sim.world import World, submit_job

CHECKS = {"none": "none", "dup": "dup", "vote_3": "vote:3"}
JOBS = 6
SHARDS = 48
PERIOD_S = 60

SCENARIO = {
    "constellation": "iridium",
    "stations": ["London", "Tokyo", "Nairobi"],
    "duration": "20m",
    "sample_every": "5m",
    "node": {"roster": "all", "slots": 4, "upsets_per_h": 14.0},
    "expect": {
        "wrong_none_min": 0.01,
        "wrong_dup": 0,
        "wrong_vote_3": 0,
        "unfinished": 0,
        "runs_dup_max": 2.5,
    },
}


def experiment(world: World) -> dict[str, float]:
    world.run_for(10 * SECOND)
    found: dict[str, float] = {"unfinished": 0}
    for name, verify in CHECKS.items():
        wrong = runs = 0
        for _ in range(JOBS):
            job = _submit(world, verify)
            world.run_for(PERIOD_S * SECOND)
            view = world.job(job)
            if view is None or view.row.status != "completed":
                found["unfinished"] += 1
                continue
            right = expected_outputs(view.row.spec)
            made = [row.output for row in view.rows[: view.size]]
            wrong += sum(one != other for one, other in zip(made, right, strict=True))
            runs += world.recorder.jobs[job].reports["offered"]
        found[f"wrong_{name}"] = wrong / (JOBS * SHARDS)
        found[f"runs_{name}"] = runs / (JOBS * SHARDS)
    return found


def _submit(world: World, verify: str) -> JobId:
    asked = Submit(source="London", sink="Tokyo", shards=SHARDS, estimate_s=10.0, verify=verify)
    return submit_job(world, asked)
