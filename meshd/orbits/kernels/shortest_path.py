"""Single-source shortest paths over a snapshot, by Dijkstra's algorithm with a bucket queue.

As in Dial's algorithm, the queue is a ring of buckets instead of a heap. Each bucket holds the
sites whose tentative distance lies in one range of 2^shift ns. If that width is at most the
shortest link, all sites in the current bucket are final (Dinitz, 1978), and each is expanded once.
If link lengths differ so much that buckets must be wider, a site is expanded again whenever its
distance improves.

All buckets share one array, in which each has the same power-of-two capacity, and `free` holds the
first unused index of each. A site that need not be queued is still written to that index, without
advancing `free`, because a write is faster than a branch. Indices are unsigned, because Numba
checks every signed index for negative wraparound.
"""

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.graph import FAR, Snapshot
from meshd.orbits.kernels.prefetch import FAR_APART, fetch

IntArray: TypeAlias = NDArray[np.int64]
SiteArray: TypeAlias = NDArray[np.int32]
UnsignedArray: TypeAlias = NDArray[np.uint32] | NDArray[np.uint64]
Buckets: TypeAlias = tuple[UnsignedArray, UnsignedArray]
"""A bucket queue: the entries of all buckets in one array, and each bucket's first unused index."""

RING_MAX = 64
"""Maximum number of buckets in the queue of the shortest-path search.

If the longest link is many times the shortest, the buckets are widened to stay within this number.
"""

HOP_BITS = 20
"""Number of low bits of a search key that hold the hop count, below the path length.

This limits paths to about a million hops and to 2^42 ns (73 minutes).
"""


class Labels(NamedTuple):
    """The result of a shortest-path search, as arrays with one entry per site."""

    key: IntArray
    """The path length in ns times 2^20 plus the hop count, or `FAR` if the site is unreachable.

    Comparing keys thus compares paths by length first and by hop count second.
    """
    before: SiteArray
    """The previous site on the shortest path. Among equal paths, the lowest index is kept."""

    @property
    def length(self) -> IntArray:
        """The length in ns of the shortest path to each site, or `FAR` if it is unreachable."""
        return np.where(self.key == FAR, FAR, self.key >> HOP_BITS)

    @property
    def hops(self) -> IntArray:
        """The number of hops on the shortest path to each reachable site."""
        return self.key & ((1 << HOP_BITS) - 1)


@inner
def shift_for(shortest: int, longest: int) -> int:
    """Return the base-2 logarithm of the bucket width in ns, given the extreme link lengths.

    The width is the largest power of two not above the shortest link, increased if necessary until
    the longest link fits into `RING_MAX` buckets.
    """
    shift = 0
    while (2 << shift) <= shortest or (longest >> shift) + 2 > RING_MAX:
        shift += 1
    return shift


def bucket_search(snapshot: Snapshot, source: int) -> Labels:
    """Compute the shortest paths, by light time, from one site to all others in a snapshot.

    Ground stations do not relay, so a path leaves one only if it is the source. Ties go to fewer
    hops, then to the predecessor with the lower index. Lengths are integers, so the result is
    exact.
    """
    sites = snapshot.first.size - 1
    labels = Labels(np.empty(sites, np.int64), np.empty(sites, np.int32))
    _label(snapshot, source, labels)
    return labels


@kernel
def _label(snapshot: Snapshot, source: int, labels: Labels) -> None:
    """Run the shortest-path search into `labels`, retrying with larger buckets if one overflows.

    The caller allocates `labels`, because NumPy backs large arrays with huge pages.
    """
    shift = shift_for(snapshot.shortest, snapshot.longest)
    ring = 1
    room = 64
    while ring < (snapshot.longest >> shift) + 2:
        ring *= 2
    while room < labels.key.size // 8:
        room *= 2
    done = False
    while not done:
        free = (np.arange(ring) * room).astype(np.uint64)
        queue = (np.empty(ring * room, np.uint32), free)
        if labels.key.size > FAR_APART:
            done = _search(snapshot, source, shift, queue, labels, True)
        else:
            done = _search(snapshot, source, shift, queue, labels, False)
        room *= 4


@part
def _search(
    snapshot: Snapshot, source: int, shift: int, queue: Buckets, labels: Labels, far: bool
) -> bool:
    """Run Dijkstra's search, prefetching if `far` is set; return False if a bucket overflows."""
    peers = snapshot.peer.view(np.uint32)
    buckets, free = queue
    width = shift + HOP_BITS
    ring = np.uint64(free.size - 1)
    room = buckets.size // free.size
    last = np.uint64(room - 1)
    current = np.int64(0)
    live = np.int64(1)
    labels.key[:] = FAR
    labels.key[source] = 0
    labels.before[source] = source
    buckets[0] = source
    free[0] = 1
    while live > 0:
        place = np.uint64(current) & ring
        begin = taken = np.int64(place) * room
        while taken < np.int64(free[place]):
            here = buckets[taken]
            taken += 1
            if far:
                _prefetch(snapshot, labels, buckets, taken, np.int64(free[place]) - 1)
            so_far = labels.key[here]
            if so_far >> width != current or (snapshot.ground[here] and here != source):
                continue
            for arc in range(np.uint64(snapshot.first[here]), np.uint64(snapshot.first[here + 1])):
                peer = peers[arc]
                there = so_far + (np.int64(snapshot.length_ns[arc]) << HOP_BITS) + 1
                known = labels.key[peer]
                if there < known:
                    labels.key[peer] = there
                    labels.before[peer] = here
                    bucket = there >> width
                    to = np.uint64(bucket) & ring
                    at = free[to]
                    if at & last == last:
                        return False
                    buckets[at] = peer
                    fresh = (known >> width != bucket) | (bucket == current)
                    free[to] = at + np.uint64(fresh)
                    live += fresh
                elif there == known:
                    labels.before[peer] = min(labels.before[peer], here)
        live = live - (taken - begin)
        free[place] = begin
        current = current + 1
    return True


@part
def _prefetch(
    snapshot: Snapshot, labels: Labels, buckets: UnsignedArray, taken: np.int64, last: np.int64
) -> None:
    """Prefetch the link offsets, links and neighbour labels of sites further along the bucket."""
    fetch(snapshot.first, buckets[min(taken + 11, last)])
    arc = snapshot.first[buckets[min(taken + 5, last)]]
    fetch(snapshot.peer, arc)
    fetch(snapshot.length_ns, arc)
    arc = snapshot.first[buckets[min(taken + 2, last)]]
    end = snapshot.peer.size - 1
    for turn in range(4):  # only the first four neighbours are prefetched
        peer = snapshot.peer[min(arc + turn, end)]
        fetch(labels.key, peer)
        fetch(labels.before, peer)
