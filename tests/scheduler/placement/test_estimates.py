"""Runtime estimates are corrected by the measured runtimes of the same kind of work."""

from random import Random

import pytest

from meshd.scheduler.placement import estimates as limits
from meshd.scheduler.placement.estimates import RuntimeEstimates
from protocols.bounds import WORK_NS_MAX
from protocols.types import MILLISECOND, SECOND


def test_an_estimate_is_corrected_for_its_own_kind_of_work_alone() -> None:
    estimates = RuntimeEstimates()
    assert estimates.expect("digits", SECOND) == SECOND
    for _ in range(40):
        estimates.learn("digits", SECOND, 4 * SECOND)
    assert 3.9 * SECOND < estimates.expect("digits", SECOND) <= 4 * SECOND
    assert estimates.expect("faces", SECOND) == SECOND
    assert estimates.expect("digits", WORK_NS_MAX) == WORK_NS_MAX


def test_an_estimate_weighs_as_much_as_it_has_predicted_before() -> None:
    """Two kinds of work have the same run times, but one has exact claims and one random ones."""
    estimates = RuntimeEstimates()
    rng = Random(1)
    for _ in range(200):
        took_ns = round(rng.lognormvariate(0.0, 0.5) * SECOND)
        estimates.learn("known", took_ns, took_ns)
        estimates.learn("guessed", round(rng.lognormvariate(0.0, 1.5) * SECOND), took_ns)
    for stated_s in (0.25, 1, 4):
        stated_ns = round(stated_s * SECOND)
        assert estimates.expect("known", stated_ns) == pytest.approx(stated_ns, rel=1e-4)
        assert 0.5 * SECOND < estimates.expect("guessed", stated_ns) < 2 * SECOND


def test_estimates_stay_within_the_measured_runtimes() -> None:
    """An estimate of several hours would make nodes decline the shard for lack of power."""
    estimates = RuntimeEstimates()
    rng = Random(2)
    for _ in range(200):
        took_ns = rng.choice((5 * MILLISECOND, 60 * SECOND))
        estimates.learn("mixed", SECOND, took_ns)
        assert estimates.expect("mixed", SECOND) <= 60 * SECOND
    estimates.learn("first", 60 * SECOND, 0)
    assert 20 * SECOND < estimates.expect("first", 60 * SECOND) < 60 * SECOND


def test_the_kinds_of_work_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SORTS_MAX", 2)
    estimates = RuntimeEstimates()
    for kind in "abc":
        estimates.learn(kind, SECOND, 9 * SECOND)
    assert [estimates.expect(kind, SECOND) > SECOND for kind in "abc"] == [False, True, True]
