"""Small scenarios in which versions of a file cross slow links, and their bases come to harm."""

from collections import Counter
from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.mesh_tables import Cable, Hardware
from sim.faults.registry import NAMED_FAULTS, UNATTENDED_FAULTS, FaultScope, format_seconds
from sim.scenario.actions import Action, Submit
from sim.scenario.schema import ContactWindow, Liveness, NodeRules, Scenario

PACK_SEEDS = range(10_000_000, 11_000_000)
"""The seeds that have these scenarios."""

PACK_SOMETIMES = ("a pack had a base", "a pack could not be unpacked", "a damaged blob was found")
"""The states that a long campaign of these seeds must reach."""

JOB_GAP_S = 15
"""Time between two jobs, in which a whole model usually arrives."""

RECOVERY_S = 700
"""Time after the last fault within which all jobs must end, and their packs be released."""

_KINDS = ("damaged blob", "crash", "ENOSPC", "full disk", "hanging disk", "pointing loss", "loss")
"""The faults from which these scenarios choose. The first is also the most frequent."""


def pack_scenario(rng: Random, name: str, faults: Counter[str]) -> Scenario:
    """Generate jobs of two users with versions of one model. Some stores lose their bases."""
    names = ("g", "a", "b")[: rng.randint(2, 3)]
    edges = (("g", "a"), ("a", "b"))[: len(names) - 1]
    job = Submit(source="g", sink="g", shards=len(edges), estimate_s=1, deadline_s=3_600)
    job = replace(job, model_family="model", model_bytes=rng.choice((20_000, 100_000, 300_000)))
    jobs = [_version(rng, job, number) for number in range(1, rng.randint(4, 7))]
    timeline: list[Action] = []
    for kind in rng.choices(_KINDS, (4, 2, 1, 1, 1, 1, 1), k=rng.randint(0, 6)):
        begin_s = JOB_GAP_S * rng.randint(2, len(jobs)) - 1
        scope = FaultScope(names, edges, begin_s, begin_s + rng.choice((2, 12)), onset_s=2)
        for _ in range(5 if kind == "damaged blob" else 1):  # Most flips miss the bases.
            timeline += (NAMED_FAULTS | UNATTENDED_FAULTS)[kind].draw(rng, scope)
        faults[kind] += 1
    end_s = JOB_GAP_S * (len(jobs) + 2)
    return Scenario(
        name=name,
        question="Does every version of a file arrive, whatever happens to its bases?",
        method=f"{len(jobs)} versions, with {', '.join(faults) or 'no fault'}.",
        expectation="No invariant breaks, and the mesh recovers in time.",
        duration=f"{end_s + RECOVERY_S}s",
        members=names,
        contacts=(ContactWindow(edges[0], rate_bps=rng.choice((256e3, 2e6, 50e6))),),
        cables=tuple(Cable(edge, rate_bps=rng.choice((512e3, 1e9))) for edge in edges[1:]),
        hardware=(Hardware("g", slots=0),),
        node=rng.choice((NodeRules(blobs="cached"), NodeRules(blobs_max_mb=2), NodeRules())),
        jobs=tuple(jobs),
        timeline=tuple(timeline),
        liveness=Liveness(f"{end_s}s", f"{RECOVERY_S}s"),
        sample_every=f"{end_s + RECOVERY_S}s",
    )


def _version(rng: Random, job: Submit, number: int) -> Submit:
    job = replace(job, name=f"version {number}", at=format_seconds(JOB_GAP_S * number))
    job = replace(job, user=rng.choice(("ann", "ann", "bob", UNSET)))
    if rng.random() < 0.3:
        job = replace(job, input_bytes=200_000, input_compression_ratio=rng.choice((1.05, 10)))
        job = replace(job, output_bytes=100_000, output_compression_ratio=4)
    return job
