"""Tests of the files that a stage passes to the next, and of what offers and deliveries keep."""

import pytest
from msgspec.structs import replace

import protocols
from meshd.core import BlobStored, Persist
from meshd.scheduler.jobs.coordinator import offers as offering
from meshd.scheduler.jobs.coordinator.requests import request_for
from meshd.scheduler.jobs.coordinator.setback_table import PASSING_FAILURES_MAX
from meshd.scheduler.jobs.coordinator.verification import rule_of
from meshd.scheduler.placement.request import Lot
from protocols.bounds import INPUTS_MAX, PAYLOAD_BYTES_MAX
from protocols.cid import cid_of
from protocols.job import (
    DISPLACED,
    PREEMPTED,
    Accept,
    CheckpointSaved,
    Decline,
    Input,
    InputsReady,
    PassedFiles,
    ResultStored,
    Traffic,
    inputs_digest,
)
from protocols.jobspec import StageSpec
from protocols.receipt import SignedReceipt
from protocols.types import SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import (
    OUT,
    T0,
    A,
    B,
    CoordinatorHarness,
    D,
    J,
    messages,
)
from tests.scheduler.jobs.staged_jobs import CHAIN, finished, offers

pytestmark = pytest.mark.usefixtures("no_probes")

FILES = cid_of(b"archive")
"""The archive of the files that a shard has left in `out/`."""


def finish(harness: CoordinatorHarness, number: int, files: str = FILES, **changes: object):
    """Report a row as finished by its holder, and return the offers that follow at once."""
    row = harness.row(number)
    report = replace(finished(number, row.epoch), **{"out_files": (files,)} | changes)
    effects = harness.coordinator.on_message(row.holder, report, T0)
    return offers([*effects, *harness.coordinator.wake(T0)]), effects


def log_of(harness: CoordinatorHarness) -> str:
    return repr(harness.coordinator.log(J).since(0))


def test_the_next_stage_gets_the_archive_also_after_a_restart():
    harness = CoordinatorHarness()
    first = harness.submit(shards=CHAIN)
    ((_, offer),), second = finish(harness, 0)
    assert offer.passed == (PassedFiles(0, 0, FILES),)
    job = harness.coordinator.store.jobs[J]
    digest = offering.digest_of_inputs(job, 1)
    assert digest == inputs_digest(offer.inputs, offer.passed) != inputs_digest(offer.inputs)
    rows = {e.key: e.value for e in (*first, *second) if isinstance(e, Persist)}
    restarted = CoordinatorHarness().coordinator
    restarted.restore(tuple(rows.items()), T0)
    assert offering.passed_files(restarted.store.jobs[J], 1) == offer.passed


def test_a_pipeline_shard_gets_the_archive_with_its_inputs():
    harness = CoordinatorHarness()
    shards = (CHAIN[0], replace(CHAIN[1], stage=1))
    for node, offer in offers(harness.submit(shards=shards, stages=(StageSpec("two", "command"),))):
        harness.coordinator.on_message(node, Accept(J, offer.shard, offer.epoch), T0)
    first = harness.row(0).holder
    _, effects = finish(harness, 0)
    (ready,) = (each for _, each in messages(effects) if isinstance(each, InputsReady))
    assert (ready.inputs, ready.passed) == ((Input(OUT, first),), (PassedFiles(0, 0, FILES),))


def finish_copies(harness, files):
    """Finish each copy of the first shard, as it is added, with other files and the same output."""
    job = harness.coordinator.store.jobs[J]
    for run, name in enumerate(files):
        assert 0 not in job.outputs and not job.failure_code
        number = job.copies[0][run]
        if harness.row(number).holder is None:
            harness.coordinator._grants.grant(job, number, D, T0, Lot(SECOND))
        finish(harness, number, cid_of(name.encode()))
    return job


@pytest.mark.parametrize("made", ["aa", "aba"])
def test_a_verified_stage_passes_only_files_that_agree(made):
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN, verify="dup")
    assert finish_copies(harness, made).outputs[0] == (OUT, (cid_of(b"a"),))


def test_a_verified_job_fails_if_the_files_for_its_next_stage_never_agree():
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN, verify="dup")
    job = finish_copies(harness, map(str, range(rule_of("dup").most)))
    assert job.failure_code == "no-agreement" and 0 not in job.outputs
    assert "differ from run to run" in log_of(harness)


def test_the_files_that_a_model_cannot_read_need_not_agree():
    harness = CoordinatorHarness()
    shards = (CHAIN[0], replace(CHAIN[1], stage=1))
    harness.submit(shards=shards, stages=(StageSpec("two", "onnx", model=OUT),), verify="dup")
    assert finish_copies(harness, "ab").outputs[0] == (OUT, None)


def test_a_copy_that_reports_no_files_does_not_confirm_those_of_another():
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN, verify="dup")
    job = harness.coordinator.store.jobs[J]
    first, second = job.copies[0]
    finish(harness, first, out_files=None)
    finish(harness, second)
    assert 0 not in job.outputs and len(job.copies[0]) == 3


def fail_to_fetch_files(harness, code, report):
    """Have the second shard of a chain fail nine times, and return the offers that follow."""
    job = harness.coordinator.store.jobs[J]
    for number in (0, 1, 1, 1) * 3:
        if harness.row(number).holder is None:
            harness.coordinator._grants.grant(job, number, B, T0, Lot(SECOND))
        failure = {"code": code, "output": None, **report} if number else {}
        again, _ = finish(harness, number, **failure)
    return [offer for _, offer in again or offers(harness.coordinator.wake(T0 + 2 * SECOND))]


def test_files_that_time_out_are_made_again_and_never_left_out():
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN, retries=0)
    assert [
        offer.shard for offer in fail_to_fetch_files(harness, "fetch-timeout", {"blob": FILES})
    ] == [0]
    assert harness.row(1).failures == 0


@pytest.mark.parametrize(
    "report", [{"blob": FILES}, {"message": f"blob {FILES}"}], ids=["field", "text"]
)
def test_a_shard_whose_files_stay_missing_fails_after_they_were_made_again_twice(report):
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN)
    assert not fail_to_fetch_files(harness, "blob-missing", report)
    view = harness.coordinator.find(J)
    assert (view.row.status, view.row.code, view.rows[0].epoch) == ("failed", "upstream-missing", 3)


@pytest.mark.parametrize("message", [f"blob {FILES}", "its output"], ids=["files", "output"])
@pytest.mark.parametrize("code", ["store-full", "disk-full"])
def test_a_shard_waits_for_room_and_keeps_its_passed_files(code, message):
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN, retries=0)
    finish(harness, 0)
    job = harness.coordinator.store.jobs[J]
    for _ in range(PASSING_FAILURES_MAX):
        finish(harness, 1, code=code, message=message, output=None)
    assert offering.passed_files(job, 1)
    assert (job.lack_of_room[1], harness.row(1).failures) == (code, 0)


def test_passed_files_that_can_never_fit_count_as_a_failure():
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN)
    finish(harness, 0)
    finish(harness, 1, code="blob-too-large", message=f"blob {FILES}", output=None)
    assert (harness.row(1).failures, harness.row(1).code) == (1, "blob-too-large")


def test_placement_knows_the_sizes_of_an_output_and_its_files_without_a_declaration():
    harness = CoordinatorHarness()
    harness.submit(shards=CHAIN)
    finish(harness, 0, output_bytes=10**7, out_files_bytes=10**9)
    job = harness.coordinator.store.jobs[J]
    (lot,) = harness.coordinator.broker.lots(request_for(job, job.row.spec, [1]))
    assert {blob.cid: blob.size_bytes for blob in lot.blobs} == {OUT: 10**7, FILES: 10**9}


def test_an_offer_with_the_most_inputs_and_their_files_fits_in_a_packet():
    ((_, offer),) = offers(CoordinatorHarness().submit())
    inputs = (Input(OUT, NodeId("n" * 52)),) * INPUTS_MAX
    passed = tuple(PassedFiles(i, 9_000 + i, FILES) for i in range(INPUTS_MAX))
    full = offering.fitted(replace(offer, inputs=inputs, passed=passed))
    assert len(protocols.JOB.encode(full)) < PAYLOAD_BYTES_MAX - 4_096


@pytest.mark.parametrize("code", [DISPLACED, PREEMPTED])
def test_a_shard_that_makes_way_loses_no_retry_and_keeps_its_checkpoint(code):
    harness = CoordinatorHarness()
    ((node, _),) = offers(harness.submit(retries=0))
    coordinator = harness.coordinator
    coordinator.on_message(node, Accept(J, 0, 1), T0)
    coordinator.on_message(node, CheckpointSaved(J, 0, 1, FILES, SECOND), T0)
    coordinator.on_blob_stored(BlobStored(FILES, 7), T0)
    ((_, again),) = offers(coordinator.on_message(node, Decline(J, 0, 1, code), T0))
    assert (again.state, again.ran_ns, harness.row().failures) == (FILES, SECOND, 0)


def test_the_traffic_of_all_runs_is_summed_once():
    harness = CoordinatorHarness()
    harness.submit()
    finish(harness, 0, code="crashed", output=None, traffic=Traffic(1, 0, 10))
    for _ in range(2):
        finish(harness, 0, traffic=Traffic(2, 5, 0))
    harness.coordinator.on_message(A, ResultStored(J, 0, 2, OUT), T0)
    assert harness.row().traffic == Traffic(3, 5, 10)


def test_a_backup_that_wins_is_shown_in_the_row_of_its_shard():
    harness = CoordinatorHarness()
    harness.submit()
    job = harness.coordinator.store.jobs[J]
    job.add_copy(0)
    harness.coordinator._grants.grant(job, 1, D, T0, Lot(SECOND))
    receipt = SignedReceipt(b"receipt", b"signature")
    _, effects = finish(harness, 1, receipt=receipt, wall_ns=7)
    assert (B, "overtaken") in [(to, getattr(m, "code", "")) for to, m in messages(effects)]
    harness.coordinator.on_message(A, ResultStored(J, 1, harness.row(1).epoch, OUT), T0)
    own = harness.row(0)
    assert (own.holder, own.wall_ns, own.receipt, own.out_files) == (D, 7, receipt, (FILES,))
    assert harness.row(1).receipt is None
