"""A sample blob that is small enough to be pushed, and a node that wants it."""

from meshd.core import BlobsHeld, BlobWanted, Effect, OwnerKind, Started
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import new_context
from protocols.cid import cid_of
from protocols.types import SECOND, Cid, NodeId
from tests.routing.new_routers import router_and_cluster

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

ME = NodeId("me")
"""Id of the node under test."""

SOURCE = NodeId("source")
"""Id of the node that pushes the blob."""

DATA = b"small"
"""Content of the test blob, which is small enough to be pushed."""

CID = cid_of(DATA)
"""Content id of the test blob."""


def new_blobs(*blobs: bytes) -> Blobs:
    fetcher = Blobs(new_context(*router_and_cluster(ME)))
    fetcher.handle(Started(blobs=tuple(cid_of(blob) for blob in blobs)), T0)
    return fetcher


def want(blobs: Blobs, source: NodeId = SOURCE, data: bytes = DATA) -> list[Effect]:
    return blobs.handle(BlobWanted(cid_of(data), source, 60 * SECOND), T0)


def hold(blobs: Blobs, owner: object, *cids: Cid) -> list[Effect]:
    """Declare the blobs of an owner outside the node."""
    return blobs.handle(BlobsHeld(OwnerKind.DOWNLOAD, (str(owner),), cids), T0)
