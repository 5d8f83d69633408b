"""Small scenarios in which a node is away while its job ends, often until after the deadline.

The faults of other seeds are over long before any job's deadline.
"""

from collections import Counter
from itertools import combinations, pairwise
from random import Random

from meshd.base.mesh_tables import Cable
from meshd.scheduler.jobs.guardian.replica import LAPSE_NS
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.fuzz.recovery_time import RECOVERY_S
from sim.scenario.actions import Action, Cancel, Kill, Outage, Pause, Submit
from sim.scenario.schema import Liveness, NodeRules, Scenario

ABSENCE_SEEDS = range(7_000_000, 8_000_000)
"""The seeds that have these scenarios."""

ABSENCE_SOMETIMES = ("a guardian took over a job", "the sink of a job was lost for good")
"""The states that a long campaign of these seeds must reach."""

SUBMITTED_S = 8
"""Time at which the job is submitted, in seconds after the start."""

DEADLINE_S = 400.0
"""The job's deadline, which leaves the other nodes time to replace its sink and run it again."""


def absence_scenario(rng: Random, name: str, faults: Counter[str]) -> Scenario:
    """Generate a mesh with one job and one long absence, which is counted in `faults`."""
    members = tuple(f"n{number}" for number in range(rng.randint(3, 6)))
    edges = combinations(members, 2) if rng.random() < 0.5 else pairwise((*members, members[0]))
    job = _job(rng, members)
    absent = (job.source if rng.random() < 0.7 else rng.choice(members),)
    left_s = SUBMITTED_S + rng.uniform(2, 12)
    lapse_s = SUBMITTED_S + DEADLINE_S + LAPSE_NS / SECOND
    back_s = rng.uniform(lapse_s - 5, 2 * lapse_s) if rng.random() < 0.8 else rng.uniform(60, 500)
    kinds: list[type[Outage | Kill | Pause]] = [Outage, Kill, Pause]
    lasting = format_seconds(back_s - left_s)
    absence = rng.choice(kinds)(nodes=absent, at=format_seconds(left_s), lasting=lasting)
    timeline: list[Action] = [absence]
    faults["long absence"] += 1
    if rng.random() < 0.2:
        timeline.append(Cancel(job=job.name, at=format_seconds(left_s + rng.uniform(-1, 30))))
    if rng.random() < 0.5:  # A crash interrupts the search for the end, or the fetch of results.
        at = format_seconds(back_s + rng.uniform(0.01, 5))
        timeline.append(Kill(nodes=(rng.choice(members),), at=at, lasting="5s"))
        faults["crash"] += 1
    end_s = round(back_s) + 12
    return Scenario(
        name=name,
        question="Does a node learn how a job has ended in its absence?",
        method=f"{len(members)} cabled nodes; {absent[0]} is away for {lasting}.",
        expectation=f"No invariant breaks. {RECOVERY_S} s after the last fault all is well.",
        duration=f"{end_s + RECOVERY_S}s",
        members=members,
        cables=tuple(map(Cable, edges)),
        node=NodeRules(commit=f"{rng.choice((0, 0, 10, 80))}ms"),
        jobs=(job,),
        timeline=tuple(timeline),
        liveness=Liveness(f"{end_s}s", f"{RECOVERY_S}s", "300s"),
        sample_every=f"{end_s + RECOVERY_S}s",
    )


def _job(rng: Random, members: tuple[str, ...]) -> Submit:
    """Generate a job with three guardians, whose sink is usually its origin."""
    source = rng.choice(members)
    return Submit(
        source=source,
        sink=source if rng.random() < 0.7 else rng.choice(members),
        name="unattended",
        at=format_seconds(SUBMITTED_S),
        shards=rng.randint(1, 4),
        stages=rng.choice((1, 1, 2)),
        estimate_s=rng.choice((3.0, 10.0, 20.0)),
        varying=rng.random() < 0.3,
        guardians=3,
        deadline_s=DEADLINE_S,
        model_bytes=1_000,
        input_bytes=100,
    )
