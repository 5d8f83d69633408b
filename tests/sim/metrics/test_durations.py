"""Percentiles that include failed and unfinished items, against SciPy, NumPy and by hand."""

import math
import random

import numpy as np
import pytest
from scipy import stats

from sim.outcomes.durations import FAILED, Durations, Percentile, Timing


def durations(finished=(), unfinished=(), failed=0):
    return Durations.of(
        [
            *(Timing("finished", time) for time in finished),
            *(Timing("unfinished", age) for age in unfinished),
            *[FAILED] * failed,
        ]
    )


def drawn(seed):
    """Return finished times and ages with many ties, and a number of failures."""
    rng = random.Random(seed)
    finished = [rng.randint(1, 20) for _ in range(rng.randint(1, 30))]
    return finished, [rng.randint(1, 25) for _ in range(rng.randint(0, 15))], rng.randint(0, 5)


def test_the_curve_is_the_kaplan_meier_estimate_of_scipy():
    for seed in range(100):
        finished, unfinished, failed = drawn(seed)
        sample = stats.CensoredData(uncensored=finished + [1e9] * failed, right=unfinished)
        ours = dict(zip(*durations(finished, unfinished, failed).curve(), strict=True))
        theirs = stats.ecdf(sample).cdf.evaluate(list(ours))
        assert list(ours.values()) == pytest.approx(theirs), seed


@pytest.mark.parametrize("count", [1, 2, 3, 10, 99, 100, 101, 1000])
def test_percentiles_of_finished_items_are_nearest_rank(count):
    for percent in (50, 90, 99, 100):
        expected = np.percentile(range(count), percent, method="inverted_cdf")
        assert durations(range(count)).percentile(percent) == Percentile(expected)


@pytest.mark.long
def test_no_percentile_improves_through_failed_or_unfinished_items():
    for seed in range(300):
        finished, unfinished, failed = drawn(seed)
        for percent in (50, 90, 99, 100):
            value = durations(finished, unfinished, failed).percentile(percent).value
            assert value >= durations(finished).percentile(percent).value
            # This is the value if every unfinished item were to finish at once.
            assert value >= durations(finished + unfinished, (), failed).percentile(percent).value


def test_a_percentile_on_an_unfinished_item_is_a_lower_bound_and_on_a_failed_one_infinite():
    times = durations(finished=[10], unfinished=[93, 94], failed=1)
    assert [times.percentile(percent) for percent in (25, 50, 75, 100)] == [
        Percentile(10),
        Percentile(93, is_lower_bound=True),
        Percentile(94, is_lower_bound=True),
        Percentile(math.inf),
    ]


def test_an_item_that_has_only_just_begun_changes_no_value_but_may_yet_be_the_worst():
    times = durations(finished=[10, 20, 30, 40], unfinished=[1, 2, 3])
    assert times.percentile(50) == Percentile(20)
    assert times.percentile(100) == Percentile(40, is_lower_bound=True)


def test_items_that_have_only_just_begun_do_not_dilute_the_failures():
    times = durations(finished=[5] * 8, unfinished=[1] * 12, failed=2)
    assert (times.percentile(50), times.percentile(90)) == (
        Percentile(5, True),
        Percentile(math.inf),
    )


def test_no_items_have_no_percentile():
    assert math.isnan(durations().percentile(50).value)
