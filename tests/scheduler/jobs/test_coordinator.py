"""Tests of how the coordinator places shards, tracks their leases and ends a job."""

import msgspec
import pytest

from meshd.core import (
    BlobFailed,
    BlobWanted,
    JobSubmitted,
    Note,
    OwnerKind,
    PayloadLost,
    PayloadOffered,
    Persist,
    ReportJob,
)
from meshd.scheduler.jobs.coordinator import coordinator as limits
from meshd.scheduler.jobs.coordinator.lease_grants import CLAIM_WINDOW_NS
from meshd.scheduler.jobs.coordinator.setback_table import FAILURES_MAX
from meshd.scheduler.jobs.states import JobStatus, Phase, ShardRow
from meshd.scheduler.placement.explain import FIRST
from protocols.job import (
    UNLESS_BEGUN,
    Accept,
    Decline,
    Finished,
    Leased,
    Release,
    Renew,
    ResultReady,
    ResultStored,
    ResultUnavailable,
)
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MILLISECOND, SECOND, JobId, NodeId
from tests.scheduler.jobs.coordinator_harness import (
    OTHER,
    OUT,
    T0,
    A,
    B,
    C,
    CoordinatorHarness,
    D,
    J,
    finished,
    messages,
    offers,
    reports,
)

pytestmark = pytest.mark.usefixtures("no_probes")


def test_state_is_persisted_before_it_is_announced() -> None:
    effects = CoordinatorHarness().submit(2)
    kinds = [type(e).__name__ for e in effects]
    assert kinds == [
        *("Persist", "ReportJob", "Persist", "Persist"),
        *("PayloadOffered", "ReportJob", "PayloadOffered", "ReportJob"),
    ]
    keys = [e.key for e in effects if isinstance(e, Persist)]
    assert keys == ["job/j", "shard/j/0", "shard/j/1"]
    assert offers(effects) == [(B, 0, 1), (C, 1, 1)]


def test_a_shard_from_offer_to_delivery() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    assert reports(harness.coordinator.on_message(B, Accept(J, 0, 1), T0)) == [("held", 0, "")]
    done = harness.coordinator.on_message(B, finished(), T0)
    assert messages(done) == [(A, ResultReady(J, 0, 1, 0, "name", 1, OUT, B, kind="command"))]
    assert reports(done) == [("finished", 0, "")]
    stored = harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0)
    assert isinstance(stored[0], Persist)
    assert messages(stored) == [(B, Release(J, 0, 1, "delivered"))]
    assert reports(stored) == [("delivered", 0, ""), ("completed", None, "")]
    assert harness.status == (JobStatus.COMPLETED, "")
    assert harness.coordinator.next_deadline() is None


def test_lease_expiry_replaces_that_shard_alone_under_a_later_epoch() -> None:
    harness = CoordinatorHarness()
    harness.submit(2)
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    harness.coordinator.on_message(C, Accept(J, 1, 1), T0)
    harness.coordinator.on_renewal(B, Renew((Leased(J, 0, 1),)), T0 + 2 * SECOND)
    unchanged = harness.row(0)
    at = harness.coordinator.next_deadline()
    assert at == T0 + 3 * SECOND + 2 * 20 * MILLISECOND
    effects = harness.coordinator.wake(at)
    (former, release), (successor, _) = messages(effects)
    assert (former, release.code, successor) == (C, UNLESS_BEGUN, D), "C may return with its run"
    assert offers(effects) == [(D, 1, 2)]
    assert reports(effects) == [("replaced", 1, "lease-expired"), ("offered", 1, "")]
    assert harness.row(0) == unchanged and harness.row(1).replaced == 1


def test_shards_of_a_lost_node_are_placed_anew_at_once() -> None:
    harness = CoordinatorHarness()
    harness.submit(2)
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    (other,) = {harness.row(1).holder} - {B}
    assert reports(harness.coordinator.on_verdict(D, "gone", T0 + SECOND)) == []
    effects = harness.coordinator.on_verdict(B, "gone", T0 + SECOND)
    assert reports(effects) == [("replaced", 0, "lease-expired"), ("offered", 0, "")]
    assert harness.row(0).epoch == 2 and harness.row(0).holder not in (None, B)
    assert (harness.row(1).epoch, harness.row(1).holder) == (1, other)


def test_a_node_that_did_not_answer_gets_no_offer_until_its_next_beacon() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    lost_at = harness.coordinator.next_deadline()
    assert lost_at is not None
    assert offers(harness.coordinator.wake(lost_at)) == [(C, 0, 2)]
    harness.publish_beacons(lost_at + 1, B)
    harness.coordinator.on_message(C, Decline(J, 0, 2, "queue-full"), lost_at + 2)
    assert harness.row().holder == B


@pytest.mark.parametrize(("work_s", "lease_s"), [(0.1, 1.5), (1.0, 3), (60.0, 6)])
def test_unrenewed_offer_goes_to_another_node(work_s: float, lease_s: float) -> None:
    """A shard with a shorter estimate gets a shorter lease."""
    harness = CoordinatorHarness()
    harness.submit(estimate_s=work_s)
    at = harness.coordinator.next_deadline()
    assert at == T0 + round(lease_s * SECOND) + 2 * 10 * MILLISECOND
    assert offers(harness.coordinator.wake(at)) == [(C, 0, 2)]


@pytest.mark.parametrize(
    ("source", "report", "code"),
    [
        (B, Accept(J, 0, 2), "stale-epoch"),
        (C, Accept(J, 0, 1), "not-the-holder"),
        (C, finished(), "not-the-holder"),
        (B, ResultStored(J, 0, 1, OUT), "not-the-holder"),
        (B, Accept(J, 9, 1), "unknown-shard"),
        (B, Accept(JobId("k"), 0, 1), "unknown-job"),
    ],
)
def test_reports_of_other_nodes_are_refused(
    source: NodeId, report: Accept | Finished | ResultStored, code: str
) -> None:
    harness = CoordinatorHarness()
    harness.submit()
    before = harness.row()
    effects = harness.coordinator.on_message(source, report, T0)
    assert effects[0] == Note(code, {"job": report.job, "shard": report.shard, "node": source})
    # A node that reports on an invalid lease is sent a release.
    stop = (
        []
        if isinstance(report, ResultStored)
        else [Release(report.job, report.shard, report.epoch, code)]
    )
    assert messages(effects) == [(source, release) for release in stop]
    assert harness.row() == before


def test_reports_of_a_former_holder_are_ignored() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, Decline(J, 0, 1, "queue-full"), T0)
    effects = harness.coordinator.on_message(B, finished(epoch=1), T0)
    assert messages(effects) == [(B, Release(J, 0, 1, "stale-epoch"))]
    renew = Renew((Leased(J, 0, 1),))
    # The first release may still be in flight, so it is not repeated yet.
    assert harness.coordinator.on_renewal(B, renew, T0 + 5 * SECOND) == []
    renewal = harness.coordinator.on_renewal(B, renew, T0 + 6 * SECOND)
    assert messages(renewal) == [(B, Release(J, 0, 1, "stale-epoch"))]
    assert harness.row() == ShardRow(Phase.OFFERED, 2, C)


def test_a_result_counts_once() -> None:
    harness = CoordinatorHarness()
    harness.submit(2)
    harness.coordinator.on_message(B, finished(), T0)
    assert harness.coordinator.on_message(B, finished(), T0 + SECOND) == []
    assert reports(harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0)) == [
        ("delivered", 0, "")
    ]
    assert harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0) == []
    assert harness.coordinator.on_message(B, finished(), T0) == []
    assert harness.coordinator.on_message(A, ResultUnavailable(J, 0, 1, "fetch-timeout"), T0) == []
    assert harness.row().phase is Phase.DELIVERED


def test_a_decline_after_delivery_has_no_effect() -> None:
    harness = CoordinatorHarness()
    harness.submit(2)
    harness.coordinator.on_message(B, finished(), T0)
    harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0)
    assert harness.coordinator.on_message(B, Decline(J, 0, 1, "queue-full"), T0) == []
    assert harness.row().phase is Phase.DELIVERED


def test_restart_restores_jobs_and_places_unclaimed_shards_anew() -> None:
    harness = CoordinatorHarness()
    effects = harness.submit(2)
    effects += harness.coordinator.on_message(B, finished(0), T0)
    effects += harness.coordinator.on_message(A, ResultStored(J, 0, 1, OUT), T0)
    rows = {e.key: e.value for e in effects if isinstance(e, Persist) and e.value is not None}
    restored = CoordinatorHarness()
    assert reports(restored.coordinator.restore(tuple(rows.items()), T0)) == [
        ("restored", None, "")
    ]
    assert restored.row(0).phase is Phase.DELIVERED
    assert restored.coordinator.next_deadline() == T0 + CLAIM_WINDOW_NS
    assert offers(restored.coordinator.wake(T0 + CLAIM_WINDOW_NS)) == [(B, 1, 2)]


def test_job_fails_when_a_shard_fails_too_often() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    codes = []
    for epoch in (1, 2, 3):
        holder = harness.row().holder
        assert holder is not None
        codes += reports(
            harness.coordinator.on_message(holder, finished(0, epoch, "wall-limit"), T0)
        )
    assert codes == [
        ("replaced", 0, "wall-limit"),
        ("offered", 0, ""),
        ("replaced", 0, "wall-limit"),
        ("offered", 0, ""),
        ("failed", None, "wall-limit"),
    ]
    assert FAILURES_MAX == 3
    assert harness.status == (JobStatus.FAILED, "wall-limit")


def test_declined_shard_goes_elsewhere() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    assert offers(harness.coordinator.on_message(B, Decline(J, 0, 1, "queue-full"), T0)) == [
        (C, 0, 2)
    ]
    assert offers(harness.coordinator.on_message(C, Decline(J, 0, 2, "low-charge"), T0)) == [
        (D, 0, 3)
    ]
    placement = harness.coordinator.placement_of(J, 0)
    assert placement is not None
    reasons = {choice.node: choice.why for choice in placement[1]}
    assert reasons == {D: FIRST, B: "declined: queue-full", C: "declined: low-charge"}
    effects = harness.coordinator.on_message(D, Decline(J, 0, 3, "queue-full"), T0)
    assert reports(effects)[-1] == ("starved", None, "no-candidates")
    assert harness.coordinator.next_deadline() == T0 + SECOND
    assert offers(harness.coordinator.wake(T0 + SECOND)) == [
        (B, 0, 4)
    ]  # every node is a candidate again
    assert harness.row().replaced == 0


def test_a_returned_shard_has_another_reason_than_a_declined_one() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    assert offers(harness.coordinator.on_message(B, Decline(J, 0, 1, "low-charge"), T0)) == [
        (C, 0, 2)
    ]
    placement = harness.coordinator.placement_of(J, 0)
    assert placement is not None
    assert {choice.node: choice.why for choice in placement[1]}[
        B
    ] == "accepted, then returned: low-charge"


def test_shard_that_failed_at_a_node_goes_to_another_first() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    assert offers(harness.coordinator.on_message(B, finished(code="crashed"), T0)) == [(C, 0, 2)]
    assert harness.coordinator.store.jobs[J].watches[0].setbacks.reasons[B] == "run failed: crashed"


def test_offer_that_cannot_arrive_goes_to_another_node_at_once() -> None:
    harness = CoordinatorHarness()
    (sent,) = [e for e in harness.submit() if isinstance(e, PayloadOffered)]
    lost = PayloadLost(sent.packet, "job", B, "no-route", A)
    assert offers(harness.coordinator.on_packet_lost(lost, T0)) == []
    assert harness.coordinator.next_deadline() == T0
    assert offers(harness.coordinator.wake(T0)) == [(C, 0, 2)]
    assert harness.coordinator.on_packet_lost(lost, T0) == []


def test_job_past_its_deadline_fails() -> None:
    harness = CoordinatorHarness()
    harness.submit(deadline_s=3.0)
    effects = harness.coordinator.wake(T0 + 3 * SECOND)
    assert reports(effects) == [("failed", None, "deadline")]
    assert messages(effects) == [(B, Release(J, 0, 1, "deadline"))]


def test_cancelled_job_releases_its_shards_once() -> None:
    harness = CoordinatorHarness()
    harness.submit(2)
    effects = harness.coordinator.cancel(J, T0)
    releases = [(B, Release(J, 0, 1, "cancelled")), (C, Release(J, 1, 1, "cancelled"))]
    assert messages(effects) == releases
    assert harness.coordinator.cancel(J, T0) == []


def test_blobs_of_a_job_are_stored_while_it_runs() -> None:
    harness = CoordinatorHarness()
    effects = harness.submit(model=OUT, shards=(ShardSpec(input=OTHER),))
    wanted = [e for e in effects if isinstance(e, BlobWanted)]
    assert wanted == [BlobWanted(cid, A, 600 * SECOND, owner=OwnerKind.JOB) for cid in (OUT, OTHER)]
    assert harness.coordinator.holds.of_kind(OwnerKind.JOB) == {J: (OUT, OTHER)}
    harness.coordinator.cancel(J, T0)
    assert not harness.coordinator.holds.owners


def test_job_without_its_blobs_fails() -> None:
    harness = CoordinatorHarness()
    harness.submit(model=OUT)
    harness.coordinator.on_blob_failed(BlobFailed(OTHER, "blob-missing"), T0)
    assert harness.status[0] is JobStatus.RUNNING
    harness.coordinator.on_blob_failed(BlobFailed(OUT, "blob-missing"), T0)
    assert harness.coordinator.next_deadline() == T0
    harness.coordinator.wake(T0)
    assert harness.status == (JobStatus.FAILED, "blob-missing")


def test_same_job_twice_is_refused_and_jobs_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = CoordinatorHarness()
    harness.submit()
    assert harness.submit() == [ReportJob(J, "refused", code="job-exists")]
    monkeypatch.setattr(limits, "JOBS_MAX", 1)
    spec = msgspec.msgpack.encode(JobSpec("n", "command", (ShardSpec(),)))
    refused = harness.coordinator.submit(JobSubmitted(JobId("k"), spec), T0)
    assert refused == [ReportJob(JobId("k"), "refused", code="book-full")]


def test_old_beacons_and_other_kinds_of_work_are_no_candidates() -> None:
    harness = CoordinatorHarness()
    assert [c.node for c in harness.loads.candidates("command", A, T0 + 25 * SECOND)] == [B, C, D]
    assert harness.loads.candidates("command", A, T0 + 26 * SECOND) == []
    assert harness.loads.candidates("wasm", A, T0) == []
    assert harness.loads.candidates("command", NodeId("Z"), T0) == []


def test_a_result_keeps_its_receipt_if_the_lease_ends_while_it_is_committed() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    signed = msgspec.structs.replace(finished(), receipt=b"signed by B")
    harness.coordinator.on_message(B, signed, T0)
    proposed = harness.row().delivered(ResultStored(J, 0, 1, OUT, 0))
    harness.expire_lease(0)
    assert harness.row().receipt is None
    harness.coordinator.leases.deliveries.deliver(
        harness.coordinator.store.jobs[J], 0, proposed, T0
    )
    assert (harness.row().phase, harness.row().receipt) == (Phase.DELIVERED, b"signed by B")
