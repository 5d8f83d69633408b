"""Tests of a holder's sizes, displacement, preemption, overdue reports and sources of blobs."""

from unittest.mock import ANY

import pytest
from msgspec.structs import replace

from meshd.core import (
    BlobWanted,
    Effect,
    OwnerKind,
    RunShard,
    ShardCheckpointed,
    ShardFinished,
    StopShard,
)
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from protocols.delays import Overdue
from protocols.job import (
    DISPLACED,
    PREEMPTED,
    Accept,
    Adopt,
    Bid,
    CheckpointSaved,
    CheckpointStored,
    Decline,
    Finished,
    Input,
    InputsReady,
    LogOutput,
    Offer,
    PassedFiles,
    Probe,
    Release,
    Source,
)
from protocols.jobspec import Limits, RunOptions
from protocols.types import HOUR, SECOND, Instant, NodeId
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
    messages,
    offer,
    run_finished,
    runs,
)

UNKNOWN = NodeId("unknown")
"""A coordinator of release 0.4.0."""


def runner_with(slots: int = 1, memory_mb: int = 0, *, is_configured: bool = False) -> ShardRunner:
    policy = WorkPolicy(slots, ("onnx", "command"), True, None, memory_mb, is_configured)
    return new_runner(lone_context(ME, [ME, LEADER, OTHER]), policy)


def shard(number: int, priority: int = 5, seconds: int = 2, **limits: int) -> Offer:
    base = replace(offer(number), priority=priority, estimate_ns=seconds * SECOND)
    return replace(base, ends_at=T0 + HOUR, limits=replace(Limits(), **limits))


def sent(effects: list[Effect], kind: type) -> list[object]:
    return [message for _, message in messages(effects) if isinstance(message, kind)]


# --- sizes --------------------------------------------------------------------------------------


def test_a_wide_command_occupies_its_slots_until_it_has_stopped() -> None:
    runner = runner_with(3)
    (order, _) = runner.on_offer(LEADER, shard(0, cores=2), T0)
    assert isinstance(order, RunShard) and order.cores == 2
    runner.on_release(LEADER, Release(J, 0, 1, "moved"), T0)
    assert runs(runner.on_offer(LEADER, shard(1, cores=2), T0)) == []
    load = runner.current_load(T0)
    assert (load.running, load.queued) == (2, 1)
    assert runs(runner.on_finished(ShardFinished("j/0/1", "stopped"), T0)) == ["j/1/1"]


@pytest.mark.parametrize(
    ("cores", "memory_mb", "code"), [(3, 256, "too-few-slots"), (2, 257, "too-little-memory")]
)
def test_a_shard_that_exceeds_the_node_is_declined(cores: int, memory_mb: int, code: str) -> None:
    runner = runner_with(2, 256, is_configured=True)
    effects = runner.on_offer(LEADER, shard(0, cores=cores, reserved_mb=memory_mb), T0)
    assert messages(effects) == [(LEADER, Decline(J, 0, 1, code))]
    probe = Probe(1, "command", 5, SECOND, SECOND, cores, memory_mb)
    assert sent(runner.on_probe(LEADER, probe, T0), Bid) == [Bid(1, code, (), 1.0)]


def test_a_shard_that_exceeds_an_unconfigured_memory_runs_alone_with_a_warning() -> None:
    runner = runner_with(4, 256)
    runner.on_offer(LEADER, shard(0), T0)
    assert runs(runner.on_offer(LEADER, shard(1, reserved_mb=1_024), T0)) == []
    effects = runner.on_finished(run_finished("j/0/1"), T0)
    assert runs(effects) == ["j/1/1"]
    assert "1024 MB of memory, but its node has 256 MB" in str(sent(effects, LogOutput))
    assert runs(runner.on_offer(LEADER, shard(2), T0)) == []


def test_the_memory_limit_of_an_earlier_release_reserves_nothing() -> None:
    runner = runner_with(2, 256, is_configured=True)
    offers = [runner.on_offer(UNKNOWN, shard(number, memory_mb=2_048), T0) for number in (0, 1)]
    assert [runs(effects) for effects in offers] == [["j/0/1"], ["j/1/1"]]


# --- a full queue -------------------------------------------------------------------------------


def test_a_full_node_hands_back_its_last_shard_for_a_more_urgent_one() -> None:
    runner = runner_with()
    for number in range(QUEUE_MAX + 1):
        runner.on_offer(UNKNOWN, shard(number, priority=1), T0)
    probes = [Probe(priority, "command", priority, SECOND, 0) for priority in (0, 9)]
    assert [sent(runner.on_probe(OTHER, probe, T0), Bid) for probe in probes] == [
        [Bid(0, "queue-full", (), 1.0)],
        [Bid(9, "ok", (2 * SECOND,), 1.0)],
    ]
    assert messages(runner.on_offer(OTHER, shard(99, priority=9), T0)) == [
        (UNKNOWN, Decline(J, QUEUE_MAX, 1, DISPLACED)),
        (OTHER, Accept(J, 99, 1)),
    ]
    assert runner.current_load(T0).priorities == (0, QUEUE_MAX - 1, *[0] * 7, 1)
    again = runner.on_offer(UNKNOWN, replace(shard(QUEUE_MAX, priority=1), epoch=2), T0)
    assert sent(again, Decline) == [Decline(J, QUEUE_MAX, 2, "queue-full")]
    assert runs(runner.on_finished(run_finished("j/0/1"), T0)) == ["j/99/1"]


# --- preemption ---------------------------------------------------------------------------------


def long_shard(number: int = 0) -> Offer:
    return shard(number, priority=1, seconds=1_800, checkpoint_s=60)


def at(seconds: int) -> Instant:
    return T0 + seconds * SECOND


def secure(runner: ShardRunner, number: int, seconds: int) -> list[Effect]:
    """Acknowledge a checkpoint that a shard saved after running for `seconds`."""
    stored = CheckpointStored(J, number, 1, seconds * SECOND)
    return runner.on_checkpoint_stored(LEADER, stored, at(seconds))


def test_a_shard_is_preempted_once_its_coordinator_has_a_checkpoint() -> None:
    runner = runner_with(2)
    for number in (0, 1):
        runner.on_offer(LEADER, long_shard(number), T0)
    assert sent(runner.on_offer(OTHER, shard(9, priority=9), at(30)), Decline) == []
    saved = runner.on_checkpoint(ShardCheckpointed("j/0/1", OUT), at(60))
    assert messages(saved) == [(LEADER, CheckpointSaved(J, 0, 1, OUT, 60 * SECOND, None, True))]
    effects = secure(runner, 0, 60)
    assert StopShard("j/0/1") in effects
    assert messages(effects) == [(LEADER, Decline(J, 0, 1, PREEMPTED))]
    assert runner.current_load(at(60)).preemptible is None
    assert secure(runner, 1, 60) == []  # The slot of the stopping command is enough.
    assert runner.current_load(at(60)).preemptible == 1
    assert runs(runner.on_finished(ShardFinished("j/0/1", "stopped"), at(61))) == ["j/9/1"]


@pytest.mark.parametrize(
    ("saved_s", "offered_s", "is_preempted"),
    [(60, 180, True), (60, 181, False), (1_740, 1_770, True), (1_740, 1_771, False)],
)
def test_preemption_discards_neither_much_work_nor_a_run_that_is_about_to_end(
    saved_s: int, offered_s: int, is_preempted: bool
) -> None:
    runner = runner_with()
    runner.on_offer(LEADER, long_shard(), T0)
    secure(runner, 0, saved_s)
    effects = runner.on_offer(OTHER, shard(9, priority=9), at(offered_s))
    assert (StopShard("j/0/1") in effects) == is_preempted


@pytest.mark.parametrize("scheduler", [LEADER, UNKNOWN])
def test_a_resumed_shard_can_be_preempted_at_once(scheduler: NodeId) -> None:
    runner = runner_with()
    runner.on_offer(scheduler, replace(long_shard(), state=OUT, ran_ns=600 * SECOND), T0)
    runner.on_blob_stored(OUT, T0)
    effects = runner.on_offer(OTHER, shard(9, priority=9), at(1))
    assert StopShard("j/0/1") in effects


def test_a_shard_is_not_preempted_while_its_coordinator_is_behind_a_gap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    runner = runner_with()
    runner.on_offer(LEADER, long_shard(), T0)
    secure(runner, 0, 60)
    monkeypatch.setattr(runner.renewals, "gap_ends_at", lambda node, now: at(900))
    assert StopShard("j/0/1") not in runner.on_offer(OTHER, shard(9, priority=9), at(61))


def test_a_new_leader_must_acknowledge_a_checkpoint_itself() -> None:
    runner = runner_with()
    runner.on_offer(LEADER, replace(long_shard(), guardians=(LEADER, OTHER)), T0)
    secure(runner, 0, 60)
    runner.on_new_leader(OTHER, Adopt(J, 0, 2, 1, (LEADER, OTHER)), at(61))
    assert StopShard("j/0/1") not in runner.on_offer(LEADER, shard(9, priority=9), at(62))
    stored = CheckpointStored(J, 0, 2, 60 * SECOND)
    assert runner.on_checkpoint_stored(LEADER, stored, at(63)) == []
    effects = runner.on_checkpoint_stored(OTHER, stored, at(63))
    assert messages(effects) == [(OTHER, Decline(J, 0, 2, PREEMPTED))]


def test_a_late_copy_of_an_offer_does_not_run_beside_its_adopted_shard() -> None:
    runner = runner_with(2)
    runner.on_offer(LEADER, shard(0), T0)
    runner.on_new_leader(LEADER, Adopt(J, 0, 2, 1, ()), T0)
    assert runs(runner.on_offer(LEADER, shard(0), T0)) == []
    assert runner.on_release(LEADER, Release(J, 0, 1, "stale-epoch"), T0) == []
    finished = runner.on_finished(run_finished("j/0/1"), T0)
    assert sent(finished, Finished) == [Finished(J, 0, 2, "ok", "", OUT, 3, SECOND, receipt=ANY)]


# --- overdue runs -------------------------------------------------------------------------------


def overdue_seconds(scheduler: NodeId, offered: Offer, ends_s: int) -> list[int]:
    """Return the run times in the reports on a shard that ends after `ends_s` seconds."""
    runner = runner_with()
    runner.on_offer(scheduler, offered, T0)
    effects = []
    for seconds in range(100):
        effects += runner.wake(at(seconds))
        if seconds == ends_s:
            runner.on_finished(run_finished("j/0/1"), at(seconds))
    return [each.ran_ns // SECOND for _, each in messages(effects) if isinstance(each, Overdue)]


def test_an_overdue_run_is_reported_at_each_doubling() -> None:
    assert overdue_seconds(LEADER, shard(0, seconds=10), 70) == [15, 30, 60]
    assert overdue_seconds(LEADER, shard(0, seconds=1), 7) == [3, 6]
    assert overdue_seconds(LEADER, shard(0, seconds=10), 14) == []


def test_an_overdue_run_is_reported_to_an_unknown_coordinator_too_but_not_for_a_pipe() -> None:
    assert overdue_seconds(UNKNOWN, shard(0), 70) == [4, 8, 16, 32, 64]
    assert overdue_seconds(LEADER, replace(shard(0), options=RunOptions(piped=True)), 70) == []


# --- where blobs come from ----------------------------------------------------------------------


def test_a_blob_is_wanted_from_its_named_holders_and_the_jobs_own_from_guardians() -> None:
    offered = replace(
        offer(blobs=True),
        inputs=(Input(INPUT, UNKNOWN),),
        sources=(Source(MODEL, (ME, UNKNOWN)),),
        guardians=(LEADER, OTHER, ME),
    )
    assert runner_with().on_offer(LEADER, offered, T0)[:2] == [
        BlobWanted(
            MODEL, LEADER, 60 * SECOND, others=(UNKNOWN,), fallbacks=(OTHER,), owner=OwnerKind.SHARD
        ),
        BlobWanted(INPUT, UNKNOWN, 60 * SECOND, owner=OwnerKind.SHARD),
    ]


def fed_runner() -> ShardRunner:
    """Return a runner with a pipeline shard that lacks only the archive OUT of shard 7."""
    runner = runner_with()
    runner.on_offer(LEADER, replace(offer(), inputs=(Input(INPUT, LEADER),), waits_ns=0), T0)
    ready = InputsReady(J, 0, 1, (Input(MODEL, OTHER),), passed=(PassedFiles(0, 7, OUT),))
    assert BlobWanted(OUT, OTHER, 60 * SECOND, owner=OwnerKind.SHARD) in runner.on_inputs(
        LEADER, ready, T0
    )
    assert runner.on_blob_stored(INPUT, T0) == runner.on_blob_stored(MODEL, T0) == []
    return runner


def test_passed_files_come_from_the_node_of_their_input_and_are_released() -> None:
    runner = fed_runner()
    (order,) = runner.on_blob_stored(OUT, T0)
    assert isinstance(order, RunShard) and order.passed_files == (("shard-0007", OUT),)
    assert OUT in runner.holds
    runner.on_release(LEADER, Release(J, 0, 1, "moved"), T0)
    assert not runner.holds.owners


def test_a_shard_fails_without_its_passed_files() -> None:
    effects = fed_runner().on_blob_failed(OUT, "blob-missing", T0)
    assert sent(effects, Finished) == [
        Finished(J, 0, 1, "blob-missing", f"blob {OUT}", None, 0, 0, blob=OUT)
    ]
