"""The network of the placement benchmark: 528 satellites in a +Grid, frozen at one instant.

A `Layout` can replace that network. The module also assigns an access satellite to each city and
models queueing on links.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from heapq import nsmallest
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.sky.hypatia_presets import HYPATIA_CITIES
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.scheduler.jobs.guardian.replicator import REPLICAS
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant
from sim.engine.random_streams import random_fraction

PLANES = 24
"""Number of orbital planes in the benchmark constellation."""

SLOTS = 22
"""Number of satellites in each orbital plane of the benchmark constellation."""

SATELLITES = PLANES * SLOTS
"""Total number of satellites in the benchmark constellation."""

ALTITUDE_KM = 550.0
"""Orbit altitude of the benchmark constellation."""

INCLINATION_DEG = 53.0
"""Orbit inclination of the benchmark constellation."""

CITIES = 40
"""Number of cities that submit jobs, taken from the start of Hypatia's city list."""

RATE_BPS = 25_000_000_000
"""Capacity of every inter-satellite link in the benchmark, in each direction."""

FloatArray = NDArray[np.float64]


@dataclass(frozen=True, eq=False)
class Layout:
    """A connected network of satellites."""

    positions_km: FloatArray
    """The position of each satellite, in the frame of the cities."""
    links: NDArray[np.int64]
    """The two satellites of each link."""


class ConstellationSnapshot:
    """Propagation delays and shortest paths between all satellites, frozen at one instant."""

    def __init__(self, layout: Layout) -> None:
        from scipy.sparse import csr_matrix  # imported late, or every command would wait for it
        from scipy.sparse.csgraph import dijkstra

        where = layout.positions_km
        ends = layout.links
        self.satellites = len(where)
        km = np.linalg.norm(where[ends[:, 0]] - where[ends[:, 1]], axis=1)
        light_ns = np.maximum(np.rint(km / SPEED_OF_LIGHT_KM_S * SECOND), 1)
        graph = csr_matrix((light_ns, (ends[:, 0], ends[:, 1])), (len(where), len(where)))
        delays_ns, self._before = dijkstra(graph, directed=False, return_predecessors=True)
        self.delay_ns: NDArray[np.int64] = np.rint(delays_ns).astype(np.int64)
        """Matrix of one-way delays along the shortest path between any two satellites."""
        self.hops = np.rint(dijkstra(graph, directed=False, unweighted=True)).astype(np.int64)
        self.delays: list[list[int]] = self.delay_ns.tolist()
        """The `delay_ns` matrix as nested lists, which are faster for single lookups."""
        upwards = where / np.linalg.norm(where, axis=1, keepdims=True)
        self.access = [int(np.argmax(upwards @ city)) for city in _cities()]
        """Access satellite of each city, which is the one most nearly overhead."""
        self.sunlit = _sunlit(where)
        self.east: list[float] = (np.arctan2(where[:, 1], where[:, 0]) / (2 * np.pi)).tolist()
        """Each satellite's longitude east of the subsolar point, as a fraction of a circle."""
        self.light: dict[tuple[int, int], tuple[int, int]] = {}
        """Index and propagation delay in ns of each directed link, keyed by (from, to)."""
        for number, (a, b) in enumerate(ends.tolist()):
            self.light[a, b] = (2 * number, int(light_ns[number]))
            self.light[b, a] = (2 * number + 1, int(light_ns[number]))
        self.links = 2 * len(ends)
        """Number of directed links."""
        self._paths: dict[tuple[int, int], list[tuple[int, int]]] = {}
        self._trees: dict[int, tuple[list[tuple[int, int, int, int]], NDArray[np.int64]]] = {}

    def arrival(self, a: int, b: int, at: Instant) -> Instant:
        """Return when `b` receives a message that `a` sends at `at`."""
        return at + self.delays[a][b]

    def delays_from(self, home: int, now: Instant) -> NDArray[np.int64]:
        """Return the time that a message sent now from `home` takes to reach each node."""
        delays: NDArray[np.int64] = self.delay_ns[home]
        return delays

    def next_contact(self, node: int, at: Instant) -> Instant:
        """Return the first time from `at` on at which a node has a link."""
        return at

    def guardians_of(self, home: int) -> list[int]:
        """Return the nodes that copy the files of a job that is submitted at `home`."""
        others = (node for node in self._always_in_contact() if node != home)
        return nsmallest(REPLICAS - 1, others, key=self.delays[home].__getitem__)

    def _always_in_contact(self) -> Sequence[int]:
        return range(self.satellites)

    def in_contact(self, now: Instant) -> Sequence[int]:
        """Return the nodes that can exchange messages without waiting for a pass."""
        return range(self.satellites)

    def links_between(self, a: int, b: int) -> list[tuple[int, int]]:
        """Return the shortest path from `a` to `b` as (link index, delay in ns) pairs."""
        if (a, b) not in self._paths:
            self._paths[a, b] = [self.light[hop] for hop in pairwise(self.path(a, b))]
        return self._paths[a, b]

    def path(self, a: int, b: int) -> list[int]:
        """Return the satellites on the shortest path from `a` to `b`, including both ends."""
        stops = [b]
        while stops[-1] != a:
            stops.append(int(self._before[a, stops[-1]]))
        return stops[::-1]

    def tree(self, home: int) -> tuple[list[tuple[int, int, int, int]], NDArray[np.int64]]:
        """Return the shortest-path tree rooted at `home`, and the first hop to each satellite.

        The tree is a list of (satellite, predecessor, link index, link delay in ns), ordered by
        distance from `home`.
        """
        if home not in self._trees:
            steps = []
            first_hops = np.full(self.satellites, home)
            for node in np.argsort(self.delay_ns[home], kind="stable").tolist()[1:]:
                before = int(self._before[home, node])
                steps.append((node, before, *self.light[before, node]))
                first_hops[node] = node if before == home else first_hops[before]
            self._trees[home] = (steps, first_hops)
        return self._trees[home]


def sending_ns(size_bytes: int) -> Duration:
    """Return the time that it takes to transmit `size_bytes` at the benchmark's link rate."""
    return size_bytes * 8 * SECOND // RATE_BPS


class LinkQueues:
    """A first-in, first-out transmit queue for each directed link. Files are sent whole."""

    def __init__(self, mesh: ConstellationSnapshot) -> None:
        self._mesh = mesh
        self._free: list[Instant] = [0] * mesh.links

    def enter(self, link: int, size_bytes: int, now: Instant) -> Instant:
        """Queue a file on a link and return the time at which its first byte is transmitted."""
        begins = max(self._free[link], now)
        self._free[link] = begins + sending_ns(size_bytes)
        return begins

    def heads(self, home: int, now: Instant) -> NDArray[np.int64]:
        """Return when the first byte of a file sent now from `home` would reach each satellite."""
        free = self._free
        heads = [now] * self._mesh.satellites
        for node, before, link, light_ns in self._mesh.tree(home)[0]:
            head = heads[before]
            heads[node] = (free[link] if free[link] > head else head) + light_ns
        return np.array(heads)


@lru_cache(4)
def snapshot_of(seed: int, layout: Layout | None = None) -> ConstellationSnapshot:
    """Return the snapshot of a layout, cached so that the runs of all policies share it.

    Without a layout it has the 528 satellites, which the seed positions relative to the cities.
    """
    if layout is None:
        layout = Layout(_positions(random_fraction(seed, "sky")), _links())
    return ConstellationSnapshot(layout)


def _positions(turn: float) -> FloatArray:
    """Return the satellite positions in km of a Walker delta constellation.

    Args:
        turn: The rotation of the constellation relative to the cities, as a fraction of a circle.
    """
    plane, slot = np.divmod(np.arange(SATELLITES), SLOTS)
    node = 2 * np.pi * (plane / PLANES + turn)
    along = 2 * np.pi * (slot / SLOTS + plane / SATELLITES + 7 * turn)
    tilt = np.radians(INCLINATION_DEG)
    x = np.cos(along)
    y = np.sin(along) * np.cos(tilt)
    unit = np.stack(
        [
            x * np.cos(node) - y * np.sin(node),
            x * np.sin(node) + y * np.cos(node),
            np.sin(along) * np.sin(tilt),
        ],
        axis=1,
    )
    return np.asarray(unit * (EARTH_RADIUS_KM + ALTITUDE_KM))


def _links() -> NDArray[np.int64]:
    """Return the +Grid links as pairs of satellites.

    Each satellite links to the next one in its plane and to the same slot in the next plane. Links
    from the last plane to the first are shifted by one slot, to match the Walker phasing.
    """
    links = []
    for plane in range(PLANES):
        for slot in range(SLOTS):
            beside = (plane + 1) % PLANES
            shifted = (slot + (beside == 0)) % SLOTS
            links.append((plane * SLOTS + slot, plane * SLOTS + (slot + 1) % SLOTS))
            links.append((plane * SLOTS + slot, beside * SLOTS + shifted))
    return np.array(links)


def _cities() -> FloatArray:
    rows = np.radians([(latitude, longitude) for _, latitude, longitude in HYPATIA_CITIES[:CITIES]])
    latitude, longitude = rows.T
    flat = np.cos(latitude)
    axes = [flat * np.cos(longitude), flat * np.sin(longitude), np.sin(latitude)]
    return np.stack(axes, axis=1)


def _sunlit(where: FloatArray) -> NDArray[np.bool_]:
    """Return whether each position is outside the Earth's shadow, modelled as a cylinder.

    The Sun is above the equator at longitude 0.
    """
    aside = np.hypot(where[:, 1], where[:, 2])
    return np.asarray((where[:, 0] > 0) | (aside > EARTH_RADIUS_KM))
