"""Holds on blobs for the tasks of a daemon, which run outside its node."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from meshd.core import BlobsHeld, OwnerKind
from meshd.daemon.context import DaemonContext
from protocols.types import Cid


@contextmanager
def holding(context: DaemonContext, kind: OwnerKind, cids: Iterable[Cid]) -> Iterator[None]:
    """Hold blobs until the block ends, for a new owner that has a number instead of a name."""
    key = ("", str(next(context.node.blobs.holds.serials)))
    context.driver.post(BlobsHeld(kind, key, tuple(cids)))
    try:
        yield
    finally:
        context.driver.post(BlobsHeld(kind, key, ()))
