"""A sample blob of several pieces, and functions that step a node through its fetch."""

import protocols
from meshd.core import Effect, PayloadArrived, PayloadOffered, PieceWritten, Started
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import new_context
from protocols.blob import BlobMessage, Chunk, Want
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.types import SECOND, NodeId, PacketId
from tests.routing.new_routers import router_and_cluster

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

ME = NodeId("me")
"""Id of the node under test."""

SOURCE = NodeId("source")
"""Id of the node that has the blob."""

OTHER = NodeId("other")
"""Id of a third node."""

SIZE = 6 * CHUNK_BYTES_MAX + 10
"""Size of the test blob: six full pieces and one of 10 bytes."""

DATA = bytes(SIZE)
"""Content of the test blob."""

CID = cid_of(DATA)
"""Content id of the test blob."""


def new_blobs(*blobs: bytes) -> Blobs:
    fetcher = Blobs(new_context(*router_and_cluster(ME)))
    fetcher.handle(Started(blobs=tuple(cid_of(blob) for blob in blobs)), T0)
    return fetcher


def wrote(blobs: Blobs, *numbers: int) -> list[Effect]:
    """Report the pieces with these indices as written to disk, and return the effects."""
    effects: list[Effect] = []
    for number in numbers:
        length = len(piece(number).data)
        effects += blobs.handle(PieceWritten(CID, number * CHUNK_BYTES_MAX, length), T0)
    return effects


def deliver(blobs: Blobs, message: BlobMessage, source: NodeId = SOURCE) -> list[Effect]:
    data = protocols.BLOB.encode(message)
    arrived = PayloadArrived(PacketId("p"), source, "blob", data, T0, (source, ME), (T0, T0))
    return blobs.handle(arrived, T0)


def piece(number: int, size: int = SIZE) -> Chunk:
    offset = number * CHUNK_BYTES_MAX
    return Chunk(CID, offset, size, DATA[offset : offset + CHUNK_BYTES_MAX])


def requested(effects: list[Effect], source: NodeId = SOURCE) -> list[int]:
    """Return the indices of the pieces that the effects request."""
    numbers = []
    for effect in effects:
        if isinstance(effect, PayloadOffered):
            assert (effect.destination, effect.port) == (source, "blob")
            message = protocols.BLOB.decode(effect.payload)
            assert isinstance(message, Want)
            ends = range(message.offset, message.offset + message.length, CHUNK_BYTES_MAX)
            numbers += [offset // CHUNK_BYTES_MAX for offset in ends]
    return numbers
