"""The weights of shards, which are their expected run times as multiples of their stage's."""

from __future__ import annotations

import math
from collections.abc import Sequence

from protocols.features import V4_WORK_S_MAX

LIGHTEST = 0.1
"""Minimum weight of a shard whose run time is estimated from its input size, relative to
the mean.
"""

HEAVIEST = 1_000.0
"""Maximum weight of any shard: its estimated run time as a multiple of the mean."""


def size_weights(sizes: Sequence[int]) -> list[float]:
    """Return the weights of shards whose run times are proportional to their inputs' sizes."""
    if not any(sizes):
        return [1.0] * len(sizes)
    mean = sum(sizes) / len(sizes)
    return [max(size / mean, LIGHTEST) for size in sizes]


def bounded_weights(weights: Sequence[float], estimate_s: float, wall_s: float) -> list[float]:
    """Round the weights of a stage with this estimate and time limit to what nodes accept."""
    rounded = [min(max(round(weight, 3), 1e-3), HEAVIEST) for weight in weights]
    is_short = max(wall_s, estimate_s) <= V4_WORK_S_MAX
    # No run outlasts its limit, and a longer estimate would exclude nodes of release 0.4.0.
    heaviest = min(V4_WORK_S_MAX / estimate_s, HEAVIEST) if is_short else HEAVIEST
    return [min(weight, math.floor(heaviest * 1_000) / 1_000) for weight in rounded]
