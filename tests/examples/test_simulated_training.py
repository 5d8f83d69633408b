"""Compares the examples of all-reduce and federated averaging with calculations by hand."""

from __future__ import annotations

import numpy as np
import pytest

from sim.examples import all_reduce, federated
from sim.simulation import Simulation

pytestmark = pytest.mark.long


def ring_s(nodes: int, rate_bps: float) -> float:
    """Return 2 (n - 1) steps of 2 GB / n (Patarasuk and Yuan, 2009)."""
    return 2 * (nodes - 1) * (2e9 / nodes) * 8 / rate_bps


@pytest.mark.parametrize(
    ("case", "expected_s", "ranks"),
    [
        ("healthy", ring_s(8, 100e9), range(1, 9)),
        ("straggler", ring_s(8, 25e9), range(1, 9)),
        ("lost satellite", 5 * 0.02 + 1 + ring_s(7, 100e9), (1, 2, 3, 5, 6, 7, 8)),
    ],
)
def test_an_all_reduce_takes_its_arithmetic(case: str, expected_s: float, ranks: range):
    seconds, sums = all_reduce.run(case)
    assert seconds == pytest.approx(expected_s, rel=0.02)
    assert len(sums) == len(ranks)
    assert all(np.array_equal(each, sum(ranks) * np.arange(56)) for each in sums.values())


def sent_by(passes: list[tuple[float, float]], at: float, seconds: float) -> float:
    """Return when the passes after `at` have added up to `seconds`."""
    for begin, finish in passes:
        at = max(at, begin)
        if at + seconds <= finish:
            return at + seconds
        seconds -= max(0, finish - at)
    raise AssertionError("the passes are too short")


def test_a_round_of_averaging_ends_with_the_pass_of_its_last_satellite():
    """400 MB take 160 s up and 32 s down, and each round halves the distance to the mean of 8."""
    with Simulation(federated.SCENARIO) as mesh:
        contacts = [mesh.plan.contacts_of(mesh.plan.index_of(name)) for name in federated.SAMPLES]
        passes = [
            [((each.begin - mesh.now) / 1e9, (each.finish - mesh.now) / 1e9) for each in own]
            for own in contacts
        ]
        weight = end_s = 0.0
        for expected in (4, 6, 7):
            end_s = max(sent_by(own, sent_by(own, end_s, 160) + 600, 32) for own in passes)
            weight = federated.run_round(mesh, weight)
            assert weight == pytest.approx(expected)
            assert mesh.now_s == pytest.approx(end_s, abs=1)
