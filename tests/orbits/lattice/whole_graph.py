"""Lattices for tests, and their whole graphs as a reference for the search."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts import policy_with
from meshd.orbits.lattice import Avoid, Lattice, LatticePath
from meshd.orbits.lattice.search import HOP_KM, NOTHING
from meshd.orbits.sky import WALKER_EPOCH, GroundStation, find_city, sky_from_preset
from protocols.types import SECOND

START = WALKER_EPOCH + 31_000_000 * SECOND
"""A whole second about a year after the epoch, when the shells have drifted apart."""

PLACES = tuple(map(find_city, ("London", "Sydney", "Nairobi", "Lima", "Tokyo")))
"""The ground stations of a lattice, unless a test gives its own."""


def lattice_of(name: str, stations: Sequence[GroundStation] = PLACES, **rules: Any) -> Lattice:
    sky = sky_from_preset(name, stations)
    return Lattice.from_sky(sky, policy_with(sky, {"isl": "lattice", **rules}))


def in_view(lattice: Lattice, station: int, at: int) -> np.ndarray:
    """Return the satellites that a station may use, by looking at all in the access shells."""
    sites = np.concatenate(
        [lattice.first_sites[n] + np.arange(lattice.shells[n].total) for n in lattice.access_shells]
    )
    for instant in (at, at + SECOND):
        sight = lattice.positions(sites, instant) - lattice.positions([station], instant)
        up = lattice.sky.zeniths(np.array([instant]))[0, station - lattice.n_satellites]
        elevation = np.degrees(np.arcsin(sight @ up / np.linalg.norm(sight, axis=1)))
        sites = sites[elevation >= lattice.policy.min_elevation_deg]
    return sites


class WholeGraph:
    """Every link of a lattice at a whole second, with lengths from the sky's own propagator.

    Edges lead out of stations but not into them, because a path never passes through a station.
    """

    def __init__(
        self, lattice: Lattice, at: int, avoid: Avoid = NOTHING, hop_km: float = HOP_KM
    ) -> None:
        self.lattice = lattice
        self.hop_km = hop_km
        count = lattice.n_satellites
        peers = np.sort(lattice.laser_peers(np.arange(count), at), axis=1)
        a, terminal = np.nonzero((peers >= 0) & (np.diff(peers, axis=1, prepend=-1) != 0))
        b = peers[a, terminal]
        for station in range(count, lattice.n_sites):
            seen = in_view(lattice, station, at)
            a = np.append(a, np.full(seen.size, station))
            b = np.append(b, seen)
        lost = [low << 32 | high for low, high in map(sorted, avoid.links)]
        kept = ~np.isin(np.minimum(a, b) << 32 | np.maximum(a, b), lost)
        kept &= ~np.isin(a, list(avoid.sites)) & ~np.isin(b, list(avoid.sites))
        a = a[kept].astype(np.int32)
        b = b[kept].astype(np.int32)
        positions = lattice.sky.states(at)[0]
        costs = np.linalg.norm(positions[a] - positions[b], axis=1) + hop_km * (a < count)
        self.edges = csr_array((costs, (a, b)), shape=(lattice.n_sites, lattice.n_sites))

    def costs_from(self, source: int) -> np.ndarray:
        """Return the cost of the cheapest path to every site, by SciPy's Dijkstra."""
        costs = dijkstra(self.edges, indices=source)
        edges = self.edges
        for station in range(self.lattice.n_satellites, self.lattice.n_sites):
            own = slice(edges.indptr[station], edges.indptr[station + 1])
            down = np.min(costs[edges.indices[own]] + edges.data[own], initial=np.inf)
            costs[station] = 0 if station == source else down
        return costs

    def cost_of(self, path: LatticePath) -> float:
        """Return the cost of a path in this graph, or infinity if it is empty."""
        links = zip(path.sites, path.sites[1:], strict=False)
        costs = [self.edges[max(link), min(link)] for link in links]
        assert all(costs), f"{path.sites} uses a link that does not exist"
        return float(sum(costs)) if path.sites else np.inf
