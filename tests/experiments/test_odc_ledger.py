"""Runs the experiment of the ledger in orbit on a small lattice."""

import pytest

from tests.experiments.expectations import unmet_with


@pytest.mark.long
def test_the_ledger_outlives_its_stations_and_its_leader():
    changes = {"constellation": "D:1200:55:168/12/1", "parameters.rounds": "2", "duration": "36s"}
    changes["stations"] = '["London", "Paris", "Madrid"]'  # Short paths wake few satellites.
    assert unmet_with("odc-ledger", changes) == ()
