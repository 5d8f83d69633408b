"""Tests bootstrap medians and confidence intervals against cases that can be enumerated."""

from __future__ import annotations

from math import nan

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sim.sweep.bootstrap import ConfidenceInterval, difference_interval, median_interval
from sim.sweep.comparison import verdict_of

VALUES = st.floats(-1e6, 1e6, allow_nan=False)
"""Hypothesis strategy for finite metric values."""


def test_two_pairs_as_counted_by_hand():
    """The paired differences are 0 and 10, so there are four possible resamples.

    Their medians are 0, 5, 5 and 10. The 2.5th percentile is therefore 0, and the 97.5th is 10.
    """
    difference, paired = difference_interval({1: 3.0, 2: 4.0}, {1: 3.0, 2: 14.0})
    assert (difference, paired) == (ConfidenceInterval(2, 5.0, 0.0, 10.0), True)


def test_three_values_as_counted_by_hand():
    """The 27 resamples of (1, 2, 9) have the median 1 seven times (26 %), 9 seven times, else 2."""
    assert median_interval([9.0, 1.0, 2.0]) == ConfidenceInterval(3, 2.0, 1.0, 9.0)


def test_one_in_ten_that_differs_is_not_within_the_interval():
    """A single outlier among ten values does not widen the interval.

    A resample's median is nonzero only if at least 5 of its 10 values are the outlier. That has the
    probability sum(C(10, k) 0.1^k 0.9^(10-k) for k >= 5) = 0.16 %, well below 2.5 %.
    """
    assert median_interval([0.0] * 9 + [10.0]) == ConfidenceInterval(10, 0.0, 0.0, 0.0)


def test_pairs_cancel_what_seeds_have_in_common():
    ours = {seed: 100.0 * seed for seed in range(8)}
    theirs = {seed: 100.0 * seed + 1 for seed in range(8)}
    assert difference_interval(ours, theirs) == (ConfidenceInterval(8, 1.0, 1.0, 1.0), True)
    others = {seed + 8: value for seed, value in theirs.items()}
    difference, paired = difference_interval(ours, others)
    assert not paired
    assert difference.low is not None and difference.low < 0 < (difference.high or 0)


def test_what_was_not_measured_is_left_out():
    assert median_interval([nan, 4.0]) == ConfidenceInterval(1, 4.0)
    assert median_interval([nan]) == ConfidenceInterval(0)
    assert difference_interval({1: nan}, {1: 2.0}) == (ConfidenceInterval(0), False)
    assert difference_interval({1: 1.0, 2: 1.0}, {1: 5.0, 2: nan}) == (
        ConfidenceInterval(1, 4.0),
        False,
    )


def test_verdicts_are_plain_words():
    def verdict(ours: list[float], theirs: list[float]) -> str:
        a = dict(enumerate(ours))
        b = dict(enumerate(theirs))
        return verdict_of(difference_interval(a, b)[0], a, b)

    assert verdict([1, 2], [1, 2]) == "same"
    assert verdict([1, 2], [2, 3]) == "higher"
    assert verdict([2, 3], [1, 2]) == "lower"
    assert verdict([1, 2], [0, 3]) == "unclear"
    assert verdict([1], [2]) == "differs"
    assert verdict([1], [1]) == "same"
    assert verdict([nan], [1]) == ""


@pytest.mark.long
@given(st.lists(VALUES, min_size=2, max_size=12))
def test_an_interval_holds_the_median_and_lies_within_the_values(values: list[float]):
    interval = median_interval(values)
    assert interval.median is not None and interval.low is not None and interval.high is not None
    assert min(values) <= interval.low <= interval.median <= interval.high <= max(values)
    assert median_interval(values) == interval


@given(st.dictionaries(st.integers(0, 20), VALUES, min_size=2, max_size=8))
def test_nothing_differs_from_itself(values: dict[int, float]):
    difference, _ = difference_interval(values, values)
    assert (difference.median, difference.low, difference.high) == (0, 0, 0)
    assert verdict_of(difference, values, values) == "same"
