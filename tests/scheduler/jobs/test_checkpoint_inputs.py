"""Tests that a checkpoint is offered only with the inputs that it was made from."""

import pytest

from meshd.core import BlobStored, BlobWanted
from meshd.scheduler.jobs.coordinator.lease_grants import CLAIM_WINDOW_NS
from meshd.scheduler.jobs.guardian.events import (
    BecameLeader,
)
from meshd.scheduler.jobs.replicated_rows import job_to_rows
from protocols.cid import cid_of
from protocols.guard import CheckpointAvailable
from protocols.job import Accept, CheckpointSaved, Finished, Input, Offer, inputs_digest
from protocols.jobspec import ShardSpec
from protocols.types import SECOND
from tests.scheduler.jobs.coordinator_harness import (
    OTHER,
    OUT,
    T0,
    A,
    CoordinatorHarness,
    J,
    messages,
)

pytestmark = pytest.mark.usefixtures("no_probes")

CHAIN = (ShardSpec(command=("draw",)), ShardSpec(command=("use",), takes=(0,)))
STATE = cid_of(b"state")
FROM_OUT = inputs_digest([Input(OUT, A)])
"""The digest of the inputs of a second stage that has read the output `OUT`."""

CASES = [(OUT, STATE), (OTHER, None)]
"""The output of the first stage's second run, and the checkpoint that may be offered with it."""


def produce(harness, output, now=T0):
    """Let the first stage finish with `output`, and return the offer of the second stage."""
    row = harness.row(0)
    finished = Finished(J, 0, row.epoch, "ok", "", output, 3, SECOND)
    effects = harness.coordinator.on_message(row.holder, finished, now)
    (offer,) = (message for _, message in messages(effects) if isinstance(message, Offer))
    assert [given.cid for given in offer.inputs] == [output]
    return offer


def report_checkpoint(harness, inputs):
    holder = harness.row(1).holder
    harness.coordinator.on_message(holder, Accept(J, 1, 1), T0)
    saved = CheckpointSaved(J, 1, 1, STATE, SECOND, inputs)
    assert isinstance(harness.coordinator.on_message(holder, saved, T0)[0], BlobWanted)


def lose_both_stages(harness):
    job = harness.coordinator.store.jobs[J]
    for shard in (1, 0):
        harness.coordinator._grants.reclaim(job, shard, "lease-expired", T0)
    harness.coordinator.wake(T0)


@pytest.mark.parametrize("reported", [FROM_OUT, None], ids=["this release", "holder of 0.3.0"])
@pytest.mark.parametrize(("output", "state"), CASES)
def test_a_checkpoint_is_kept_if_the_input_is_produced_again_the_same(output, state, reported):
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN)
    produce(harness, OUT)
    report_checkpoint(harness, reported)
    harness.coordinator.on_blob_stored(BlobStored(STATE, 5), T0)
    lose_both_stages(harness)
    assert produce(harness, output).state == state


def test_a_checkpoint_that_arrives_after_the_input_has_changed_is_not_kept():
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN)
    produce(harness, OUT)
    report_checkpoint(harness, FROM_OUT)
    lose_both_stages(harness)
    produce(harness, OTHER)
    harness.coordinator.on_blob_stored(BlobStored(STATE, 5), T0)
    assert harness.row(1).saved is None


@pytest.mark.parametrize(
    ("inputs", "output", "state"), [*((FROM_OUT, *case) for case in CASES), (None, OUT, None)]
)
def test_a_new_leader_uses_a_checkpoint_only_with_its_own_inputs(inputs, output, state):
    before = CoordinatorHarness()
    before.submit(shards=CHAIN)
    rows = job_to_rows(before.coordinator.store.jobs[J])
    after = CoordinatorHarness()
    checkpoint = CheckpointAvailable(J, 1, STATE, SECOND, inputs)
    after.coordinator._on_replication(BecameLeader(J, rows, 2, (checkpoint,)), T0)
    now = T0 + CLAIM_WINDOW_NS
    after.coordinator.wake(now)
    assert produce(after, output, now).state == state
