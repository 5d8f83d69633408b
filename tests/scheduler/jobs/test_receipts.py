"""Tests that a result is accepted only with a receipt that its holder signed for that lease."""

import pytest
from msgspec.structs import replace

from meshd.core import ShardFinished
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.power.supply import Usage
from protocols import JOB
from protocols.cid import cid_of
from protocols.gpus import GPU_MEMORY_MB_MAX, GPUS_MAX, GpuUse
from protocols.job import Finished
from protocols.receipt import BATCH_SHARDS_MAX, SignedReceipt, WorkReceipt, read_receipt
from protocols.types import SECOND, JobId, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier

ME = NodeId("me")
"""The node that runs the shard and signs its receipt."""

OTHER = NodeId("other")
"""The node that verifies the receipt."""

OUT = cid_of(b"out")
"""The output of the shard."""

LEASE = (JobId("j"), 3, 2)
"""The (job, shard, epoch) under which the shard ran."""


def signer_of(node: NodeId) -> ReceiptSigner:
    return ReceiptSigner(node, modelled_signer(node), modelled_verifier(), lambda _cid: 0)


def finished(by: NodeId = ME, signed_by: NodeId = ME) -> Finished:
    result = ShardFinished("j/3/2", "ok", "", OUT, 3, SECOND)
    signer = signer_of(signed_by)
    (receipt,) = signer.sign([signer.receipt(LEASE, result, Usage(20.0, 5.0), 300, 7 * SECOND)])
    if by != signed_by:
        receipt = SignedReceipt(receipt.receipt.replace(signed_by.encode(), by.encode()), b"")
    return Finished(*LEASE, "ok", "", OUT, 3, SECOND, receipt)


def test_a_receipt_states_the_cost_of_a_result() -> None:
    report = finished()
    assert signer_of(OTHER).refusal(ME, report) == ""
    assert report.receipt is not None
    receipt = read_receipt(report.receipt)
    assert (receipt.node, receipt.output, receipt.input_byte_hops) == (ME, OUT, 300)
    assert (receipt.energy_j, receipt.battery_j, receipt.wall_ns) == (20.0, 5.0, SECOND)


@pytest.mark.parametrize(
    ("report", "code"),
    [
        (replace(finished(), receipt=None), "no-receipt"),
        (replace(finished(), epoch=3), "bad-receipt"),
        (replace(finished(), shard=4), "bad-receipt"),
        (replace(finished(), output=cid_of(b"another")), "bad-receipt"),
        (replace(finished(), receipt=SignedReceipt(b"\x90", b"")), "bad-receipt"),
        (finished(signed_by=OTHER), "bad-receipt"),
        (finished(by=ME, signed_by=NodeId("no")), "bad-receipt"),
    ],
)
def test_a_result_without_its_own_receipt_is_refused(report: Finished, code: str) -> None:
    assert signer_of(OTHER).refusal(ME, report) == code


def test_a_failure_needs_no_receipt() -> None:
    failed = Finished(*LEASE, "crashed", "", None, 0, SECOND)
    assert signer_of(OTHER).refusal(ME, failed) == ""
    result = ShardFinished("j/3/2", "crashed")
    assert signer_of(ME).receipt(LEASE, result, None, 0, SECOND) is None


@pytest.mark.parametrize("count", [2, 3, 17, BATCH_SHARDS_MAX])
def test_each_receipt_of_a_batch_is_proved_alone_and_no_byte_can_change(count: int) -> None:
    node = NodeId("n" * 64)
    job = JobId("j" * 40)
    big = 1 << 40
    receipts = [
        WorkReceipt(node, job, n, big, OUT, big, big, big, big, 1.0, 1.0, "a" * 32)
        for n in range(count)
    ]
    signed = signer_of(node).sign(receipts)
    assert len({each.signature for each in signed}) == 1
    for number, each in enumerate(signed):
        report = Finished(job, number, big, "ok", "", OUT, 3, SECOND, each)
        assert signer_of(OTHER).refusal(node, JOB.decode(JOB.encode(report))) == ""
    for at in range(len(each.receipt)):
        data = bytearray(each.receipt)
        data[at] ^= 1
        altered = replace(report, receipt=SignedReceipt(bytes(data), each.signature))
        assert signer_of(OTHER).refusal(node, altered) == "bad-receipt"
    assert signer_of(OTHER).refusal(node, signer_of(node).renewed(replace(report, epoch=5))) == ""


def test_the_largest_receipts_with_the_use_of_gpus_fit_and_are_signed_alone() -> None:
    node = NodeId("n" * 64)
    job = JobId("j" * 40)
    big = 1 << 40
    use = GpuUse(GPUS_MAX, 1e15, GPU_MEMORY_MB_MAX, 0.3, -273)
    receipt = WorkReceipt(node, job, 0, big, OUT, big, big, big, big, 1.0, 1.0, "a" * 32, None, use)
    for each in signer_of(node).sign([receipt] * 32):
        report = Finished(job, 0, big, "ok", "", OUT, 3, SECOND, each)
        assert signer_of(OTHER).refusal(node, JOB.decode(JOB.encode(report))) == ""
        assert read_receipt(each) == receipt
