"""Finds the cheapest path between two sites of a lattice, exactly and on demand."""

import math
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from meshd.orbits.lattice.kernels.calendar_queue import BUCKETS, CHUNK, USED, Calendars
from meshd.orbits.lattice.kernels.links import TERMINALS
from meshd.orbits.lattice.kernels.search import LABEL, UPCOMING, Memory, Query, search
from meshd.orbits.lattice.lattice import Lattice, light_times_ns, second_of
from meshd.orbits.lattice.wiring import range_max_km
from meshd.orbits.sky.timescale import FloatArray, IntArray
from meshd.orbits.sky.walker import WALKER_EPOCH
from protocols.types import MINUTE, SECOND, Duration, Instant

HOP_KM = 100.0
"""The cost of a laser link in addition to its length, which is a third of a millisecond.

Without it, the shortest path would crawl along a dense ring in thousands of hops.
"""

LOOKAHEAD_NS = 5 * MINUTE
"""Default time for which the links of a path are followed to find out when the first one ends."""

PREFETCHED = 64
"""Number of queued satellites whose data a search prefetches at once."""

CACHE_LINE_BYTES = 64
"""Size of a line of the CPU cache, to which the records of a search are aligned."""


@dataclass(frozen=True, slots=True, eq=False)
class Avoid:
    """The sites and links that a path must not use. The path's own two ends count as alive."""

    sites: Collection[int] = ()
    links: Collection[tuple[int, int]] = ()
    """Pairs of sites, in either order. One of the two may be a ground station."""
    alive: NDArray[np.uint8] | None = None
    """A liveness bitmap with a bit for each satellite, as `np.packbits(..., bitorder="little")`."""
    source_peers: Collection[int] | None = None
    """The only sites that the first hop may lead to, such as the peers whose links are up."""
    target_peers: Collection[int] | None = None
    """The only sites that the last hop may come from."""


NOTHING = Avoid()
"""The default of a search, which may use every link."""


@dataclass(frozen=True, slots=True)
class LatticePath:
    """The result of a search."""

    sites: tuple[int, ...]
    """The sites from the source to the target, both included, or empty if no path was found."""
    delay_ns: Duration
    """The sum of the light times of the path's links at the instant of the search."""
    length_km: float
    until: Instant
    """The instant at which the first of the path's links ends, or else the end of the lookahead."""
    settled: int
    """The number of satellites that the search settled: a deterministic measure of its work.

    Each takes about a microsecond.
    """

    @property
    def hops(self) -> int:
        return max(0, len(self.sites) - 1)


class PathFinder:
    """Searches a lattice for paths, and owns the working memory of one search at a time.

    The cost of a path is its length at the start of the current second, plus `hop_km` for each
    laser link. Ground stations are only ever the ends of a path. A result does not depend on
    earlier searches, so the nodes of a simulation may share a finder, but two threads may not.
    """

    def __init__(self, lattice: Lattice, hop_km: float = HOP_KM) -> None:
        self.lattice = lattice
        self.hop_km = float(hop_km)
        self._memory = _allocate(lattice)
        self._km_per_radian = _km_per_radian(lattice, self.hop_km)

    def find(
        self,
        source: int,
        target: int,
        at: Instant,
        avoid: Avoid = NOTHING,
        *,
        lookahead_ns: Duration = LOOKAHEAD_NS,
        settled_max: int | None = None,
    ) -> LatticePath:
        """Return the cheapest path over the links that are up at an instant.

        Args:
            avoid: The sites and links not to use. Numbers that are no sites have no effect.
            lookahead_ns: The longest time after `at` that the result's `until` may be.
            settled_max: The work after which the search gives up and returns no path. By default it
                never does: at worst it settles every satellite.
        """
        if source == target:
            return LatticePath((source,), 0, 0.0, at + lookahead_ns, 0)
        query = self._query((source, target), second_of(at), avoid, settled_max)
        meeting, settled = search(self.lattice.tables, self._memory, query)
        if meeting < 0:
            return LatticePath((), 0, 0.0, at, settled)
        satellites = [*reversed(self._half(meeting, 0)), *self._half(meeting, 1)[1:]]
        sites = tuple(dict.fromkeys((int(source), *satellites, int(target))))
        lengths_km = self.lattice.hop_lengths_km(sites, at)
        until = self.lattice.path_until(sites, at, at + lookahead_ns) if lookahead_ns else at
        delay_ns = int(light_times_ns(lengths_km).sum())
        return LatticePath(sites, delay_ns, float(lengths_km.sum()), until, settled)

    def _half(self, index: int, side: int) -> list[int]:
        """Return the satellites from a label back to where one side of the search started."""
        labels = self._memory.labels
        indices = [index]
        while (parent := int(labels["parent"][indices[-1], side])) != indices[-1]:
            indices.append(parent)
        return [int(site) for site in labels["site"][indices]]

    def _query(
        self, ends: tuple[int, int], second: int, avoid: Avoid, settled_max: int | None
    ) -> Query:
        lattice = self.lattice
        at = WALKER_EPOCH + second * SECOND
        places = lattice.positions(ends, at)
        links = list(avoid.links)
        for end, allowed in zip(ends, (avoid.source_peers, avoid.target_peers), strict=True):
            if allowed is not None:
                others = sorted(set(lattice.peers_of(end, at)) - set(allowed))
                links += [(end, peer) for peer in others]
        links += [(site, site) for site in avoid.sites if site not in ends]
        real = (link for link in links if 0 <= min(link) <= max(link) < lattice.n_sites)
        avoided = np.sort(np.array([int(min(k)) << 32 | int(max(k)) for k in real], np.int64))
        alive = self._alive(avoid.alive, ends)
        starts = []
        costs: list[FloatArray] = []
        for side, end in enumerate(ends):
            sites = self._first_satellites(end, at, avoided, alive)
            starts.append(np.stack([np.full(sites.size, side), sites], axis=1))
            costs.append(np.linalg.norm(lattice.positions(sites, at) - places[side], axis=1))
        return Query(
            second,
            places / np.linalg.norm(places, axis=1, keepdims=True),
            np.concatenate(starts),
            np.concatenate(costs),
            avoided,
            alive,
            self.hop_km,
            self._km_per_radian,
            -1 if settled_max is None else int(settled_max),
        )

    def _alive(self, bitmap: NDArray[np.uint8] | None, ends: tuple[int, int]) -> NDArray[np.uint8]:
        """Return a copy of a liveness bitmap in which the ends of the path are alive."""
        if bitmap is None:
            return np.empty(0, np.uint8)
        alive = np.array(bitmap, np.uint8)
        if alive.size * 8 < self.lattice.n_satellites:
            raise ValueError("a liveness bitmap needs one bit for each satellite")
        for end in ends:
            if not self.lattice.is_station(end):
                alive[end >> 3] |= 1 << (int(end) & 7)
        return alive

    def _first_satellites(
        self, end: int, at: Instant, avoided: IntArray, alive: NDArray[np.uint8]
    ) -> IntArray:
        """Return the satellites at which the search starts for one end of the path."""
        if not self.lattice.is_station(end):
            return np.array([end], np.int64)
        sites = self.lattice.access_satellites(end, at)
        if avoided.size:
            is_lost = np.isin(sites << 32 | end, avoided) | np.isin(sites << 32 | sites, avoided)
            sites = sites[~is_lost]
        return sites[alive[sites >> 3] >> (sites & 7) & 1 == 1] if alive.size else sites


def _allocate(lattice: Lattice) -> Memory:
    """Reserve memory for the largest possible search. Pages become resident only when used."""
    count = lattice.n_satellites
    tables = lattice.tables
    entries = (TERMINALS + 1) * count  # A satellite is pushed as a start, and over each link.
    strands = int(tables.shells["strands"].max())
    words = count // CHUNK * CHUNK
    queues = Calendars(
        heaps=np.empty((2, entries, 2), np.int64),
        chunks=_aligned(2 * words, np.int64).reshape(2, words),
        lasts=np.empty((2, BUCKETS), np.int32),
        counts=np.empty((2, USED + 1), np.int64),
    )
    return Memory(
        marks=np.zeros(count, np.int32),
        labels=_aligned(count, LABEL),
        used=np.zeros(1, np.int64),
        queues=queues,
        pairings=np.full((len(tables.wires), 2, strands, 4), np.iinfo(np.int64).min),
        nodes=np.full((len(tables.shells), int(tables.shells["planes"].max()), 3), np.nan),
        upcoming=np.empty(PREFETCHED, UPCOMING),
    )


def _aligned(count: int, dtype: DTypeLike) -> NDArray[Any]:
    """Return an uninitialised array that starts at the start of a cache line."""
    size = count * np.dtype(dtype).itemsize
    raw = np.empty(size + CACHE_LINE_BYTES, np.uint8)
    return raw[-raw.ctypes.data % CACHE_LINE_BYTES :][:size].view(dtype)


def _km_per_radian(lattice: Lattice, hop_km: float) -> float:
    """Return the lowest cost of any link for the angle that it spans at the Earth's centre.

    No link costs less for its angle than the longest one would in the lowest shell.
    """
    highest = max(lattice.shells, key=lambda shell: shell.altitude_km)
    diameter_km = 2 * float(lattice.tables.shells["radius"].min())
    length_km = min(max(range_max_km(highest, highest, lattice.policy), 1.0), diameter_km)
    return (length_km + hop_km) / (2 * math.asin(length_km / diameter_km))
