"""Penalties for the battery drain and heat of a run, which placement adds to its finish time."""

import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sunlight import SunlightProfiles

# The constants below were measured together, over one night with 528 satellites. Compared with
# placement without penalties, the mean completion time is the same and batteries supply 12 percent
# less energy. 17.5 instead of 42 percent of the nodes fall below their charge floor, and nodes are
# throttled for 1.1 instead of 7.5 percent of the time.
DARK = 0.2
"""Penalty for running in eclipse, as a fraction of the work (at speed 1) that is done there.

Experiments of released versions patch `DARK` and `EMPTY`, so these names must stay.
"""

SCARCE = 20
"""Rate at which the eclipse penalty grows as the battery reserve falls below `SCARCE_PERCENT`.

The penalty is multiplied by `1 + SCARCE * shortfall`, where the shortfall is a fraction of
the battery's capacity.
"""

SCARCE_PERCENT = 15
"""Battery reserve, in percent of capacity above the floor, below which eclipse work costs more."""

EMPTY = 3
"""Penalty, in multiples of the run time, for ending a run in eclipse with an empty battery."""

EMPTY_PERCENT = 1
"""Battery reserve, in percent of capacity above the floor, up to which it counts as empty."""

HOT_K = 333
"""Temperature above which a node gets a heat penalty."""

HOT_STEP_K = 7
"""Temperature excess over `HOT_K` that adds a penalty of one whole run time."""


def soft_costs_ns(
    charge: IntArray,
    temperature_k: IntArray,
    lights: SunlightProfiles,
    begin: IntArray,
    finish: IntArray,
    speed: FloatArray,
) -> IntArray:
    """Return the energy and heat penalty of one run on each of several nodes, in nanoseconds.

    Each argument has one entry per node.

    Args:
        charge: The reported battery reserve in percent (see `protocols.record.Power`).
        temperature_k: The reported peak temperature.
        lights: The sunlight profiles of the nodes.
        begin: The start time of each run.
        finish: The end time of each run, exclusive.
        speed: The speed of each node.
    """
    run = finish - begin
    missing = np.maximum(0, SCARCE_PERCENT - charge) / 100
    cost = DARK * lights.dark_ns(begin, finish) * speed * (1 + SCARCE * missing)
    empty = charge <= EMPTY_PERCENT
    if empty.any():
        cost += EMPTY * run * (empty & (lights.shares_at(finish) == 0))
    cost += run * np.maximum(0, temperature_k - HOT_K) / HOT_STEP_K
    return np.rint(cost).astype(np.int64)
