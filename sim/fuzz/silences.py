"""Small scenarios in which links or nodes fall silent for a few seconds while long shards run.

The shards of most other seeds take seconds, so they end before a silent holder has returned.
"""

from collections import Counter
from itertools import combinations, pairwise
from random import Random

from msgspec import UNSET

from meshd.base.mesh_tables import Cable
from sim.faults.registry import format_seconds
from sim.fuzz.recovery_time import RECOVERY_S
from sim.scenario.actions import Action, Cut, Outage, Pause, Submit
from sim.scenario.schema import Liveness, NodeRules, Scenario

SILENCE_SEEDS = range(5_000_000, 6_000_000)
"""The seeds that have these scenarios."""

SILENCE_SOMETIMES = (
    "a holder was silent and its lease ended",
    "a run outlasted the silence of its holder",
)
"""The states that a long campaign of these seeds must reach."""

SUBMITTED_S = 8
"""Time at which the job is submitted, in seconds after the start."""


def silence_scenario(rng: Random, name: str, faults: Counter[str]) -> Scenario:
    """Generate a mesh with one job and up to four silences, which are counted in `faults`."""
    members = tuple(f"n{number}" for number in range(rng.randint(2, 5)))
    edges = list(combinations(members, 2) if rng.random() < 0.5 else pairwise(members))
    job = _job(rng, members)
    timeline: list[Action] = []
    now_s = float(SUBMITTED_S)
    for _ in range(rng.randint(1, 4)):
        now_s += rng.uniform(0.1, job.estimate_s * job.stages / 2)
        lasting_s = rng.uniform(1, 10)
        at = format_seconds(now_s)
        lasting = format_seconds(lasting_s)
        nodes = (rng.choice(members),)
        cut = Cut(between=rng.choice(edges), one_way=rng.random() < 0.3, at=at, lasting=lasting)
        outage = Outage(nodes=nodes, at=at, lasting=lasting)
        choices: list[Action] = [cut, outage, Pause(nodes=nodes, at=at, lasting=lasting)]
        timeline.append(rng.choice(choices))
        faults["short silence"] += 1
        now_s += lasting_s
    end_s = round(now_s) + 1
    recovery_s = RECOVERY_S + round(job.estimate_s * (job.shards * job.stages + job.gather))
    return Scenario(
        name=name,
        question="Does a running shard survive a silence of a few seconds?",
        method=f"{len(members)} cabled nodes; {len(timeline)} x short silence.",
        expectation=f"No invariant breaks. {recovery_s} s after the last fault all is well.",
        duration=f"{end_s + recovery_s}s",
        members=members,
        cables=tuple(map(Cable, edges)),
        node=NodeRules(commit=f"{rng.choice((0, 0, 10, 80))}ms"),
        jobs=(job,),
        timeline=tuple(timeline),
        liveness=Liveness(f"{end_s}s", f"{recovery_s}s"),
        sample_every=f"{end_s + recovery_s}s",
    )


def _job(rng: Random, members: tuple[str, ...]) -> Submit:
    """Generate a job with the usual or the long lease, which may be confined to one node."""
    return Submit(
        source=rng.choice(members),
        sink=rng.choice(members),
        name="long",
        at=format_seconds(SUBMITTED_S),
        shards=rng.randint(1, 4),
        stages=rng.choice((1, 1, 2)),
        gather=rng.random() < 0.2,
        estimate_s=rng.choice((20.0, 60.0, 300.0)),
        checkpoint_s=rng.choice((0.0, 0.0, 15.0)),
        on=rng.choice(members) if rng.random() < 0.3 else UNSET,
        deadline_s=7_200.0,
        model_bytes=1_000,
        input_bytes=100,
    )
