"""Question: how many results does radiation corrupt, and what does it cost to detect them?

Method: 66 satellites at 780 km suffer 14 single-event upsets per hour of computing, and ten times
as many over the South Atlantic Anomaly. Real rates are far lower: one in 1e4 to 1e7 hours. Six jobs
with 48 shards of 10 s run one after another in each verification mode: "none", "dup" and "vote:3".
A result is wrong if it differs from the correct output for its inputs.

Expectation: without verification, a few percent of the results are wrong. With verification none
is, because two corrupted runs do not produce the same output. "dup" runs each shard twice, and once
more if the two outputs differ.
"""

from protocols.types import SECOND, JobId
from sim.engine.modelled_shards import expected_outputs
from sim.scenario.actions import Submit
from sim.world import World, submit_job

CHECKS = {"none": "none", "dup": "dup", "vote_3": "vote:3"}
"""The job's `verify` setting for each mode, keyed by the suffix of the mode's metric names."""

JOBS = 6
"""Number of jobs that run in each verification mode."""

SHARDS = 48
"""Number of shards in each job."""

PERIOD_S = 60
"""Seconds that each job is given before its results are checked and the next is submitted."""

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
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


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
