"""Tests that sketches estimate the true distance between arrays and detect other differences."""

from typing import Any

import msgspec
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.host.workers.child.sketch import signs, sketch_of
from protocols.sketch import SKETCHED_ARRAYS_MAX, SUMS, Sketch, alike
from tests.protocols.spec_vectors import VECTORS, plain


def same(first: dict[str, Any], second: dict[str, Any], tolerance: float = 1e-5) -> bool:
    """Return whether two model outputs agree within `tolerance`, judging by their sketches."""
    left = sketch_of(first)
    right = sketch_of(second)
    assert left is not None and right is not None
    return alike(left, right, tolerance)


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 32), size=st.integers(1, 200_000), noise=st.floats(1e-6, 1e-2))
def test_the_distance_of_arrays_is_estimated_within_a_factor_of_two(
    seed: int, size: int, noise: float
) -> None:
    rng = np.random.default_rng(seed)
    values = rng.normal(size=size)
    other = values + rng.normal(size=size) * noise
    share = float(np.linalg.norm(other - values) / max(map(np.linalg.norm, (values, other))))
    assert same({"y": values}, {"y": other}, 2 * share)
    assert not same({"y": values}, {"y": other}, share / 2.5)


@pytest.mark.long
def test_one_upset_number_among_a_million_is_detected() -> None:
    values = np.random.default_rng(1).normal(size=1_000_000).astype(np.float32)
    other = values.copy()
    other[123_456] *= 2.0**7  # Simulate a bit flip in the exponent.
    assert not same({"y": values}, {"y": other})
    last = np.nextafter(values, np.float32(9))  # Change the last digit of every value.
    assert same({"y": values}, {"y": last})
    assert not same({"y": values}, {"y": last}, 0.0)


@pytest.mark.parametrize(
    "other",
    [
        {"label": np.array([3, 1]), "y": np.ones(2)},
        {"label": np.array([3, 4]), "z": np.ones(2)},
        {"label": np.array([3, 4]), "y": np.ones((2, 1))},
        {"label": np.array([3, 4]), "y": np.ones(2, np.float32)},
        {"label": np.array([3, 4]), "y": np.array([1, np.nan])},
        {"label": np.array([3, 4])},
    ],
)
def test_names_shapes_types_and_integers_must_be_equal(other: dict[str, Any]) -> None:
    reference = {"label": np.array([3, 4]), "y": np.ones(2)}
    assert same(reference, reference) and same(other, other)
    assert not same(reference, other, 0.1)


def test_signs_are_fair_and_no_two_sums_share_them() -> None:
    table = signs(np.arange(100_000, dtype=np.uint64))
    assert set(np.unique(table)) == {-1.0, 1.0}
    products = table @ table.T / 100_000
    assert np.abs(products - np.eye(SUMS)).max() < 0.02
    assert np.abs(table.mean(axis=1)).max() < 0.02


def test_the_specification_has_the_sketch_of_a_known_array() -> None:
    finished = plain(VECTORS["finished"].value)
    assert msgspec.convert(finished[-1], Sketch) == sketch_of({"y": np.array([3.0, 4.0])})


def test_too_many_arrays_have_no_sketch() -> None:
    assert sketch_of({str(n): np.ones(1) for n in range(SKETCHED_ARRAYS_MAX)}) is not None
    assert sketch_of({str(n): np.ones(1) for n in range(SKETCHED_ARRAYS_MAX + 1)}) is None
