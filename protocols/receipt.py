"""Work receipts, in which the node that computed a result signs what the result cost.

A batch of receipts can share one signature, over the root of a Merkle tree.
"""

from collections.abc import Sequence
from functools import reduce
from hashlib import sha256
from operator import attrgetter
from typing import Annotated, ClassVar

import msgspec
from msgspec import Meta
from msgspec.structs import astuple

from protocols.appended import LastFieldOptional, shortened
from protocols.bounds import Cid_, Count, Epoch, Job_, Nanoseconds, Node_, ShardIndex
from protocols.errors import MALFORMED, ProtocolError
from protocols.gpus import GpuUse
from protocols.jobspec import Accelerator
from protocols.record import Signer, Verifier

DOMAIN = b"meshd/receipt/1\n"
"""Domain separation prefix of the signature on a single receipt.

It is prepended to the signed bytes, so that no other signed message can pass for a receipt.
"""

BATCH_DOMAIN = b"meshd/receipts/1\n"
"""Domain separation prefix of the signature on the Merkle root of a batch of receipts."""

RECEIPT_BYTES_MAX = 512
"""Maximum encoded size of a work receipt, including its Merkle proof."""

BATCH_SHARDS_MAX = 32
"""Maximum number of receipts that share one signature, for a Merkle tree of depth five."""

_HASH_BYTES = 32
"""Size of each SHA-256 hash in a Merkle proof."""

Joules = Annotated[float, Meta(ge=0, le=1e15)]


class WorkReceipt(LastFieldOptional, frozen=True):
    """A record of the time, energy and network traffic that one run of a shard has used.

    Its node must be the sender of the `Finished` that carries it, and its job, shard, epoch and
    output must match that message.
    """

    node: Node_
    """The node that ran the shard."""
    job: Job_
    shard: ShardIndex
    epoch: Epoch
    output: Cid_
    """CID of the output."""
    output_bytes: Count
    """Size of the output."""
    input_byte_hops: Count
    """Network cost of fetching the shard's inputs, in bytes multiplied by links crossed.

    Blobs that the node already had cost nothing.
    """
    ended_at: Nanoseconds
    """Time at which the run ended."""
    wall_ns: Nanoseconds
    """Wall-clock duration of the run."""
    energy_j: Joules | None = None
    """Energy that the run used, in joules, or None for a node on mains power."""
    battery_j: Joules | None = None
    """The part of `energy_j` that came from the battery, or None for a node on mains power."""
    accelerator: Accelerator | None = None
    """The accelerator on which the model ran, or None unless the job asked for one."""
    proof: Annotated[bytes, Meta(min_length=_HASH_BYTES, max_length=5 * _HASH_BYTES)] | None = None
    """The Merkle proof of a batch-signed receipt, or None if the receipt was signed alone.

    The proof is the concatenated sibling hashes on the path from the receipt's leaf to the signed
    root. The leaf is the hash of all encoded bytes of the receipt that precede the proof.
    """
    gpu_use: GpuUse | None = None
    """The measurements of the run's GPUs, or None if it had none.

    A proof must end the encoded bytes, so a receipt with this field is signed alone.
    """

    optional_items: ClassVar[int] = 3


class SignedReceipt(msgspec.Struct, frozen=True, array_like=True):
    """An encoded `WorkReceipt` with the Ed25519 signature of the node that ran the shard.

    The signature covers `DOMAIN` followed by the encoded bytes or, if the receipt has a Merkle
    proof, `BATCH_DOMAIN` followed by the root.
    """

    receipt: Annotated[bytes, Meta(max_length=RECEIPT_BYTES_MAX)]
    """A `WorkReceipt`, encoded as msgpack."""
    signature: Annotated[bytes, Meta(max_length=64)]
    """The holder's Ed25519 signature."""


_decode = msgspec.msgpack.Decoder(WorkReceipt).decode


def sign_receipt(receipt: WorkReceipt, signer: Signer) -> SignedReceipt:
    """Encode a single work receipt and sign it."""
    data = msgspec.msgpack.encode(shortened(receipt))
    return SignedReceipt(data, signer(DOMAIN + data))


def sign_batch(receipts: Sequence[WorkReceipt], signer: Signer) -> list[SignedReceipt]:
    """Sign several receipts with one signature, over the root of their Merkle tree.

    Each receipt gets its own Merkle proof, so it can be verified without the others. A batch of one
    receipt, or one with the use of GPUs, is signed receipt by receipt.
    """
    depth = (len(receipts) - 1).bit_length()
    if not depth or any(map(attrgetter("gpu_use"), receipts)):
        return [sign_receipt(each, signer) for each in receipts]
    blank = bytes(depth * _HASH_BYTES)
    fields = [(*astuple(each)[:-2], blank) for each in receipts]
    data = [msgspec.msgpack.encode(each)[: -len(blank)] for each in fields]
    level = [_leaf(data[number % len(data)]) for number in range(1 << depth)]
    for height in range(depth):
        data = [each + level[number >> height ^ 1] for number, each in enumerate(data)]
        level = list(map(_parent, level[::2], level[1::2]))
    signature = signer(BATCH_DOMAIN + level[0])
    return [SignedReceipt(each, signature) for each in data]


def _leaf(data: bytes) -> bytes:
    """Return the Merkle leaf hash of an encoded receipt without its proof."""
    return sha256(b"\0" + data).digest()


def _parent(one: bytes, other: bytes) -> bytes:
    """Hash two Merkle nodes in sorted order, so that a proof need not say which side is which."""
    return sha256(b"\1" + (one + other if one < other else other + one)).digest()


def read_receipt(signed: SignedReceipt) -> WorkReceipt:
    """Decode the work receipt in a signed envelope, without verifying the signature.

    Raises:
        ProtocolError: "bad-receipt" if the bytes are not a well-formed receipt.
    """
    try:
        return _decode(signed.receipt)
    except MALFORMED as error:
        raise ProtocolError("bad-receipt", f"a receipt cannot be read: {error}") from None


def is_genuine(signed: SignedReceipt, receipt: WorkReceipt, verifier: Verifier) -> bool:
    """Return whether the node named in a receipt has signed it, alone or as part of a batch.

    Args:
        signed: The receipt as it was received.
        receipt: The result of `read_receipt(signed)`.
        verifier: The function that checks a signature.
    """
    proof = receipt.proof
    if proof is None:
        return verifier(receipt.node, DOMAIN + signed.receipt, signed.signature)
    siblings = [proof[at : at + _HASH_BYTES] for at in range(0, len(proof), _HASH_BYTES)]
    root = reduce(_parent, siblings, _leaf(signed.receipt.removesuffix(proof)))
    return verifier(receipt.node, BATCH_DOMAIN + root, signed.signature)
