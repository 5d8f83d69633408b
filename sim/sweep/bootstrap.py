"""Medians with 95 % confidence intervals, by the percentile bootstrap.

10,000 resamples by numpy's default generator from a fixed seed, so that results repeat (Efron and
Tibshirani, An Introduction to the Bootstrap, 1993, chapter 13). An interval of fewer than eight
values is coarse.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache

import msgspec
import numpy as np

RESAMPLES = 10_000
CONFIDENCE = 0.95
SEED = 20_260_101
_BATCH_VALUES_MAX = 4_000_000
"""Resamples are drawn in batches of at most so many values."""


class ConfidenceInterval(msgspec.Struct, frozen=True):
    """The median of `n` values, and its interval. One value has no interval."""

    n: int
    median: float | None = None
    low: float | None = None
    high: float | None = None


def median_interval(values: Sequence[float]) -> ConfidenceInterval:
    """The median of all values but NaN, which stands for no measurement."""
    known = np.array([value for value in values if value == value], dtype=np.float64)
    if known.size == 0:
        return ConfidenceInterval(0)
    median = float(np.median(known))
    if known.size == 1:
        return ConfidenceInterval(1, median)
    if known.min() == known.max():
        return ConfidenceInterval(int(known.size), median, median, median)
    return ConfidenceInterval(int(known.size), median, *_median_bounds(known.tobytes()))


@lru_cache(1_024)
def _median_bounds(values: bytes) -> tuple[float, float]:
    """Summary, table and plot ask for the same; of 1,000 runs one takes a fifth of a second."""
    return _bounds(_medians(np.frombuffer(values), _generator()))


def difference_interval(
    ours: Mapping[int, float], theirs: Mapping[int, float]
) -> tuple[ConfidenceInterval, bool]:
    """Their values less ours, both by seed, and whether they were paired.

    Runs of one seed have the same workload. If both sides have the same seeds, the differences of
    the pairs are resampled, which cancels the effect of the workload. Otherwise each side is
    resampled by itself.
    """
    ours = {seed: value for seed, value in ours.items() if value == value}
    theirs = {seed: value for seed, value in theirs.items() if value == value}
    if not ours or not theirs:
        return ConfidenceInterval(0), False
    if sorted(ours) == sorted(theirs):
        return median_interval([theirs[seed] - ours[seed] for seed in sorted(ours)]), True
    a = np.array(list(ours.values()))
    b = np.array(list(theirs.values()))
    median = float(np.median(b) - np.median(a))
    n = min(a.size, b.size)
    if n < 2:
        return ConfidenceInterval(n, median), False
    generator = _generator()
    spread = _medians(b, generator) - _medians(a, generator)
    return ConfidenceInterval(n, median, *_bounds(spread)), False


def _generator() -> np.random.Generator:
    return np.random.default_rng(SEED)


def _medians(values: np.ndarray, generator: np.random.Generator) -> np.ndarray:
    """The median of each of RESAMPLES resamples."""
    rows = max(1, _BATCH_VALUES_MAX // values.size)
    medians = []
    for begin in range(0, RESAMPLES, rows):
        count = min(rows, RESAMPLES - begin)
        medians.append(np.median(generator.choice(values, (count, values.size)), axis=1))
    return np.concatenate(medians)


def _bounds(medians: np.ndarray) -> tuple[float, float]:
    tail = (1 - CONFIDENCE) / 2
    low, high = np.quantile(medians, (tail, 1 - tail), method="inverted_cdf")
    return float(low), float(high)
