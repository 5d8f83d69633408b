"""Simulated satellites with fast links between them, behind one slow uplink."""

from dataclasses import replace

import numpy as np

from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.features import NODE_FEATURES, OLDEST_PEER
from protocols.jobspec import StageSpec
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.world import World
from sim.world_options import WorldOptions

UPLINK_BYTES = 200_000
"""Number of bytes that the ground link carries in a second. A laser carries 1,000 times as many."""

SECOND_STAGE = StageSpec("second", "command", estimate_s=5)


def mesh(**slots: int) -> World:
    """Return a world in which `ground` links to the first satellite, and all satellites link.

    The node `old` is too old to get work.
    """
    names = list(slots)
    pairs = [(0, 1), *((a, b) for b in range(len(names)) for a in range(1, b))]
    kinds = ["ground" if name == "ground" else "satellite" for name in names]
    rows = [(a, b, 0, 2 * HOUR) for a, b in pairs]
    plan = plan_from_contacts(kinds, rows, MILLISECOND, (0, 2 * HOUR), names)
    rates = np.where(np.minimum(plan.a, plan.b) == 0, 1, 1_000) * 8.0 * UPLINK_BYTES
    world = World(1, replace(plan, rate_bps=rates), physics=WorldOptions(roster="all"))
    for name, count in slots.items():
        world.features = tuple(
            each for each in NODE_FEATURES if name != "old" or each != OLDEST_PEER
        )
        world.add(name, name, WorkPolicy(count, ("command",)))
    world.start()
    world.run_for(5 * SECOND)
    return world
