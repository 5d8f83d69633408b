"""Tests of batching and retries, in a simulation with seeded faults and planted bugs."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from meshd.apps.executor import dispatch
from meshd.apps.executor.dispatch import Call, Dispatcher, SendBatch
from protocols.types import MILLISECOND, SECOND
from tests.apps.executor.simulated_pool import SimulatedPool, run_seed

SEEDS = 120
"""Number of random runs in the quick tests. Every planted bug is found within them."""


def pool_of(workers: int, retries: int | None = None) -> SimulatedPool:
    """Return a pool of ready workers, each with a round-trip time of 4 ms, at time zero."""
    pool = SimulatedPool(retries)
    for _ in range(workers):
        pool.add_worker(2 * MILLISECOND)
    pool.run()
    pool.now = 0
    return pool


@pytest.mark.long
def test_invariants_hold_under_seeded_faults() -> None:
    outcomes = Counter(end for seed in range(SEEDS) for end in run_seed(seed).outcomes.values())
    assert set(outcomes) == {"answered", "cancelled", "pinned", "retries", "kills", "stopped"}


@pytest.mark.long
@pytest.mark.extended
def test_invariants_hold_under_many_more_seeds() -> None:
    for seed in range(SEEDS, 10_000):
        run_seed(seed)


class BlamesWholeCarefulBatch(Dispatcher):
    """A planted bug: a crash counts against every call of a batch, even of a careful one."""

    def _possibly_running(self, worker: Any) -> list[Call]:
        return list(worker.batches[0].calls.values()) if worker.batches else []


class TakesLostNodeForCrash(Dispatcher):
    """A planted bug: calls behind the running one are assumed not to have run on a lost node."""

    def on_lost(self, worker: int, now: int, *, has_crashed: bool) -> list[dispatch.Action]:
        return super().on_lost(worker, now, has_crashed=True)


class ForgetsPrefetchedBatch(Dispatcher):
    """A planted bug: only the running batch of a lost worker is retried."""

    def on_lost(self, worker: int, now: int, *, has_crashed: bool) -> list[dispatch.Action]:
        if len(self._workers[worker].batches) > 1:
            self._workers[worker].batches.pop()
        return super().on_lost(worker, now, has_crashed=has_crashed)


class DoesNotAskForCare(Dispatcher):
    """A planted bug: workers are not told that a batch is careful."""

    def _fill(self, worker: Any, now: int) -> list[dispatch.Action]:
        return [replace(batch, is_careful=False) for batch in super()._fill(worker, now)]


class RetriesStoppedCalls(Dispatcher):
    """A planted bug: the stopped calls of a lost worker are retried like any others."""

    def on_lost(self, worker: int, now: int, *, has_crashed: bool) -> list[dispatch.Action]:
        for call in self.view().get(worker, []):
            call.is_stopped = False
        return super().on_lost(worker, now, has_crashed=has_crashed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "broken"),
    [
        (BlamesWholeCarefulBatch, "an innocent call was blamed"),
        (TakesLostNodeForCrash, "more often than its retries allow"),
        (ForgetsPrefetchedBatch, "a call never ended"),
        (RetriesStoppedCalls, "a stopped call was sent"),
        (DoesNotAskForCare, "an innocent call was blamed|more often than|more than three"),
    ],
)
def test_planted_bug_breaks_an_invariant(bug: type[Dispatcher], broken: str) -> None:
    with pytest.raises(AssertionError, match=broken):
        for seed in range(SEEDS):
            run_seed(seed, bug)


@pytest.mark.long
def test_quick_calls_share_batches_up_to_the_limit() -> None:
    pool = pool_of(2)
    pool.submit([200] * 10_000)
    pool.run()
    assert len(pool.batches) < 15
    assert max(len(batch.calls) for batch in pool.batches) == dispatch.BATCH_CALLS_MAX


def test_calls_of_100_ms_reach_95_percent_of_the_ideal_speed_up() -> None:
    pool = pool_of(4)
    pool.submit([100 * MILLISECOND] * 40)
    pool.run()
    assert pool.finished_at <= SECOND / 0.95


def test_slow_calls_wait_for_workers_that_start_later() -> None:
    pool = pool_of(1)
    pool.submit([10 * SECOND] * 4)
    for _ in range(3):
        pool.after(SECOND, lambda: pool.add_worker(MILLISECOND))
    pool.run()
    assert sorted(batch.worker for batch in pool.batches) == [0, 1, 2, 3]


def test_slow_calls_behind_quick_ones_are_handed_back_and_spread() -> None:
    pool = pool_of(4)
    pool.submit([1_000] * 500 + [5 * SECOND] * 4)
    pool.run()
    assert pool.finished_at < 6 * SECOND
    assert set(pool.runs.values()) == {1}


@pytest.mark.parametrize(("retries", "runs", "outcome"), [(None, 3, "kills"), (0, 1, "retries")])
def test_call_that_kills_its_worker_fails_alone(
    retries: int | None, runs: int, outcome: str
) -> None:
    pool = pool_of(2, retries)
    pool.poisoned.add(77)
    pool.submit([1_000] * 200)
    pool.run()
    assert {n: end for n, end in pool.outcomes.items() if end != "answered"} == {77: outcome}
    assert pool.runs[77] == runs


def test_large_arguments_fill_a_batch() -> None:
    dispatcher = Dispatcher(None, lambda call: True)
    dispatcher.on_started(0)
    dispatcher.on_ready(0, 0)
    dispatcher.on_submitted([Call(n, "f", dispatch.BATCH_BYTES // 2) for n in range(9)], 0)
    batches = dispatcher.on_answered(0, [(0, 1)], 1)
    assert [len(batch.calls) for batch in batches if isinstance(batch, SendBatch)] == [2, 2]


def test_oldest_estimate_is_forgotten_at_the_limit() -> None:
    pool = pool_of(1)
    for function in range(dispatch.ESTIMATES_MAX + 1):
        pool.submit([1_000], str(function))
        pool.run()
    pool.submit([1_000] * 50, "0")
    assert len(pool.batches[-1].calls) == 1
    pool.run()
    pool.submit([1_000] * 50, "2")
    assert len(pool.batches[-1].calls) == 50


def test_span_of_tiny_calls_needs_few_records() -> None:
    pool = pool_of(2)
    pool.submit_span([1_000] * 20_000)
    pool.run()
    # One call measures the function on each worker, and 20 ms of work then need a few batches.
    assert sum(len(batch.calls) for batch in pool.batches) <= 16


def test_span_of_slow_calls_ends_as_early_as_single_calls() -> None:
    singly, as_span = pool_of(3), pool_of(3)
    singly.submit([SECOND] * 7)
    as_span.submit_span([SECOND] * 7)
    singly.run()
    as_span.run()
    assert as_span.finished_at == singly.finished_at < 3.1 * SECOND


def test_only_the_poisoned_call_of_a_span_fails() -> None:
    pool = pool_of(2)
    pool.poisoned.add(500)
    pool.submit_span([1_000] * 1_000)
    pool.run()
    assert {n: end for n, end in pool.outcomes.items() if end != "answered"} == {500: "kills"}


def test_overhead_of_a_span_does_not_shrink_the_next() -> None:
    dispatcher = Dispatcher(None, lambda call: True)
    dispatcher.on_started(0)
    dispatcher.on_ready(0, 0)
    dispatcher.on_submitted([Call(0, "f", count=1_000_000)], 0)
    dispatcher.on_answered(0, [(0, 1_000)], 0)
    dispatcher.on_split(0, [(1, 9_999)])  # A batch holds 10 ms, or 10,000 calls of 1 us.
    (batch,) = dispatcher.on_answered(0, [(1, 9_999_000), (10_000, MILLISECOND)], 0)
    assert [call.count for call in batch.calls] == [10_000]
