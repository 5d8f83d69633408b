"""Receipts: the cost of a result, signed by the node that computed it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from hashlib import sha256
from typing import Annotated, ClassVar

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from protocols.appended import LastFieldOptional, shortened
from protocols.bounds import Cid_, Count, Epoch, Job_, Nanoseconds, Node_, ShardIndex
from protocols.errors import MALFORMED, ProtocolError
from protocols.jobspec import Accelerator
from protocols.record import Signer, Verifier

DOMAIN = b"meshd/receipt/1\n"
"""Signed in front of the receipt, so that no other signed message can pass for one."""

BATCH_DOMAIN = b"meshd/receipts/1\n"
"""The same in front of the root of a Merkle tree of receipts."""

RECEIPT_BYTES_MAX = 512
BATCH_SHARDS_MAX = 32
_HASH_BYTES = 32

Joules = Annotated[float, Meta(ge=0, le=1e15)]


class WorkReceipt(LastFieldOptional, frozen=True):
    """The cost of one lease of a shard."""

    node: Node_
    job: Job_
    shard: ShardIndex
    epoch: Epoch
    output: Cid_
    output_bytes: Count
    input_byte_hops: Count
    """Bytes fetched for it, each times the links on its path. Blobs already there are free."""
    ended_at: Nanoseconds
    wall_ns: Nanoseconds
    energy_j: Joules | None = None
    """None on mains power."""
    battery_j: Joules | None = None
    """The part that came from the battery."""
    accelerator: Accelerator | None = None
    """What the model ran on, if its job asks for an accelerator."""
    proof: Annotated[bytes, Meta(min_length=_HASH_BYTES, max_length=5 * _HASH_BYTES)] | None = None
    """In a bundle: the hashes beside its path to the signed root. Its leaf is all bytes before."""

    optional_items: ClassVar[int] = 2


class SignedReceipt(msgspec.Struct, frozen=True, array_like=True):
    """A receipt as bytes, and its node's Ed25519 signature over DOMAIN + those bytes."""

    receipt: Annotated[bytes, Meta(max_length=RECEIPT_BYTES_MAX)]
    signature: Annotated[bytes, Meta(max_length=64)]


_decode = msgspec.msgpack.Decoder(WorkReceipt).decode


def sign_receipt(receipt: WorkReceipt, signer: Signer) -> SignedReceipt:
    data = msgspec.msgpack.encode(shortened(receipt))
    return SignedReceipt(data, signer(DOMAIN + data))


def sign_batch(receipts: Sequence[WorkReceipt], signer: Signer) -> list[SignedReceipt]:
    """One signature for all; each receipt can still be checked without the others."""
    depth = (len(receipts) - 1).bit_length()
    if not depth:
        return [sign_receipt(receipts[0], signer)]
    blank = bytes(depth * _HASH_BYTES)
    data = [msgspec.msgpack.encode(replace(each, proof=blank))[: -len(blank)] for each in receipts]
    level = [_leaf(data[number % len(data)]) for number in range(1 << depth)]
    for height in range(depth):
        data = [each + level[number >> height ^ 1] for number, each in enumerate(data)]
        level = list(map(_parent, level[::2], level[1::2]))
    signature = signer(BATCH_DOMAIN + level[0])
    return [SignedReceipt(each, signature) for each in data]


def _leaf(data: bytes) -> bytes:
    return sha256(b"\0" + data).digest()


def _parent(one: bytes, other: bytes) -> bytes:
    return sha256(b"\1" + min(one, other) + max(one, other)).digest()


def read_receipt(signed: SignedReceipt) -> WorkReceipt:
    """The receipt inside, not yet verified. Raises ProtocolError("bad-receipt")."""
    try:
        return _decode(signed.receipt)
    except MALFORMED as error:
        raise ProtocolError("bad-receipt", f"a receipt cannot be read: {error}") from None


def is_genuine(signed: SignedReceipt, receipt: WorkReceipt, verifier: Verifier) -> bool:
    """Whether the node in the receipt has signed exactly these bytes."""
    proof = receipt.proof
    if proof is None:
        return verifier(receipt.node, DOMAIN + signed.receipt, signed.signature)
    siblings = (proof[at : at + _HASH_BYTES] for at in range(0, len(proof), _HASH_BYTES))
    root = reduce(_parent, siblings, _leaf(signed.receipt.removesuffix(proof)))
    return verifier(receipt.node, BATCH_DOMAIN + root, signed.signature)
