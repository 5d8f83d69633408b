"""Simulated satellites that pass a station in turn, and the timing of their jobs."""

from dataclasses import replace

import numpy as np

from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.world import World
from sim.world_options import WorldOptions

PERIOD_S = 600
PASS_S = 60
RATE_BYTES = 100_000
"""Number of bytes that a pass carries in each second."""


def fleet(slots: dict[str, int], rate_bytes: int = RATE_BYTES, **first_pass_s: int) -> World:
    """Return a world with a station `ground`, and satellites that first pass at the given times."""
    names = ["ground", *first_pass_s]
    rows = [
        (0, site, begin * SECOND, (begin + PASS_S) * SECOND)
        for site, first_s in enumerate(first_pass_s.values(), 1)
        for begin in range(first_s, 7_000, PERIOD_S)
    ]
    plan = plan_from_contacts(("satellite",) * len(names), rows, MILLISECOND, (0, 2 * HOUR), names)
    plan = replace(plan, rate_bps=np.full(len(rows), 8.0 * rate_bytes))
    world = World(1, plan, physics=WorldOptions(roster="all"))
    for name in names:
        world.add(name, name, WorkPolicy(slots.get(name, 1)))
    world.start()
    world.run_for(5 * SECOND)
    return world


def steps(world: World, job, what: str) -> list[tuple[int, str]]:
    """Return the second and the node of each report of one kind."""
    return [
        (at // SECOND, world.name_of(report.node) if report.node else "")
        for at, report in world.recorder.jobs[job].steps
        if report.what == what
    ]


def ended_s(world: World, job) -> int:
    """Return when a job completed, and check that none of its shards was placed twice."""
    assert steps(world, job, "replaced") == []
    ((second, _),) = steps(world, job, "completed")
    return second
