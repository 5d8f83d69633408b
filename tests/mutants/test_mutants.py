"""Tests that each planted bug is caught at its recorded seed. `make mutants` finds new seeds."""

from __future__ import annotations

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from tests.mutants.catching_seeds import CAUGHT_AT
from tests.mutants.hunt import MUTANTS, hunt


@pytest.mark.long
def test_planted_bugs_are_caught():
    assert CAUGHT_AT.keys() == MUTANTS.keys()
    assert max(CAUGHT_AT.values()) < 200, "the manual promises a catch within 200 seeds"
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as pool:
        hunts = [pool.submit(hunt, name, [seed]) for name, seed in CAUGHT_AT.items()]
        survivors = [catch.mutant for catch in (h.result() for h in hunts) if catch.seed is None]
    assert survivors == []
