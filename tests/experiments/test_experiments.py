"""Bundled experiments do as they say: those that take seconds, here; all, in `make long`.

The quickstart's is in tests/sim/test_scenario.py.
"""

from __future__ import annotations

import pytest

from tests.experiments.expectations import unmet

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ["letters", "partition-and-heal"])
def test_an_experiment_does_as_it_says(name: str):
    assert unmet(name) == ()


def test_a_link_stays_useful_at_ten_times_its_capacity():
    assert unmet("overload") == ()
