"""A 4-ary min-heap in a preallocated array, whose entries are ordered by two integer keys."""

from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import part

Heap: TypeAlias = NDArray[np.int64]
"""A min-heap stored as an array of shape (capacity, 2), with one entry (when, rank) per row.

Row 0 holds the minimum. The caller keeps track of the number of entries.
"""


@part
def before(heap: Heap, one: int, when: int, rank: int) -> bool:
    """Return whether the heap entry in row `one` sorts before the entry (when, rank)."""
    return bool(heap[one, 0] < when or (heap[one, 0] == when and heap[one, 1] < rank))


@part
def push(heap: Heap, size: int, when: int, rank: int) -> int:
    """Insert the entry (when, rank) into a heap of `size` entries, and return the new size."""
    place = size
    while place > 0:
        parent = (place - 1) >> 2
        if before(heap, parent, when, rank):
            break
        heap[place, 0] = heap[parent, 0]
        heap[place, 1] = heap[parent, 1]
        place = parent
    heap[place, 0] = when
    heap[place, 1] = rank
    return size + 1


@part
def drop(heap: Heap, size: int) -> int:
    """Remove the minimum from a heap of `size` entries, and return the new size."""
    size -= 1
    when = heap[size, 0]
    rank = heap[size, 1]
    place = 0
    while 4 * place + 1 < size:
        least = 4 * place + 1
        for other in range(least + 1, min(least + 4, size)):
            if before(heap, other, heap[least, 0], heap[least, 1]):
                least = other
        if not before(heap, least, when, rank):
            break
        heap[place, 0] = heap[least, 0]
        heap[place, 1] = heap[least, 1]
        place = least
    heap[place, 0] = when
    heap[place, 1] = rank
    return size
