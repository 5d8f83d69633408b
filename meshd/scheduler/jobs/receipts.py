"""Signing and verification of work receipts, which state what a shard's result cost to compute."""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from meshd.core import ShardFinished
from meshd.scheduler.power.supply import Usage
from protocols.children import ChildReport
from protocols.errors import ProtocolError
from protocols.job import Finished, Traffic
from protocols.receipt import (
    SignedReceipt,
    WorkReceipt,
    is_genuine,
    read_receipt,
    sign_batch,
    sign_receipt,
)
from protocols.record import Signer, Verifier
from protocols.types import Cid, Instant, JobId, NodeId


class ReceiptSigner:
    """Signs receipts for the shards that this node runs, and verifies those of other nodes.

    Args:
        take_byte_hops: Returns the network cost of fetching a blob, in bytes multiplied by links
            crossed, and resets it so that each transfer is charged only once.
        take_traffic: Does the same for the bytes that went up, went down and crossed lasers to
            bring some blobs here.
    """

    def __init__(
        self,
        me: NodeId,
        signer: Signer,
        verifier: Verifier,
        take_byte_hops: Callable[[Cid], int],
        take_traffic: Callable[[Iterable[Cid]], Traffic | None] = lambda cids: None,
    ) -> None:
        self.me = me
        self.take_byte_hops = take_byte_hops
        self.take_traffic = take_traffic
        self._signer = signer
        self._verifier = verifier

    def take_result_hops(self, cid: Cid) -> int:
        """Return the byte hops of a fetched result, whose traffic no shard is then charged for."""
        self.take_traffic([cid])
        return self.take_byte_hops(cid)

    def receipt(
        self,
        lease: tuple[JobId, int, int],
        finished: ShardFinished,
        usage: Usage | None,
        byte_hops: int,
        now: Instant,
    ) -> WorkReceipt | None:
        """Build the unsigned receipt for a finished shard, or return None if the shard failed.

        Args:
            lease: The shard's (job, shard, epoch).
            usage: The energy that the run consumed, or None if it is not known.
            byte_hops: The cost of fetching the shard's inputs, in bytes multiplied by links
                crossed.
        """
        if finished.code != "ok" or finished.output is None:
            return None
        output = (finished.output, finished.output_bytes, byte_hops)
        receipt = WorkReceipt(self.me, *lease, *output, now, finished.wall_ns, *(usage or ()))
        return replace(
            receipt, accelerator=finished.accelerator or None, gpu_use=finished.gpu_use or None
        )

    def sign(self, receipts: list[WorkReceipt]) -> list[SignedReceipt]:
        """Sign a batch of receipts with one signature, so that each can be verified on its own."""
        return sign_batch(receipts, self._signer)

    def renewed(self, finished: Finished) -> Finished:
        """Return the report with its receipt signed again for the new epoch after an adoption."""
        if finished.receipt is None:
            return finished
        receipt = replace(read_receipt(finished.receipt), epoch=finished.epoch, proof=None)
        return replace(finished, receipt=sign_receipt(receipt, self._signer))

    def check_child_report(self, report: ChildReport) -> None:
        """Check that each receipt in a report is genuine, and is for the output of its outcome.

        Raises:
            ProtocolError: "bad-receipt" if one is not.
        """
        for outcome, signed in zip(report.outcomes, report.receipts or (), strict=False):
            if signed is None:
                continue
            receipt = read_receipt(signed)
            is_reported = (receipt.job, receipt.output) == (report.child, outcome.output)
            if not is_reported or not is_genuine(signed, receipt, self._verifier):
                raise ProtocolError("bad-receipt", "a child job's result has a false receipt")

    def refusal(self, source: NodeId, finished: Finished) -> str:
        """Return the error code if a result lacks a valid receipt, or "" if it is acceptable.

        The receipt must be signed by `source` and match the job, shard, epoch and output. A report
        of a failure needs no receipt.
        """
        if finished.code != "ok":
            return ""
        if finished.receipt is None:
            return "no-receipt"
        try:
            receipt = read_receipt(finished.receipt)
        except ProtocolError as error:
            return error.code
        signed = (receipt.node, receipt.job, receipt.shard, receipt.epoch, receipt.output)
        claimed = (source, finished.job, finished.shard, finished.epoch, finished.output)
        genuine = signed == claimed and is_genuine(finished.receipt, receipt, self._verifier)
        return "" if genuine else "bad-receipt"
