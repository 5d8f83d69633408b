"""Tests confidence intervals against SciPy, hand calculations and simulations of their coverage."""

import json
from collections.abc import Callable, Iterable
from math import inf, log, nan

import msgspec
import numpy as np
import pytest

from sim.outcomes.durations import Durations
from sim.report.confidence import (
    ConfidenceInterval,
    SeedValues,
    difference_interval,
    mean_band,
    median_interval,
)
from sim.report.paper_figures import cdf_band
from sim.sweep.comparison import compare_values

Sampler = Callable[[np.random.Generator, int], np.ndarray]

POPULATIONS: dict[str, tuple[Sampler, float]] = {
    "normal": (lambda rng, n: rng.normal(100, 10, n), 100),
    "skewed": (lambda rng, n: rng.exponential(50, n), 50 * log(2)),
    "discrete": (lambda rng, n: rng.poisson(2, n).astype(float), 2),
    "tied": (lambda rng, n: 7.0 * (rng.random(n) < 0.45), 0),
    "often never": (lambda rng, n: np.where((u := rng.random(n)) < 0.6, u, inf), 0.5),
}
"""A sampler of each kind of metric, with its true median."""

SWEEPS = 400
"""Number of simulated sweeps behind each estimate of coverage."""

MISSES_MAX = 30
"""The 99th percentile of the misses in `SWEEPS` sweeps of an interval that misses 5 % of them."""


def seeds(values: Iterable[float], first: int = 0, censored: Iterable[int] = ()) -> SeedValues:
    return SeedValues(dict(enumerate(map(float, values), first)), set(censored))


def misses(interval: ConfidenceInterval, truth: float) -> bool:
    assert interval.low is not None and interval.high is not None
    return not interval.low <= truth <= interval.high


@pytest.mark.long
@pytest.mark.parametrize("count", [5, 6, 8, 9, 12, 31, 1_000])
def test_the_interval_of_a_median_is_that_of_scipys_quantile_test(count: int):
    from scipy.stats import quantile_test

    values = np.random.default_rng(count).exponential(size=count)
    interval = median_interval(seeds(values))
    ends = np.array([interval.low, interval.high], dtype=float)
    np.testing.assert_array_equal(ends, quantile_test(values).confidence_interval(0.95))
    assert interval.median == np.median(values)


@pytest.mark.parametrize("population", POPULATIONS)
@pytest.mark.parametrize("count", [6, 9, 17])
def test_the_interval_of_a_median_has_its_coverage(population: str, count: int):
    sample, median = POPULATIONS[population]
    rng = np.random.default_rng(1)
    intervals = (median_interval(seeds(sample(rng, count))) for _ in range(SWEEPS))
    assert sum(misses(interval, median) for interval in intervals) <= MISSES_MAX


@pytest.mark.parametrize("population", ["skewed", "discrete", "tied"])
def test_the_interval_of_a_paired_difference_has_its_coverage(population: str):
    """Each seed adds a large amount to both sides, and the difference is not symmetric."""
    sample, median = POPULATIONS[population]
    rng = np.random.default_rng(2)
    missed = 0
    for _ in range(SWEEPS):
        shared = rng.integers(0, 10_000, 9)
        interval, paired = difference_interval(seeds(shared), seeds(shared + sample(rng, 9)))
        assert paired
        missed += misses(interval, median)
    assert missed <= MISSES_MAX


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [("normal", "skewed"), ("skewed", "tied"), ("tied", "discrete"), ("often never", "skewed")],
)
def test_an_unpaired_difference_has_its_coverage_between_unlike_shapes(ours: str, theirs: str):
    sample_ours, our_median = POPULATIONS[ours]
    sample_theirs, their_median = POPULATIONS[theirs]
    rng = np.random.default_rng(3)
    missed = 0
    for _ in range(SWEEPS):
        sides = (seeds(sample_ours(rng, 7)), seeds(sample_theirs(rng, 14), first=100))
        interval, paired = difference_interval(*sides)
        assert not paired
        missed += misses(interval, their_median - our_median)
    assert missed <= MISSES_MAX


def test_an_interval_keeps_its_coverage_if_runs_end_before_the_median():
    rng = np.random.default_rng(4)
    missed = 0
    for _ in range(SWEEPS):
        times = rng.exponential(50, 9)
        seen = seeds(np.minimum(times, 20), censored=np.flatnonzero(times > 20))
        missed += misses(median_interval(seen), 50 * log(2))
    assert missed <= MISSES_MAX


@pytest.mark.parametrize(("count", "first"), [(8, 0), (12, 100)])
def test_a_difference_of_four_standard_deviations_is_found(count: int, first: int):
    rng = np.random.default_rng(5)
    sides = ((rng.normal(0, 1, count), rng.normal(4, 1, count)) for _ in range(100))
    verdicts = [compare_values(seeds(a), seeds(b, first)).verdict for a, b in sides]
    assert verdicts.count("higher") >= 95


def test_five_seeds_give_a_median_and_a_difference_but_no_interval():
    cell = compare_values(seeds([1, 2, 3, 4, 5]), seeds([101, 102, 104, 105, 106]))
    assert cell.value == ConfidenceInterval(5, 104, seeds_needed=6, most=106)
    assert cell.difference == ConfidenceInterval(5, 101, seeds_needed=6)
    assert cell.verdict == "unclear"
    unpaired, _ = difference_interval(seeds(range(6)), seeds(range(100, 106), first=10))
    assert unpaired == ConfidenceInterval(6, 100, seeds_needed=7)


def test_a_few_equal_values_are_no_exact_answer():
    assert median_interval(seeds([4, 4, 4])).low is None
    assert median_interval(seeds([4] * 6)) == ConfidenceInterval(6, 4, 4, 4, most=4)


def test_infinite_values_rank_last_and_differ_in_json_from_missing_ones():
    interval = median_interval(seeds([1, 2, inf, inf, inf, inf, nan]))
    assert (interval.median_text(), interval.seeds_text()) == ("never", "4 never, 1 missing")
    never = json.loads(msgspec.json.encode(interval))
    assert (never["n"], never["median"], never["low"], never["high"]) == (6, None, 1, None)
    assert never["infinite"] == {"median": "inf", "high": "inf", "most": "inf"}
    assert median_interval(seeds([nan, nan])) == ConfidenceInterval(0, missing=2)


def test_a_median_is_a_lower_bound_only_if_a_censored_value_could_move_it():
    assert median_interval(seeds([1, 2, 9], censored=[2])).median_text() == "2"
    assert median_interval(seeds([1, 2, 9], censored=[0])).median_text() == "≥ 2"
    interval = median_interval(seeds(range(6), censored=[0]))
    assert (interval.low, interval.high, interval.censored) == (0, inf, 1)


def test_a_lower_bound_proves_a_difference_in_one_direction_only():
    bounds = seeds([50] * 6, censored=range(6))
    assert compare_values(seeds([10] * 6), bounds).verdict == "higher"
    assert compare_values(seeds([90] * 6), bounds).verdict == "unclear"
    assert compare_values(bounds, bounds).verdict == "unclear"
    difference, _ = difference_interval(bounds, seeds([10] * 6))
    assert (difference.median_text(), difference.low, difference.high) == ("≤ -40", -inf, -40)


@pytest.mark.parametrize(
    ("ours", "theirs", "verdict"),
    [
        ([1, 2], [1, 2], "same"),
        ([1, 2], [2, 1], "unclear"),
        ([1, 2], [3, nan], "unclear"),
        ([inf] * 6, [inf] * 6, "same"),
        ([1] * 6, [inf] * 6, "higher"),
        ([inf] * 6, [1] * 6, "lower"),
        ([1] * 6, [2] * 5 + [0], "unclear"),
        ([1], [2], "differs"),
        ([1], [1], "same"),
        ([nan], [1], ""),
    ],
)
def test_verdicts_are_plain_words(ours: list[float], theirs: list[float], verdict: str):
    assert compare_values(seeds(ours), seeds(theirs)).verdict == verdict


def test_a_missing_seed_is_counted_and_leaves_the_others_paired():
    ours = [100.0 * seed for seed in range(8)]
    theirs = [*(value + 1 for value in ours[:7]), nan]
    expected = ConfidenceInterval(7, 1, 1, 1, missing=1)
    assert difference_interval(seeds(ours), seeds(theirs)) == (expected, True)


def test_the_band_of_shares_that_are_0_or_1_is_the_clopper_pearson_interval():
    """For 2 successes in 8, that is 0.032 to 0.651. For 0 in 8, it ends at 1 - 0.025^(1/8)."""
    shares = np.array([[1.0, 0.0]] * 2 + [[0.0, 0.0]] * 6)
    low, high = mean_band(shares, shares)
    assert [*low, *high] == pytest.approx([0.032, 0, 0.651, 0.369], abs=0.015)


@pytest.mark.long
@pytest.mark.parametrize("count", [6, 20])
def test_the_band_of_a_cdf_has_its_coverage_if_a_rare_seed_differs(count: int):
    """One seed in ten delivers nothing. Student's t misses whenever no such seed is drawn."""
    rng = np.random.default_rng(6)
    shares = np.where(rng.random((count, SWEEPS)) < 0.1, 0, rng.beta(40, 10, (count, SWEEPS)))
    low, high = mean_band(shares, shares)
    assert ((high < 0.9 * 0.8) | (low > 0.9 * 0.8)).sum() <= MISSES_MAX


def test_the_band_of_a_cdf_allows_unfinished_items_to_finish_after_their_age():
    """In each of 1,000 runs, one item took 1 s, one is 2 s old, and two have failed."""
    runs = [Durations(np.array([1.0]), np.array([2.0]), 2)] * 1_000
    low, high = cdf_band(runs, np.array([1.5, 3.0]))
    assert [*low, *high] == pytest.approx([0.25, 0.25, 0.25, 0.5], abs=0.004)
