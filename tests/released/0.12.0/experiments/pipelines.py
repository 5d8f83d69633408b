"""Question: once a pipeline has started on a busy mesh, does it run without stalling?

Method: 24 satellites have one slot each, and background jobs fill three quarters of the slots.
Every 12 s a city submits a model split into four stages. Each stage runs for 5 s, has 2 MB of
weights, and takes the output of the previous stage. Links carry 20 Mb/s. A pipeline is stalled when
it has started and not ended, but none of its stages is running. Without stalls, the four stages
take 20 s.

Expectation: each stage has its slot and its weights before it is needed. The median pipeline stalls
for less than a second in total, and almost none stalls for longer than one stage takes to run.
"""

from meshd.scheduler.jobs.states import Phase
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import MILLISECOND, SECOND, Duration, JobId
from sim.engine.random_streams import random_stream
from sim.scenario.actions import Submit
from sim.world import World, submit_job

CITIES = ["London", "Tokyo", "New York"]
"""The cities that submit jobs."""

PARTS = 4
"""Number of stages in each pipeline."""

PART_S = 5.0
"""Run time of each pipeline stage, in seconds."""

PART_BYTES = 2_000_000
"""Size of the weights of each pipeline stage."""

PIPELINES = 10
"""Number of pipelines that are submitted."""

EVERY_S = 12
"""Seconds between pipeline submissions."""

SHARDS = 18
"""Mean number of shards in a background job."""

SHARD_S = 10.0
"""Run time of each background shard, in seconds."""

OTHERS_EVERY_S = 10
"""Seconds between submissions of background jobs."""
STEP_NS = 200 * MILLISECOND
"""Interval at which the pipelines are checked for stalls."""

WAITS = (Phase.WAITING, Phase.OFFERED, Phase.HELD)
"""The phases of a shard that has not finished yet."""

SCENARIO = {
    "constellation": "D:1400:53:24/4/1",
    "stations": CITIES,
    "duration": "200s",
    "sample_every": "100s",
    "link": {"isl_rate_bps": 2e7},
    "node": {"roster": "all"},
    "expect": {
        "done": PIPELINES,
        "still_median_s_max": 1.0,
        "stood_still_max": 0.1,
    },
}
"""The scenario that the experiment runs in, with the bounds expected of its metrics."""


def experiment(world: World) -> dict[str, float]:
    rng = random_stream(world.seed, "pipelines")
    pipelines = list[JobId]()
    others = list[JobId]()
    still: dict[str, Duration] = {}
    for second in range(30 + PIPELINES * EVERY_S + 40):
        if second < 20 + PIPELINES * EVERY_S and second % OTHERS_EVERY_S == 0:
            a = rng.choice(CITIES)
            b = rng.choice(CITIES)
            count = rng.randint(SHARDS // 2, SHARDS * 3 // 2)
            work = Submit(source=a, sink=b, shards=count, estimate_s=SHARD_S)
            others.append(submit_job(world, work))
        if second >= 20 and second % EVERY_S == 0 and len(pipelines) < PIPELINES:
            pipelines.append(_submit(world, rng.choice(CITIES), len(pipelines)))
        for _ in range(SECOND // STEP_NS):
            world.run_for(STEP_NS)
            _watch(world, pipelines, still)
    took = _took(world, pipelines)
    other = _took(world, others)
    idle = sorted(still.get(name, 0) / SECOND for name in pipelines)
    return {
        "done": len(took),
        "median_s": took[len(took) // 2],
        "worst_s": took[-1],
        "still_median_s": idle[len(idle) // 2],
        "still_worst_s": idle[-1],
        "stood_still": sum(one > PART_S for one in idle) / PIPELINES,
        "others_median_s": other[len(other) // 2],
    }


def _submit(world: World, city: str, number: int) -> JobId:
    """Submit a pipeline from `city`, with different weights for each stage, and return its id."""
    parts = [
        random_stream(world.seed, "part", number, part).randbytes(8) * (PART_BYTES // 8)
        for part in range(PARTS)
    ]
    first, *rest = [cid_of(part) for part in parts]
    stages = [StageSpec(f"{i}", "onnx", cid, estimate_s=PART_S) for i, cid in enumerate(rest, 1)]
    later = [ShardSpec(command=(f"{i}",), stage=i, takes=(i - 1,)) for i in range(1, PARTS)]
    spec = JobSpec(
        *("pipeline", "onnx", (ShardSpec(), *later)),
        model=first,
        estimate_s=PART_S,
        stages=tuple(stages),
    )
    return world.submit(city, spec, parts)


def _watch(world: World, pipelines: list[JobId], still: dict[str, Duration]) -> None:
    """Add `STEP_NS` to the total in `still` of each pipeline that is stalled now."""
    running = {
        lease[0]
        for host in world.hosts.values()
        if host.node is not None
        for lease, holding in host.node.scheduler.runner.view()
        if holding.state == "running"
    }
    for name in pipelines:
        view = world.job(name)
        if name in running:
            still.setdefault(name, 0)
        elif name in still and view is not None and view.shards[-1].row.phase in WAITS:
            still[name] += STEP_NS


def _took(world: World, names: list[JobId]) -> list[float]:
    """Return the durations of the jobs that have ended, in seconds, in ascending order."""
    rows = [view.row for name in names if (view := world.job(name)) is not None]
    return sorted((row.ended_at - row.submitted_at) / SECOND for row in rows if row.ended_at)
