"""Computes medians with 95 % confidence intervals, using the percentile bootstrap.

The method follows Efron and Tibshirani, An Introduction to the Bootstrap, 1993, chapter 13. It
takes 10,000 resamples from NumPy's default generator with a fixed seed, so results are
reproducible. With fewer than eight values, the interval is coarse.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache

import msgspec
import numpy as np

RESAMPLES = 10_000
"""Number of bootstrap resamples behind each confidence interval."""

CONFIDENCE = 0.95
"""Confidence level of the bootstrap intervals."""

SEED = 20_260_101
"""Fixed seed for resampling, so that the same values always give the same interval."""

_BATCH_VALUES_MAX = 4_000_000
"""Maximum number of values resampled in one batch, which bounds memory use."""


class ConfidenceInterval(msgspec.Struct, frozen=True):
    """The median of `n` values, with its 95 % confidence interval from `low` to `high`.

    The bounds are None if there are fewer than two values, and the median is None if there are
    none.
    """

    n: int
    median: float | None = None
    low: float | None = None
    high: float | None = None


def median_interval(values: Sequence[float]) -> ConfidenceInterval:
    """Return the median and its confidence interval, ignoring NaN (not measured)."""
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
    """Return the confidence bounds for the median of float64 values, passed as bytes.

    The result is cached because the summary, table and plot all need the same interval, which takes
    0.2 s to compute for 1,000 runs.
    """
    return _bounds(_medians(np.frombuffer(values), _generator()))


def difference_interval(
    ours: Mapping[int, float], theirs: Mapping[int, float]
) -> tuple[ConfidenceInterval, bool]:
    """Estimate `theirs` minus `ours`, each of which maps seeds to measured values.

    Runs with the same seed have the same workload. If both sides have the same seeds, the paired
    differences are resampled, which cancels the effect of the workload. Otherwise each side is
    resampled independently.

    Returns:
        The difference with its confidence interval, and whether the values were paired.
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
    """Resample the values with replacement `RESAMPLES` times, and return each median."""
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
