"""Signs receipts for the work done here, and checks those of other nodes."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from meshd.core import ShardFinished
from meshd.power.supply import Usage
from protocols.errors import ProtocolError
from protocols.job import Finished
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
    """Has the key of this node, and counts what blobs took to come here (`take_byte_hops`, which
    gives each number once).
    """

    def __init__(
        self, me: NodeId, signer: Signer, verifier: Verifier, take_byte_hops: Callable[[Cid], int]
    ) -> None:
        self.me = me
        self.take_byte_hops = take_byte_hops
        self._signer = signer
        self._verifier = verifier

    def receipt(
        self,
        lease: tuple[JobId, int, int],
        finished: ShardFinished,
        usage: Usage | None,
        byte_hops: int,
        now: Instant,
    ) -> WorkReceipt | None:
        """What a result has cost; None where a shard has failed."""
        if finished.code != "ok" or finished.output is None:
            return None
        output = (finished.output, finished.output_bytes, byte_hops)
        receipt = WorkReceipt(self.me, *lease, *output, now, finished.wall_ns, *(usage or ()))
        return replace(receipt, accelerator=finished.accelerator or None)

    def sign(self, receipts: list[WorkReceipt]) -> list[SignedReceipt]:
        return sign_batch(receipts, self._signer)

    def renewed(self, finished: Finished) -> Finished:
        """A result whose epoch has changed, with a receipt for that."""
        if finished.receipt is None:
            return finished
        receipt = replace(read_receipt(finished.receipt), epoch=finished.epoch, proof=None)
        return replace(finished, receipt=sign_receipt(receipt, self._signer))

    def refusal(self, source: NodeId, finished: Finished) -> str:
        """Why a result does not count: it needs a receipt of its holder for this very lease."""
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
