"""The effects and events by which a node has its blob store make and unpack packs."""

from dataclasses import dataclass

from protocols.pack import Packing
from protocols.types import Cid, NodeId


@dataclass(frozen=True, slots=True)
class KeepAsBase:
    """A notice that a stored blob may be the base of later blobs that are fetched for a tenant."""

    cid: Cid
    tenant: str
    position: int
    """The blob's position among those of its owner."""


@dataclass(frozen=True, slots=True)
class FindBases:
    """A request for the bases to offer for a blob. The driver replies with `BasesFound`."""

    cid: Cid
    tenant: str
    position: int
    size: int | None
    """The size of the blob, or None if it is not known yet."""


@dataclass(frozen=True, slots=True)
class BasesFound:
    """The reply to `FindBases`."""

    cid: Cid
    bases: tuple[Cid, ...]
    """The stored blobs that are most likely to resemble the blob, the best first."""
    is_guess: bool
    """Whether the size of the blob might have led to other bases."""


@dataclass(frozen=True, slots=True)
class PackBlob:
    """A request to make and store the pack of a blob. The driver replies with `BlobPacked`."""

    cid: Cid
    size: int
    """The size of the blob, or 0 if the node does not know it."""
    peer: NodeId
    tags: tuple[bytes, ...]
    """The bases that the peer has offered."""
    rate_bps: int


@dataclass(frozen=True, slots=True)
class BlobPacked:
    """The reply to `PackBlob`, which follows the `BlobStored` of the pack."""

    cid: Cid
    pack: Cid | None = None
    """The CID of the pack, or None if the blob is to be sent as it is."""
    packing: Packing | None = None


@dataclass(frozen=True, slots=True)
class UnpackBlob:
    """A request to store the blob that a stored pack stands for.

    The driver replies with the `BlobStored` of the blob, or with a `BlobRejected` of the pack.
    """

    pack: Cid
    packing: Packing

    @property
    def size(self) -> int:
        """The size of the blob."""
        return self.packing.size


def repeats_pattern(data: bytes) -> bool:
    """Return whether data repeats eight bytes, as all that a simulator makes up does."""
    return data.startswith(data[8:])
