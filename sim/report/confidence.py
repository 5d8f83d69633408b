"""Distribution-free 95 % confidence intervals over seeds, for medians, differences and CDFs.

The interval of a median runs between two order statistics, as in the sign test. It needs only
independent seeds, so it also holds for skewed, discrete, tied and infinite values. It equals that
of `scipy.stats.quantile_test`, but uses `scipy.special`, which takes an eighth as long to import.
"""

from collections.abc import Collection, Mapping, Sequence
from math import inf, isinf, isnan
from typing import Literal, NamedTuple

import msgspec
import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray
from sim.report.units import format_number

TAIL = 0.025
"""Largest probability with which the true value lies beyond one end of an interval."""

SEEDS_NEEDED = 6
"""Fewest seeds that give an interval. Five all fall above the median once in 32 sweeps."""

TOO_FEW_SEEDS = f"too few seeds for a 95 % interval: {SEEDS_NEEDED} are needed"
"""The words that stand in place of an interval in tables and figures."""

UNPAIRED_SEEDS_NEEDED = 7
"""Fewest seeds on each side that give an interval for a difference without pairs."""

_BAND_DRAWS = 4_000
"""Number of random weightings of the runs from which `mean_band` takes its quantiles."""

_BAND_BATCH = 500
"""Number of runs that `mean_band` weights at a time, which bounds its memory use."""


class SeedValues(NamedTuple):
    """The values of one metric in the runs of one setting."""

    values: Mapping[int, float]
    """The value for each seed. It is NaN if the run crashed or had nothing to measure."""
    censored: Collection[int] = ()
    """The seeds whose value is only a lower bound, because the run ended too early."""

    def ranges(self) -> dict[int, tuple[float, float]]:
        """Return the least and the greatest possible value for each seed that has a value."""
        known = ((seed, value) for seed, value in self.values.items() if not isnan(value))
        return {seed: (value, inf if seed in self.censored else value) for seed, value in known}


class ConfidenceInterval(msgspec.Struct, frozen=True):
    """The median over `n` seeds, with its 95 % confidence interval from `low` to `high`.

    The interval is None if there are too few seeds, and the median is None if nothing is known.
    """

    n: int
    median: float | None = None
    low: float | None = None
    high: float | None = None
    seeds_needed: int = 0
    """If there are too few seeds for an interval, the number that would give one; otherwise 0."""
    bound: Literal["", "lower", "upper"] = ""
    """The kind of bound that `median` is, if censored values leave the median itself unknown."""
    infinite: dict[str, str] = {}
    """The fields that are infinite, and so null in JSON, each with the value "inf" or "-inf"."""
    never: int = 0
    """Number of the `n` values that are infinite. They rank last."""
    censored: int = 0
    """Number of the `n` values that are only bounds."""
    missing: int = 0
    """Number of further seeds that have no value, because they crashed or measured nothing."""
    most: float | None = None
    """The largest value of any seed. It is None for a difference."""

    def median_text(self) -> str:
        """Format the median, as in "93", "≥ 93", "never" or "none"."""
        if self.median is None:
            return "none"
        return f"{BOUND_SIGNS[self.bound]}{format_number(self.median)}"

    def seeds_text(self) -> str:
        """Count the seeds without an exact, finite value, as in "2 never, 1 missing"."""
        counts = {"never": self.never, "censored": self.censored, "missing": self.missing}
        return ", ".join(f"{count:,} {word}" for word, count in counts.items() if count)


BOUND_SIGNS = {"": "", "lower": "≥ ", "upper": "≤ "}
"""The sign that precedes a number, for each value of `ConfidenceInterval.bound`."""

SEEDS_LEGEND = (
    'Seeds are counted as "never" if their value is infinite, which ranks last; as "censored" if '
    'it is only a bound (≥), because the run ended too early; and as "missing" if the run crashed '
    "or had nothing to measure. Medians and intervals cannot cover missing seeds."
)
"""The explanation of `ConfidenceInterval.seeds_text`, for tables and reports."""


def format_end(value: float) -> str:
    """Format one end of an interval. An infinite end is "inf", which means that it is unbounded."""
    return str(value) if isinf(value) else format_number(value)


def format_signed(value: float) -> str:
    """Format a difference, or one end of its interval, with its sign."""
    return ("+" if value > 0 else "") + format_end(value)


def median_interval(seeds: SeedValues) -> ConfidenceInterval:
    """Return the median of a metric over the seeds, with its confidence interval.

    A censored value counts as itself for the lower end, and as infinite for the upper end.
    """
    ranges = list(seeds.ranges().values())
    interval = _interval(ranges)
    return _completed(
        interval,
        never=sum(least == inf for least, _ in ranges),
        missing=len(seeds.values) - len(ranges),
        most=max((least for least, _ in ranges), default=None),
    )


def difference_interval(ours: SeedValues, theirs: SeedValues) -> tuple[ConfidenceInterval, bool]:
    """Estimate `theirs` minus `ours`.

    Runs with the same seed have the same workload. If both sides have the same seeds, or one has
    all of the other's and these are enough, the result is the median of the paired differences.
    Otherwise it is the difference of the two medians. Its interval then combines a 97.5 % interval
    of each (Bonferroni). Rank-sum intervals are narrower, but need both sides to have one shape.

    Returns:
        The difference with its confidence interval, and whether the values were paired.
    """
    a = ours.ranges()
    b = theirs.ranges()
    if not a or not b:
        return ConfidenceInterval(0), False
    common = ours.values.keys() & theirs.values.keys()
    pairs = [_subtract(b[seed], a[seed]) for seed in sorted(a.keys() & b.keys())]
    fewer, more = sorted((len(ours.values), len(theirs.values)))
    if pairs and len(common) == fewer >= min(more, SEEDS_NEEDED):
        return _completed(_interval(pairs), missing=len(common) - len(pairs)), True
    sides = (list(b.values()), list(a.values()))
    their_ends, our_ends = (_ends(side, TAIL / 2) for side in sides)
    ends = _subtract(their_ends, our_ends) if their_ends and our_ends else None
    median, bound = _best_known(_subtract(*map(_median, sides)))
    interval = ConfidenceInterval(
        min(len(a), len(b)),
        median,
        low=ends[0] if ends else None,
        high=ends[1] if ends else None,
        seeds_needed=0 if ends else UNPAIRED_SEEDS_NEEDED,
        bound=bound,
        censored=sum(least < most for side in sides for least, most in side),
    )
    missing = len(ours.values) + len(theirs.values) - len(a) - len(b)
    return _completed(interval, missing=missing), False


_Range = tuple[float, float]
"""The least and the greatest value that a quantity can have. They are equal if it is known."""


def _interval(ranges: Sequence[_Range]) -> ConfidenceInterval:
    if not ranges:
        return ConfidenceInterval(0)
    ends = _ends(ranges, TAIL)
    median, bound = _best_known(_median(ranges))
    return ConfidenceInterval(
        len(ranges),
        median,
        low=ends[0] if ends else None,
        high=ends[1] if ends else None,
        seeds_needed=0 if ends else SEEDS_NEEDED,
        bound=bound,
        censored=sum(least < most for least, most in ranges),
    )


def _completed(interval: ConfidenceInterval, **fields: float | None) -> ConfidenceInterval:
    """Set further fields of an interval, and list those of its fields that are infinite."""
    interval = msgspec.structs.replace(interval, **fields)
    values = {name: getattr(interval, name) for name in ("median", "low", "high", "most")}
    infinite = {name: str(value) for name, value in values.items() if value and isinf(value)}
    return msgspec.structs.replace(interval, infinite=infinite)


def _ends(ranges: Sequence[_Range], tail: float) -> _Range | None:
    """Return the order statistics that enclose the median, or None if there are too few values.

    The k-th smallest of n values exceeds the median only if fewer than k of them fall at or below
    it. The probability of that is at most the binomial distribution function at k - 1.
    """
    from scipy.special import bdtr

    count = len(ranges)
    rank = int((bdtr(np.arange(count), count, 0.5) <= tail).sum())
    least, most = map(sorted, zip(*ranges, strict=True))
    return (least[rank - 1], most[-rank]) if rank else None


def _median(ranges: Sequence[_Range]) -> _Range:
    """Return the range of the median. Halfway between -inf and inf can be anything."""
    lower = (len(ranges) - 1) // 2
    least, most = (
        (values[lower] + values[-1 - lower]) / 2
        for values in map(sorted, zip(*ranges, strict=True))
    )
    return (-inf if isnan(least) else least), (inf if isnan(most) else most)


def _subtract(a: _Range, b: _Range) -> _Range:
    """Return the range of `a` minus `b`. Two infinite values are a tie."""
    return (0.0 if a[0] == b[1] else a[0] - b[1]), (0.0 if a[1] == b[0] else a[1] - b[0])


def _best_known(value: _Range) -> tuple[float | None, Literal["", "lower", "upper"]]:
    """Return the end of a range that says most about it, and which kind of bound that is."""
    least, most = value
    if least == most:
        return least, ""
    if least == -inf and most == inf:
        return None, ""
    return (most, "upper") if most <= 0 or least == -inf else (least, "lower")


def mean_band(least: FloatArray, most: FloatArray) -> tuple[FloatArray, FloatArray]:
    """Return a 95 % confidence interval for the mean of each column of shares from 0 to 1.

    This is Gaffke's bound: a quantile of the mean under uniform Dirichlet weights, with one more
    run that has the worst possible share. For shares of 0 and 1 it is the Clopper-Pearson interval.
    Student's t is far too narrow if a rare seed differs from all others. The weights have a fixed
    seed, so the same shares always give the same band.

    Args:
        least: The least possible shares, with one row for each run.
        most: The greatest possible shares, which differ only where values are censored.
    """
    generator = np.random.default_rng(0)
    unseen = generator.standard_exponential((_BAND_DRAWS, 1))
    total = unseen.copy()
    low = np.zeros((_BAND_DRAWS, least.shape[1]))
    high = low + unseen
    for begin in range(0, len(least), _BAND_BATCH):
        batch = slice(begin, begin + _BAND_BATCH)
        weights = generator.standard_exponential((_BAND_DRAWS, len(least[batch])))
        total += weights.sum(axis=1, keepdims=True)
        low += weights @ least[batch]
        high += weights @ most[batch]
    return np.quantile(low / total, TAIL, axis=0), np.quantile(high / total, 1 - TAIL, axis=0)
