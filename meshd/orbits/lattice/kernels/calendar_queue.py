"""A calendar queue (Brown, 1988), which pops (key, item) pairs in exactly the order of a heap.

A heap of tens of thousands of entries misses the CPU cache at most levels. Here only the entries of
the current bucket are in a heap, and later ones wait unsorted in a ring of buckets. An entry that
no bucket can take goes straight to the heap, so neither the keys nor the capacity affect the order.
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels.heap import Heap, drop, push
from meshd.orbits.lattice.kernels import part
from meshd.orbits.sky.timescale import IntArray

BUCKET_BITS = 21
"""Base-2 logarithm of the number of keys that one bucket covers."""

BUCKETS = 1 << 12
"""Number of buckets in the ring of a calendar queue."""

CHUNK = 8
"""Number of words in one chunk of a bucket, which is a cache line: a link and seven entries."""

SIZE = 0
"""Column of `Calendars.counts` with the number of all entries of a queue."""

HEAPED = 1
"""Column of `Calendars.counts` with the number of entries in the heap."""

NOW = 2
"""Column of `Calendars.counts` with the number of the current bucket."""

USED = 3
"""Column of `Calendars.counts` with the number of words that chunks have taken."""


class Calendars(NamedTuple):
    """Several calendar queues, each in one row of every array. Items must fit in 31 bits."""

    heaps: Heap
    chunks: IntArray
    """The entries of all buckets, each as `offset of the key in its bucket << 32 | item`.

    The first word of a chunk is the position of the last entry of the bucket's previous chunk.
    """
    lasts: NDArray[np.int32]
    """The position in `chunks` of each bucket's last entry, or -1 if the bucket is empty."""
    counts: IntArray


@part
def clear(queues: Calendars, row: int) -> None:
    """Empty a queue."""
    for column in range(queues.counts.shape[1]):
        queues.counts[row, column] = 0
    for bucket in range(BUCKETS):
        queues.lasts[row, bucket] = -1


@part
def enqueue(queues: Calendars, row: int, key: int, item: int) -> None:
    """Add an item to a queue."""
    counts = queues.counts
    counts[row, SIZE] += 1
    bucket = key >> BUCKET_BITS
    used = int(counts[row, USED])
    if not 0 < bucket - counts[row, NOW] < BUCKETS or used + CHUNK > queues.chunks.shape[1]:
        counts[row, HEAPED] = push(queues.heaps[row], counts[row, HEAPED], key, item)
        return
    last = int(queues.lasts[row, bucket & (BUCKETS - 1)])
    if last & (CHUNK - 1) == CHUNK - 1:  # This holds for -1 too.
        queues.chunks[row, used] = last
        counts[row, USED] = used + CHUNK
        last = used
    queues.chunks[row, last + 1] = (key - (bucket << BUCKET_BITS)) << 32 | item
    queues.lasts[row, bucket & (BUCKETS - 1)] = last + 1


@part
def advance(queues: Calendars, row: int) -> bool:
    """Make the least entry of a queue that is not empty the first of its heap.

    Returns whether this needed a later bucket, whose entries are then all in the heap.
    """
    heap = queues.heaps[row]
    size = queues.counts[row, HEAPED]
    now = queues.counts[row, NOW]
    if size and heap[0, 0] >> BUCKET_BITS <= now:
        return False
    if size == queues.counts[row, SIZE]:
        now = heap[0, 0] >> BUCKET_BITS
    while size == 0 or heap[0, 0] >> BUCKET_BITS > now:
        now += 1
        last = int(queues.lasts[row, now & (BUCKETS - 1)])
        queues.lasts[row, now & (BUCKETS - 1)] = -1
        while last >= 0:
            word = int(queues.chunks[row, last])
            if last & (CHUNK - 1):
                size = push(heap, size, (now << BUCKET_BITS) + (word >> 32), word & 0xFFFFFFFF)
                last -= 1
            else:
                last = word
    queues.counts[row, HEAPED] = size
    queues.counts[row, NOW] = now
    return True


@part
def dequeue(queues: Calendars, row: int) -> int:
    """Remove the least entry after `advance`, and return its item."""
    item = int(queues.heaps[row, 0, 1])
    queues.counts[row, HEAPED] = drop(queues.heaps[row], queues.counts[row, HEAPED])
    queues.counts[row, SIZE] -= 1
    return item
