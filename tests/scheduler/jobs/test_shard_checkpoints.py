"""Tests that a checkpoint survives the loss of its holder, and that the next holder resumes it."""

from types import SimpleNamespace

import pytest

from meshd.core import BlobFailed, BlobStored, BlobWanted, Effect, OwnerKind, Persist
from meshd.scheduler.jobs.states import JobStatus
from protocols.cid import cid_of
from protocols.guard import CheckpointAvailable
from protocols.job import Accept, CheckpointSaved, CheckpointStored, Offer, ResultStored
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import SECOND, Cid, JobId
from sim.world import World
from tests.scheduler.jobs.coordinator_harness import (
    OUT,
    T0,
    A,
    B,
    CoordinatorHarness,
    J,
    finished,
    messages,
    reports,
)
from tests.scheduler.jobs.ring_worlds import ring, status

FIRST = cid_of(b"one")
"""The first checkpoint that the shard saves."""

SECOND_STATE = cid_of(b"two")
"""The second checkpoint that the shard saves."""


def offered_states(effects: list[Effect]) -> list[Cid | None]:
    """Return the checkpoint in each offer among `effects`, or None for an offer without one."""
    return [message.state for _, message in messages(effects) if isinstance(message, Offer)]


@pytest.fixture
def harness(no_probes: None) -> CoordinatorHarness:
    """Return a harness with a job whose only shard has been accepted by B."""
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    return harness


def save_checkpoint(
    harness: CoordinatorHarness, state: Cid, ran_s: int, epoch: int = 1
) -> list[Effect]:
    """Make the holder report a checkpoint, and let the coordinator finish fetching it."""
    holder = harness.row().holder
    assert holder is not None
    wanted = harness.coordinator.on_message(
        holder, CheckpointSaved(J, 0, epoch, state, ran_s * SECOND), T0
    )
    assert [e.source for e in wanted if isinstance(e, BlobWanted)] == [holder]
    return harness.coordinator.on_blob_stored(BlobStored(state, 100), T0)


@pytest.mark.parametrize("wants_ack", [True, None])
def test_a_stored_checkpoint_is_acknowledged_if_the_holder_asks(
    harness: CoordinatorHarness, wants_ack: bool | None
) -> None:
    saved = CheckpointSaved(J, 0, 1, FIRST, 10 * SECOND, wants_ack=wants_ack)
    assert messages(harness.coordinator.on_message(B, saved, T0)) == []
    stored = harness.coordinator.on_blob_stored(BlobStored(FIRST, 100), T0)
    assert messages(stored) == ([(B, CheckpointStored(J, 0, 1, 10 * SECOND))] if wants_ack else [])


def test_the_checkpoint_of_a_services_turn_is_not_acknowledged(no_probes: None) -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.store.service_turns = {J}
    harness.coordinator.on_message(B, CheckpointSaved(J, 0, 1, FIRST, SECOND, None, True), T0)
    stored = harness.coordinator.on_blob_stored(BlobStored(FIRST, 100), T0)
    assert (reports(stored), messages(stored)) == ([("saved", 0, "")], [])


def test_the_next_holder_gets_the_newest_checkpoint(harness: CoordinatorHarness) -> None:
    first = save_checkpoint(harness, FIRST, 10)
    assert isinstance(first[0], Persist) and reports(first) == [("saved", 0, "")]
    save_checkpoint(harness, SECOND_STATE, 20)
    assert list(harness.coordinator.holds.owners) == [SECOND_STATE]
    # B is lost before this checkpoint has been fetched.
    harness.coordinator.on_message(B, CheckpointSaved(J, 0, 1, OUT, 30 * SECOND), T0)
    (offer,) = [
        message for _, message in messages(harness.expire_lease(0)) if isinstance(message, Offer)
    ]
    assert (offer.state, offer.ran_ns) == (SECOND_STATE, 20 * SECOND)
    assert harness.row().resumed_ns == 20 * SECOND
    harness.coordinator.on_blob_failed(BlobFailed(OUT, "fetch-timeout"), T0)
    save_checkpoint(harness, FIRST, 25, epoch=2)
    assert harness.row().saved_ns == 25 * SECOND


def test_one_checkpoint_is_fetched_at_a_time(harness: CoordinatorHarness) -> None:
    assert harness.coordinator.on_message(B, CheckpointSaved(J, 0, 1, FIRST, SECOND), T0) != []
    assert (
        harness.coordinator.on_message(B, CheckpointSaved(J, 0, 1, SECOND_STATE, 2 * SECOND), T0)
        == []
    )


def test_a_checkpoint_is_released_when_the_result_is_delivered(harness: CoordinatorHarness) -> None:
    save_checkpoint(harness, FIRST, 10)
    harness.coordinator.on_message(B, finished(), T0)
    late = harness.coordinator.on_message(
        B, CheckpointSaved(J, 0, 1, SECOND_STATE, 12 * SECOND), T0
    )
    assert late == [BlobWanted(SECOND_STATE, B, 60 * SECOND, owner=OwnerKind.CHECKPOINT)]
    harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0)
    assert harness.status == (JobStatus.COMPLETED, "") and FIRST not in harness.coordinator.holds
    assert harness.coordinator.on_blob_stored(BlobStored(SECOND_STATE, 100), T0) == []
    assert not harness.coordinator.holds.owners


def test_a_checkpoint_that_is_no_longer_needed_is_not_replicated(
    harness: CoordinatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the guardians would fetch the checkpoint and keep it until the job ends."""
    replicated: list[CheckpointAvailable] = []
    checkpoints = harness.coordinator.leases.checkpoints
    monkeypatch.setattr(
        checkpoints,
        "_replicator",
        SimpleNamespace(
            replicate_checkpoint=lambda checkpoint, _: replicated.append(checkpoint) or []
        ),
    )
    save_checkpoint(harness, FIRST, 10)
    save_checkpoint(harness, SECOND_STATE, 5)
    assert [checkpoint.state for checkpoint in replicated] == [FIRST]


def test_after_a_failure_without_progress_the_shard_starts_from_the_beginning(
    harness: CoordinatorHarness,
) -> None:
    save_checkpoint(harness, FIRST, 10)
    first = harness.coordinator.on_message(B, finished(code="crashed"), T0)
    assert offered_states(first) == [FIRST], "the run made progress, so its checkpoint is kept"
    holder = harness.row().holder
    assert holder is not None
    last = harness.coordinator.on_message(holder, finished(epoch=2, code="crashed"), T0)
    assert offered_states(last) == [None] and FIRST not in harness.coordinator.holds


def submit_long(world: World, guardians: int = 0, sink: str = "a") -> JobId:
    """Submit 100 s of work for `b` or `c`, with a checkpoint every 10 s."""
    spec = JobSpec(
        "long",
        "onnx",
        (ShardSpec(command=("1",)),),
        estimate_s=100.0,
        guardians=guardians,
        limits=Limits(wall_s=1_000, checkpoint_s=10.0),
        placement=PlacementSpec(nodes=(world.host("b").id, world.host("c").id)),
        sink=world.host(sink).id,
    )
    return world.submit("a", spec)


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_resumed_shard_ends_sooner_than_one_started_anew(restarts: bool) -> None:
    """The holder is lost after 45 s. With `restarts`, the coordinator is also down for 1 s."""
    world = ring()
    job = submit_long(world, guardians=1)
    world.run_for(45 * SECOND)
    view = world.job(job)
    assert view is not None and view.shards[0].row.holder is not None
    holder = world.name_of(view.shards[0].row.holder)
    world.kill(holder)
    if restarts:
        world.kill("a")
        world.run_for(SECOND)
        world.restart("a")
    world.run_for(90 * SECOND)
    view = world.job(job)
    assert status(world, job) is JobStatus.COMPLETED and view is not None
    assert view.shards[0].row.resumed_ns >= 40 * SECOND
    world.restart(holder)
    world.run_for(60 * SECOND)
    world.check_liveness()


@pytest.mark.long
def test_a_shard_resumes_though_its_holder_and_the_leader_are_lost_together() -> None:
    world = ring()
    job = submit_long(world, guardians=5, sink="d")
    world.run_for(45 * SECOND)
    view = world.job(job)
    assert view is not None and view.shards[0].row.holder is not None
    lost = ("a", world.name_of(view.shards[0].row.holder))
    for node in lost:
        world.kill(node)
    world.run_for(100 * SECOND)
    view = world.job(job)
    assert status(world, job) is JobStatus.COMPLETED and view is not None
    assert view.shards[0].row.resumed_ns >= 40 * SECOND
    for node in lost:
        world.restart(node)
    world.run_for(60 * SECOND)
    world.check_liveness()
