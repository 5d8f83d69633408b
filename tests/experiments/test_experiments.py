"""Bundled experiments do as they say: those that take seconds, here; all, in `make long`.

The quickstart's is in tests/sim/test_scenario.py.
"""

import pytest

from sim.scenario.files import bundled_scenarios
from tests.experiments import expectations
from tests.experiments.expectations import hashes, renew, unmet

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ["letters", "partition-and-heal"])
def test_an_experiment_does_as_it_says(name: str):
    assert unmet(name) == ()


def test_a_link_stays_useful_at_ten_times_its_capacity():
    assert unmet("overload") == ()


def test_every_stored_hash_belongs_to_a_bundled_experiment():
    assert hashes().keys() <= set(bundled_scenarios())


def test_a_renewal_replaces_a_hash_but_adds_none(monkeypatch, tmp_path):
    monkeypatch.setattr(expectations, "HASHES_FILE", tmp_path / "hashes.json")
    expectations.HASHES_FILE.write_text('{"quick": "old", "other": "old"}')
    renew("quick", "new")
    renew("slow", "new")
    assert hashes() == {"quick": "new", "other": "old"}
