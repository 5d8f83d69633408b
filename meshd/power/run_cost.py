"""What a run costs a satellite in energy and heat, as time that placement adds to its finish."""

from __future__ import annotations

import numpy as np

from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.power.sunlight import SunlightProfiles

# Measured together, over a night of 528 satellites, against placement without these costs: the mean
# completion is the same, with 12 percent less energy from batteries, 17.5 instead of 42 percent of
# nodes below their floor, and 1.1 instead of 7.5 percent of the time throttled.
DARK = 0.2
"""Of the work that is done in the dark."""

SCARCE = 20
SCARCE_PERCENT = 15
"""With less charge above the floor than this percentage, work in the dark costs more: the missing
part of the battery times this factor.
"""

EMPTY = 3
EMPTY_PERCENT = 1
"""Times the run, for one that ends in the dark with at most this percentage above the floor."""

HOT_K = 333
HOT_STEP_K = 7
"""The length of the run, for each such step above this temperature."""


def soft_costs_ns(
    charge: IntArray,
    temperature_k: IntArray,
    lights: SunlightProfiles,
    begin: IntArray,
    finish: IntArray,
    speed: FloatArray,
) -> IntArray:
    """The cost of runs over [begin, finish), each on a node of its own.

    `charge` and `temperature_k` are what the node reports (`protocols.record.Power`), `lights` is
    its sunlight.
    """
    run = finish - begin
    missing = np.maximum(0, SCARCE_PERCENT - charge) / 100
    cost = DARK * lights.dark_ns(begin, finish) * speed * (1 + SCARCE * missing)
    empty = charge <= EMPTY_PERCENT
    if empty.any():
        cost += EMPTY * run * (empty & (lights.shares_at(finish) == 0))
    cost += run * np.maximum(0, temperature_k - HOT_K) / HOT_STEP_K
    return np.rint(cost).astype(np.int64)
