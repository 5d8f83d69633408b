"""Packing of pushed blobs into batches, because a packet costs far more than a small blob."""

from collections.abc import Iterator, Mapping

from protocols.bounds import PUSHED_BYTES_MAX
from protocols.types import Cid

CHUNK_HEADER_BYTES = 75
"""Encoded size of a `Chunk` without its data."""


def pack(sizes: Mapping[Cid, int]) -> Iterator[list[Cid]]:
    """Split blobs into batches, in order. A batch is no larger than the largest pushed blob."""
    batch: list[Cid] = []
    total = 0
    for cid, size in sizes.items():
        if batch and total + size > PUSHED_BYTES_MAX:
            yield batch
            batch = []
            total = 0
        batch.append(cid)
        total += size + CHUNK_HEADER_BYTES
    if batch:
        yield batch
