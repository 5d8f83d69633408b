"""Tests that a node runs the shards it accepts within its slots, and reports on them."""

from unittest.mock import ANY

import pytest
from msgspec.structs import replace

from meshd.core import (
    BlobWanted,
    Effect,
    FlushBlobs,
    OwnerKind,
    Publish,
    RunShard,
    ShardFinished,
    StopShard,
)
from meshd.scheduler.jobs.holder import admission as limits
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.bidder import NO_WORK
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from protocols.delays import Overdue
from protocols.job import Accept, Decline, Finished, Leased, Release, Renew
from protocols.types import MILLISECOND, SECOND, JobId
from tests.node.machines import lone_context, new_runner
from tests.scheduler.jobs.runner_harness import (
    INPUT,
    LEADER,
    ME,
    MODEL,
    OTHER,
    OUT,
    T0,
    J,
    make_runner,
    messages,
    offer,
    other_effects,
    run_finished,
    runs,
)


def test_a_shard_is_accepted_fetched_run_and_reported() -> None:
    runner = make_runner()
    accepted = runner.on_offer(LEADER, offer(blobs=True), T0)
    assert messages(accepted) == [(LEADER, Accept(J, 0, 1))]
    wanted: list[Effect] = [
        BlobWanted(cid, LEADER, 60 * SECOND, owner=OwnerKind.SHARD) for cid in (MODEL, INPUT)
    ]
    assert other_effects(accepted) == wanted
    assert runner.on_blob_stored(MODEL, T0) == []
    assert runner.on_blob_stored(INPUT, T0) == [
        RunShard(
            run="j/0/1",
            kind="onnx",
            model=MODEL,
            inputs=(INPUT,),
            command=("true",),
            wall_ns=60 * SECOND,
            memory_bytes=512 << 20,
            output_bytes_max=16 << 20,
            estimate_ns=2 * SECOND,
        )
    ]
    finished = runner.on_finished(run_finished("j/0/1"), T0)
    assert messages(finished) == [
        (LEADER, Finished(J, 0, 1, "ok", "", OUT, 3, SECOND, receipt=ANY))
    ]
    released = runner.on_release(LEADER, Release(J, 0, 1, "delivered"), T0)
    assert released == [FlushBlobs()] and not runner.holds.owners
    assert runner.view() == ()


def test_no_more_shards_run_than_there_are_slots() -> None:
    runner = make_runner(slots=2)
    assert [runs(runner.on_offer(LEADER, offer(i), T0)) for i in range(3)] == [
        ["j/0/1"],
        ["j/1/1"],
        [],
    ]
    assert runs(runner.on_finished(run_finished("j/1/1"), T0)) == ["j/2/1"]


def test_queue_is_bounded() -> None:
    runner = make_runner(slots=1)
    for shard in range(QUEUE_MAX + 1):
        runner.on_offer(LEADER, offer(shard), T0)
    refused = runner.on_offer(LEADER, offer(QUEUE_MAX + 1), T0)
    assert messages(refused) == [(LEADER, Decline(J, QUEUE_MAX + 1, 1, "queue-full"))]
    runner.on_finished(run_finished("j/0/1"), T0)
    last = runner.on_offer(LEADER, offer(QUEUE_MAX + 1), T0)
    assert messages(last) == [(LEADER, Accept(J, QUEUE_MAX + 1, 1))]


def test_unreleased_results_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HELD_MAX", 3)
    runner = make_runner()
    for shard in range(3):
        runner.on_offer(LEADER, offer(shard), T0)
        runner.on_finished(run_finished(f"j/{shard}/1"), T0)
    refused = runner.on_offer(LEADER, offer(3), T0)
    assert messages(refused) == [(LEADER, Decline(J, 3, 1, "queue-full"))]


@pytest.mark.parametrize(
    ("policy", "code"),
    [
        (WorkPolicy(1, ("onnx",)), "kind-not-allowed"),
        (WorkPolicy(0, ("command",)), "no-slots"),
        (WorkPolicy(1, ("command",), remote=False), "remote-not-allowed"),
    ],
)
def test_unwelcome_work_is_declined(policy: WorkPolicy, code: str) -> None:
    runner = new_runner(lone_context(ME), policy)
    assert messages(runner.on_offer(LEADER, offer(), T0)) == [(LEADER, Decline(J, 0, 1, code))]


def test_own_work_is_not_remote() -> None:
    runner = new_runner(lone_context(ME), WorkPolicy(1, ("command",), remote=False))
    assert messages(runner.on_offer(ME, offer(), T0)) == [(ME, Accept(J, 0, 1))]


def test_repeated_offer_is_accepted_again_and_run_once() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, offer(), T0)
    effects = runner.on_offer(LEADER, offer(), T0)
    assert (messages(effects), other_effects(effects)) == ([(LEADER, Accept(J, 0, 1))], [])


def test_lease_is_renewed_three_times_over() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, offer(0), T0)
    runner.on_offer(LEADER, offer(1), T0)
    assert runner.wake(T0 + SECOND) == []
    renewal = [(LEADER, Renew((Leased(J, 0, 1), Leased(J, 1, 1))))]
    assert messages(runner.wake(T0 + 2 * SECOND)) == renewal
    assert messages(runner.wake(T0 + 4 * SECOND)) == [
        *renewal,
        (LEADER, Overdue(J, 0, 1, 4 * SECOND)),
    ]


def test_a_short_lease_does_not_spin_and_a_long_lease_does_not_starve_it() -> None:
    runner = make_runner(slots=2)
    runner.on_offer(LEADER, offer(0, lease_s=9_000), T0)
    runner.on_offer(OTHER, offer(1, lease_s=0), T0)
    runner.beacon(T0)
    assert runner.next_deadline() == T0 + 500 * MILLISECOND
    runner.wake(T0 + 500 * MILLISECOND)
    assert runner.next_deadline() == T0 + SECOND


def test_result_is_reported_again_until_released_then_forgotten() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, offer(), T0)
    (report,) = messages(runner.on_finished(run_finished("j/0/1"), T0))
    renewal = (LEADER, Renew((Leased(J, 0, 1),)))
    reports = [messages(runner.wake(T0 + 2 * turn * SECOND)) for turn in range(1, 9)]
    assert reports == [[renewal], [report], [renewal], [report], *[[renewal]] * 3, [report]]
    assert OUT in runner.holds
    runner.wake(T0 + 600 * SECOND)
    assert not runner.holds.owners
    assert runner.view() == ()


@pytest.mark.parametrize("code", ["job-ended", "cancelled", "deadline"])
def test_the_end_of_a_job_frees_its_slot_for_another_job_only(code: str) -> None:
    runner = make_runner()
    for each in (offer(0), offer(1), replace(offer(0), job=JobId("other"))):
        runner.on_offer(LEADER, each, T0)
    runner.on_offer(OTHER, offer(2), T0)  # A different job has this id at another coordinator.
    stopped = runner.on_release(LEADER, Release(J, 0, 1, code), T0)
    assert stopped[0] == StopShard("j/0/1")
    assert len(runs(runner.on_finished(ShardFinished("j/0/1", "stopped"), T0))) == 1
    assert sorted(runner.held) == [(J, 2, 1), ("other", 0, 1)]


def test_released_shard_is_stopped() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, offer(0), T0)
    runner.on_offer(LEADER, offer(1), T0)
    assert runner.on_release(OTHER, Release(J, 0, 1, "cancelled"), T0) == []  # not the coordinator
    assert runner.on_release(LEADER, Release(J, 0, 2, "cancelled"), T0) == []  # another epoch
    stopped = runner.on_release(LEADER, Release(J, 0, 1, "moved"), T0)
    assert stopped == [StopShard("j/0/1")]
    ended = runner.on_finished(run_finished("j/0/1"), T0)
    assert OUT not in runner.holds and len(ended) == 1 and runs(ended) == ["j/1/1"]


def test_a_command_keeps_its_slot_during_its_grace_period() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, offer(0), T0)
    runner.on_release(LEADER, Release(J, 0, 1, "cancelled"), T0)
    load = runner.current_load(T0 + SECOND)
    assert (load.running, load.wait_ns) == (1, 9 * SECOND)
    assert runs(runner.on_offer(LEADER, offer(1), T0 + SECOND)) == []
    assert runs(runner.on_finished(ShardFinished("j/0/1", "stopped"), T0 + 3 * SECOND)) == ["j/1/1"]


def test_a_run_that_is_offered_again_waits_until_its_predecessor_has_stopped() -> None:
    runner = make_runner(slots=2)
    runner.on_offer(LEADER, offer(0), T0)
    runner.on_release(LEADER, Release(J, 0, 1, "cancelled"), T0)
    assert runs(runner.on_offer(LEADER, offer(0), T0)) == []
    ended = runner.on_finished(ShardFinished("j/0/1", "stopped"), T0)
    assert len(ended) == 1 and runs(ended) == ["j/0/1"]


def test_a_shard_without_its_blob_fails_and_releases_only_the_blobs_it_has() -> None:
    runner = make_runner()
    runner.on_offer(LEADER, offer(blobs=True), T0)
    runner.on_blob_stored(MODEL, T0)
    failed = runner.on_blob_failed(INPUT, "fetch-timeout", T0)
    assert messages(failed) == [
        (LEADER, Finished(J, 0, 1, "fetch-timeout", f"blob {INPUT}", None, 0, 0, blob=INPUT))
    ]
    released = runner.on_release(LEADER, Release(J, 0, 1, "fetch-timeout"), T0)
    assert released == [] and not runner.holds.owners


def test_a_beacon_is_published_on_change_and_every_ten_seconds() -> None:
    runner = make_runner()
    (first,) = runner.beacon(T0)
    assert isinstance(first, Publish) and first.ttl_ns == 30 * SECOND
    assert runner.beacon(T0 + 9 * SECOND) == []
    assert runner.next_deadline() == T0 + 10 * SECOND
    assert runner.beacon(T0 + 10 * SECOND) == [first]
    runner.on_offer(LEADER, offer(0), T0 + 11 * SECOND)
    (busy,) = runner.beacon(T0 + 11 * SECOND)
    assert isinstance(busy, Publish) and busy != first
    runner.on_offer(LEADER, offer(1), T0 + 11 * SECOND)
    assert runner.beacon(T0 + 11 * SECOND) == []  # changes are batched
    assert runner.next_deadline() == T0 + 11 * SECOND + 200 * MILLISECOND
    (fuller,) = runner.beacon(T0 + 11 * SECOND + 200 * MILLISECOND)
    assert fuller != busy


def test_a_beacon_states_when_a_new_shard_would_start() -> None:
    runner = make_runner(slots=2)
    waits = []
    for shard in range(4):
        runner.on_offer(LEADER, offer(shard), T0)
        waits.append(runner.current_load(T0).wait_ns / SECOND)
    assert waits == [0, 2, 2, 4]


def test_a_draining_node_finishes_short_shards_and_declines_the_rest() -> None:
    runner = make_runner()
    for shard in range(3):
        runner.on_offer(LEADER, offer(shard), T0)
    effects = runner.drain(T0 + 2 * SECOND, T0)
    assert messages(effects) == [(LEADER, Decline(J, shard, 1, "draining")) for shard in (1, 2)]
    assert [lease for lease, _ in runner.view()] == [(J, 0, 1)]
    assert messages(runner.on_offer(OTHER, offer(7), T0)) == [(OTHER, Decline(J, 7, 1, "draining"))]
    (beacon,) = runner.beacon(T0)
    assert isinstance(beacon, Publish) and beacon.body == NO_WORK
    effects = runner.drain(0, T0 + SECOND)
    assert messages(effects) == [(LEADER, Decline(J, 0, 1, "draining"))]
    assert StopShard("j/0/1") in effects and runner.view() == ()
