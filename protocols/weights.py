"""The weights of shards, which are their expected run times as multiples of their stage's."""

from collections.abc import Sequence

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


def bounded_weights(weights: Sequence[float]) -> list[float]:
    """Round the weights of a stage to what nodes accept."""
    return [min(max(round(weight, 3), 1e-3), HEAVIEST) for weight in weights]
