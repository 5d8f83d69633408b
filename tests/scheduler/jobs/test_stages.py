"""Tests of jobs in which shards take the outputs of other shards as inputs."""

import pytest

from meshd.core import Effect, Persist
from meshd.scheduler.jobs.coordinator import coordinator as booking
from meshd.scheduler.jobs.coordinator.job_log import LOG_CHARS_MAX
from meshd.scheduler.jobs.coordinator.lease_grants import CLAIM_WINDOW_NS
from meshd.scheduler.jobs.coordinator.setback_table import FAILURES_MAX
from meshd.scheduler.jobs.states import JobStatus, Phase
from protocols.job import (
    Accept,
    Input,
    LogOutput,
    Release,
    ResultReady,
    ResultStored,
    Yield,
)
from protocols.jobspec import ShardSpec
from protocols.types import SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import (
    OTHER,
    OUT,
    A,
    B,
    C,
    CoordinatorHarness,
    D,
    J,
    messages,
    reports,
)
from tests.scheduler.jobs.staged_jobs import CHAIN, finished, offers
from tests.stored_scenarios import violation_in

pytestmark = pytest.mark.usefixtures("no_probes")

T0 = 1_000 * SECOND
"""The time at which each test starts."""


def test_second_stage_waits_for_the_first_and_gets_its_output() -> None:
    harness = CoordinatorHarness()
    ((node, offer),) = offers(harness.submit(shards=CHAIN))
    assert (offer.shard, offer.inputs) == (0, ())
    effects = harness.coordinator.on_message(node, finished(0), T0)
    assert isinstance(effects[0], Persist) and isinstance(effects[1], Persist)  # one commit
    ((_, second),) = offers(effects)
    assert (second.shard, second.inputs) == (1, (Input(OUT, node),))
    # An intermediate output is not announced to the sink.
    assert not any(isinstance(message, ResultReady) for _, message in messages(effects))


def test_an_output_is_released_when_all_shards_that_take_it_are_delivered() -> None:
    harness = CoordinatorHarness()
    shards = (*CHAIN, ShardSpec(command=("three",), takes=(0,)))
    ((first, _),) = offers(harness.submit(shards=shards))
    places = dict(
        (o.shard, n) for n, o in offers(harness.coordinator.on_message(first, finished(0), T0))
    )
    for shard in (1, 2):
        harness.coordinator.on_message(places[shard], finished(shard, output=OTHER), T0)
    assert Release(J, 0, 1, "delivered") not in [
        message
        for _, message in messages(
            harness.coordinator.on_message(A, ResultStored(J, 1, 1, OTHER), T0)
        )
    ]
    effects = harness.coordinator.on_message(A, ResultStored(J, 2, 1, OTHER), T0)
    assert (first, Release(J, 0, 1, "delivered")) in messages(effects)
    assert harness.status == (JobStatus.COMPLETED, "")
    assert harness.row(0).phase is Phase.DELIVERED


def test_a_lost_output_is_computed_again_only_when_a_shard_waits_for_it() -> None:
    harness = CoordinatorHarness()
    ((first, _),) = offers(harness.submit(shards=CHAIN))
    ((second, _),) = offers(harness.coordinator.on_message(first, finished(0), T0))
    harness.coordinator.on_message(second, Accept(J, 1, 1), T0)
    late = harness.row(0)
    harness.loads.suspend(first, T0)
    effects = harness.expire_lease(0)
    assert late.phase is Phase.FINISHED and offers(effects) == []
    effects = harness.coordinator.on_message(second, finished(1, code="crashed"), T0)
    ((next_holder, offer),) = offers(effects)  # now the second stage waits, so the first runs again
    assert (offer.shard, offer.epoch) == (0, 2) and next_holder != first
    ((_, offer),) = offers(harness.coordinator.on_message(next_holder, finished(0, 2, OTHER), T0))
    assert offer.inputs == (Input(OTHER, next_holder),)


def test_an_output_of_an_old_epoch_feeds_no_shard() -> None:
    harness = CoordinatorHarness()
    ((first, _),) = offers(harness.submit(shards=CHAIN))
    harness.expire_lease(0)
    assert offers(harness.coordinator.on_message(first, finished(0, epoch=1), T0)) == []


def test_a_shard_that_cannot_fetch_its_inputs_has_not_failed() -> None:
    harness = CoordinatorHarness()
    ((first, _),) = offers(harness.submit(shards=CHAIN))
    ((holder, offer),) = offers(harness.coordinator.on_message(first, finished(0), T0))
    for epoch in range(1, FAILURES_MAX):
        effects = harness.coordinator.on_message(
            holder, finished(1, epoch, code="fetch-timeout"), T0
        )
        ((holder, offer),) = offers(effects)
        assert (offer.shard, offer.epoch) == (1, epoch + 1)
    effects = harness.coordinator.on_message(
        holder, finished(1, offer.epoch, code="fetch-timeout"), T0
    )
    ((_, offer),) = offers(effects)  # the third time its input is computed again
    assert (offer.shard, offer.epoch) == (0, 2)
    assert harness.row(1).failures == 0


def test_outputs_for_other_shards_outlive_a_restart_of_the_coordinator() -> None:
    harness = CoordinatorHarness()
    rows: dict[str, bytes | None] = {}

    def persist(effects: list[Effect]) -> list[Effect]:
        rows.update({e.key: e.value for e in effects if isinstance(e, Persist)})
        return effects

    ((first, _),) = offers(persist(harness.submit(shards=CHAIN)))
    persist(harness.coordinator.on_message(first, finished(0), T0))
    restarted = CoordinatorHarness()
    saved_rows = tuple((key, value) for key, value in rows.items() if value is not None)
    restarted.coordinator.restore(saved_rows, T0)
    assert (restarted.row(0).phase, restarted.row(0).holder) == (Phase.FINISHED, first)
    ((_, offer),) = offers(restarted.coordinator.wake(T0 + CLAIM_WINDOW_NS))
    assert (offer.shard, offer.epoch, offer.inputs) == (1, 2, (Input(OUT, first),))
    effects = restarted.coordinator.wake(T0 + booking.RESTORED_NS)
    assert ("replaced", 0, "lease-expired") in reports(effects)  # its holder never renewed


def test_logs_are_bounded_and_come_only_from_the_holder() -> None:
    harness = CoordinatorHarness()
    ((node, _),) = offers(harness.submit(shards=CHAIN[:1]))
    assert reports(harness.coordinator.on_message(node, LogOutput(J, 0, 1, "hello"), T0)) == [
        ("said", 0, "")
    ]
    harness.coordinator.on_message(NodeId("stranger"), LogOutput(J, 0, 1, "lie"), T0)
    harness.coordinator.on_message(node, LogOutput(J, 0, 9, "of another lease"), T0)
    assert [line.text for line in harness.coordinator.log(J).since(0)] == ["hello"]
    for number in range(40):
        harness.coordinator.on_message(node, LogOutput(J, 0, 1, f"{number}" * 2_000), T0)
    lines = harness.coordinator.log(J).since(0)
    assert sum(len(line.text) for line in lines) <= 2 * LOG_CHARS_MAX
    assert lines[0].text == "hello" and len(lines) < 41
    assert lines[-1].number == 40 and lines[-1].text.startswith("3939")
    assert harness.coordinator.log(J).since(40) == lines[-1:]


def test_results_are_outputs_that_no_shard_takes() -> None:
    harness = CoordinatorHarness()
    harness.submit(shards=(*CHAIN, ShardSpec(command=("x",))))
    job = harness.coordinator.find(J)
    assert job is not None and job.results == 2


@pytest.mark.long
def test_a_shard_whose_inputs_are_lost_is_not_offered() -> None:
    """A node handles a placement and an expired lease together after an outage."""
    assert violation_in("offer-without-inputs") == ""


def test_a_shard_whose_inputs_are_lost_is_not_moved() -> None:
    """The idle node that steals the shard would have nowhere to fetch its inputs from."""
    harness = CoordinatorHarness()
    ((first, _),) = offers(harness.submit(shards=CHAIN))
    ((second, _),) = offers(harness.coordinator.on_message(first, finished(0), T0))
    harness.coordinator.on_message(second, Accept(J, 1, 1), T0)
    idle = min({B, C, D} - {first, second})
    harness.loads.suspend(first, T0)
    harness.expire_lease(0)
    assert harness.coordinator.on_yield(second, Yield(J, 1, 1, idle), T0) == []
