"""Random users, priorities, sizes, slow nodes and published outputs, for a shared cluster."""

from functools import partial
from random import Random

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.mesh_tables import Hardware
from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import Bootstrap, Destroy, Revoke, Start, Submit
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario

CLUSTER_FIRST_SEED = 1_000_000
"""The first seed whose mesh is a shared cluster. Earlier seeds keep the scenarios that they had."""

MEMORY_MB = 4_000
"""The memory of every node that has no more, which is the most that a shard reserves."""

PUBLISHING_DEADLINE_S = 800.0
"""Deadline of a job whose outputs may be lost, since it awaits a dead maker for half of it."""

UNPAIRED_DEADLINE_S = 60.0
"""Deadline of a job that may wait for a destroyed second holder, so that it ends within the run."""

BACKFILLS_FIRST_SEED = CLUSTER_FIRST_SEED + 1_000
"""First seed that may get the jobs of `with_backfill`."""

BACKFILLS_SHARE = 1 / 4
"""Probability that a suitable cluster gets them."""

BACKFILL_MEMBERS_MAX = 4
"""Size of the largest suitable cluster. A larger one would need too many shards to fill it."""


def with_cluster(
    rng: Random, scenario: Scenario, names: tuple[str, ...], span_s: tuple[int, int]
) -> Scenario:
    """Return a scenario with unequal nodes, and with jobs of several users that compete for them.

    Every shard fits every satellite, so that no fault can take away the only node for a job.

    Args:
        names: The nodes that may be larger or slower, and at which jobs are submitted.
        span_s: The period of the submissions, in seconds after the start.
    """
    slots = max(scenario.node.slots, rng.choice((1, 2, 4)))
    cores_max = slots if scenario.node.operators <= 1 else 1  # Operators share a node's slots.
    hardware = tuple(
        Hardware(name, slots * rng.choice((1, 2)), 2 * MEMORY_MB, rng.choice((0.2, 0.5, 2.0)))
        for name in rng.sample(names, rng.randint(0, min(2, len(names))))
    )
    begin_s = rng.uniform(span_s[0], span_s[1] - 20)
    busy = rng.choice(names)
    jobs = [
        _job(rng, number, (busy, rng.choice(names)), begin_s + rng.uniform(0, 10), cores_max)
        for number in range(rng.randint(2, 5))
    ]
    survivors = _survivors(scenario, names)
    if len(survivors) < len(names):
        jobs = [
            replace(job, deadline_s=PUBLISHING_DEADLINE_S) if job.publish else job for job in jobs
        ]
    # The operators certify the nodes in turn, and both copies must stay with one operator.
    operators = {names.index(name) % max(1, scenario.node.operators) for name in survivors}
    if len(operators) == len(survivors) < len(names):
        jobs = [
            replace(job, deadline_s=UNPAIRED_DEADLINE_S) if job.publish_copies == 2 else job
            for job in jobs
        ]
    return replace(
        scenario,
        node=replace(scenario.node, slots=slots, memory_mb=MEMORY_MB),
        hardware=hardware if hardware and scenario.members else UNSET,
        jobs=(*scenario.jobs, *jobs),
        timeline=(*scenario.timeline, *_introductions(scenario, jobs, survivors)),
    )


def with_backfill(rng: Random, scenario: Scenario) -> Scenario:
    """Sometimes add jobs to a cluster that tempt a node to delay an urgent shard by backfilling.

    A wide urgent shard waits for a short one, and a long one is ready for the slot that is free
    meanwhile. Random jobs almost never meet like that.
    """
    nodes = len(scenario.members)
    slots = scenario.node.slots
    is_suitable = 0 < nodes <= BACKFILL_MEMBERS_MAX and slots > 1 and scenario.node.operators <= 1
    if not is_suitable or rng.random() >= BACKFILLS_SHARE:
        return scenario
    last = scenario.jobs[-1]
    job = partial(Submit, source=last.source, sink=last.sink, deadline_s=3_600.0, input_bytes=100)
    begin_s = parse_duration(last.at) / SECOND
    first, second, third = (format_seconds(begin_s + delay_s) for delay_s in (0, 0.5, 1))
    jobs = (
        job(name="short", at=first, shards=1, estimate_s=3.0, priority=9),
        job(name="wide", at=second, shards=3 * nodes, estimate_s=2.0, priority=9, cores=slots),
        job(name="long", at=third, shards=slots * nodes, estimate_s=10.0, priority=1),
    )
    return replace(scenario, jobs=(*scenario.jobs, *jobs))


def _survivors(scenario: Scenario, names: tuple[str, ...]) -> list[str]:
    """Return those of `names` that are neither destroyed nor revoked."""
    losses = (action for action in scenario.timeline if isinstance(action, Destroy | Revoke))
    lost = {name for action in losses for name in as_names(action.nodes)}
    return [name for name in names if name not in lost]


def _introductions(scenario: Scenario, jobs: list[Submit], survivors: list[str]) -> list[Bootstrap]:
    """Give a bootstrap address to each late joiner at which a job asks for two copies.

    A node that has met nobody and has nobody to dial is a mesh of one, where such a job must fail.
    """
    sources = {job.source for job in jobs if job.publish_copies == 2}
    return [
        Bootstrap(nodes=(name,), destination=min(set(survivors) - {name}), at=action.at)
        for action in scenario.timeline
        if isinstance(action, Start)
        for name in as_names(action.nodes)
        if name in sources and set(survivors) - {name}
    ]


def _job(rng: Random, number: int, ends: tuple[str, str], at_s: float, cores_max: int) -> Submit:
    is_published = rng.random() < 0.25
    return Submit(
        source=rng.choice(ends),
        sink=rng.choice(ends),
        name=f"shared {number}",
        at=format_seconds(at_s),
        shards=rng.choice((1, 3, 8)),
        stages=rng.choice((1, 1, 2)),
        estimate_s=round(rng.uniform(0.5, 6.0), 2),
        deadline_s=3_600.0,
        model_bytes=rng.choice((1_000, 1_000, 3_000_000)),
        input_bytes=100,
        checkpoint_s=rng.choice((0.0, 0.5)),
        user=rng.choice(("ann", "bob", "eve")),
        priority=rng.choice((1, 5, 9)),
        cores=rng.choice((1, 1, cores_max)),
        memory_mb=rng.choice((UNSET, UNSET, MEMORY_MB // 4, MEMORY_MB * 3 // 4)),
        speculate=rng.choice((UNSET, UNSET, False)),
        publish=f"shared-{number}" if is_published else UNSET,
        publish_copies=2 if is_published and rng.random() < 0.5 else UNSET,
    )
