"""Adds a job whose model travels in runs of pieces to some generated scenarios."""

from collections.abc import Sequence
from random import Random

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import Action, Submit

LARGE_JOBS_FIRST_SEED = 140
"""The first seed of each million that may have such a job."""

LARGE_JOBS_SHARE = 1 / 6
"""Probability that such a seed has one."""

MODEL_BYTES = (5_000_000, 9_000_000, 17_000_000)
"""The sizes to choose from. The largest is also fetched over several paths."""


def large_jobs(rng: Random, members: Sequence[str], faults: list[Action]) -> tuple[Submit, ...]:
    """Sometimes generate a job so shortly before a fault that its model is then on its way."""
    if rng.random() >= LARGE_JOBS_SHARE or not faults:
        return ()
    at_s = parse_duration(rng.choice(faults).at) / SECOND - rng.uniform(0.05, 0.4)
    job = Submit(
        source=rng.choice(members),
        sink=rng.choice(members),
        name="large",
        shards=2,
        estimate_s=2.0,
        deadline_s=3_600.0,
        model_bytes=rng.choice(MODEL_BYTES),
        input_bytes=100,
        at=format_seconds(at_s),
    )
    return (job,)
