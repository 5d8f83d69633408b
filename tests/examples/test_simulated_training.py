"""Compares the examples of all-reduce and federated averaging with direct calculations."""

import numpy as np
import pytest

from meshd.examples import DIGITS
from meshd.examples.perceptron import Weights, adam_steps, initial_weights, load_split
from sim.examples import all_reduce, federated, federated_digits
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


def averaged_without_a_mesh(rounds: int) -> Weights:
    """Return the weights of FedAvg on ten shares of the digits, computed in a plain loop."""
    images, labels = load_split(DIGITS, held_out=False)
    randoms = [np.random.default_rng(rank) for rank in range(10)]
    weights = initial_weights(np.random.default_rng(0))
    for _ in range(rounds):
        updates = [
            adam_steps(weights, images[rank::10], labels[rank::10], federated_digits.STEPS, random)
            for rank, random in enumerate(randoms)
        ]
        weights = np.mean(updates, axis=0)
    return weights


@pytest.mark.parametrize("lasers", [True, pytest.param(False, marks=pytest.mark.extended)])
def test_weights_trained_in_orbit_equal_those_trained_without_a_mesh(lasers: bool):
    last = federated_digits.train(2, lasers=lasers)[-1]
    assert np.array_equal(last.weights, averaged_without_a_mesh(2))
    training_h = 2 * federated_digits.TRAINING_S / 3600
    if lasers:
        assert last.hours == pytest.approx(training_h, rel=0.1)
    else:
        assert last.hours > 5 * training_h
