"""The contact plan as a graph in compressed sparse row (CSR) form, for the search kernels."""

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import kernel, part
from meshd.orbits.kernels.light_time import TrajectoryKnots, light_ns, places_at

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]
SiteArray: TypeAlias = NDArray[np.int32]
BoolArray: TypeAlias = NDArray[np.bool_]
LengthArray: TypeAlias = NDArray[np.int32] | NDArray[np.int64]


FAR = np.int64(1 << 62)
"""The value that stands for an infinite path length or arrival time: the site is unreachable."""

LONGEST = 1 << 42
"""Upper limit in ns, about 73 minutes, to which a snapshot clamps a link's given light time.

A link this long is of no use for a path that must exist at a single instant.
"""


class ContactMultigraph(NamedTuple):
    """All contacts of a plan as adjacency lists in compressed sparse row (CSR) form.

    Each contact appears as two arcs, one from each end. The arcs of site s have the indices
    `first[s]` to `first[s + 1] - 1` and are sorted by start time, then peer. `peer`, `begin`,
    `finish`, `rate_bps` and `row` have one entry per arc.
    """

    first: IntArray
    peer: SiteArray
    begin: IntArray
    finish: IntArray
    rate_bps: FloatArray
    row: SiteArray
    """The index of each arc's contact in the plan's arrays."""
    fixed_ns: LengthArray
    """Each arc's fixed light time, or -1 if it follows from `knots`. Empty if all of them do.

    Its dtype is also used for link lengths. It is 32 bits wide if all light times are below 2.1 s,
    because the searches are memory-bound.
    """
    ground: BoolArray
    """Whether each site is a ground station that does not relay.

    The kernels treat a station that has terrestrial links like a satellite.
    """
    station: SiteArray
    """Each site's index among the ground stations, or -1 for a satellite."""
    stations: SiteArray
    """The site index of each ground station."""
    knots: TrajectoryKnots
    shift: int
    """The base-2 logarithm of an estimated lower bound on all light times in ns.

    The earliest-arrival search uses that bound as its initial bucket width.
    """


class Snapshot(NamedTuple):
    """The links that are open at one instant, with their light times, as adjacency lists.

    The links of site s have the indices `first[s]` to `first[s + 1] - 1`, in the same order as in
    the contact graph. `shortest` and `longest` are the extremes of `length_ns`, or 0 if there are
    no links.
    """

    first: IntArray
    peer: SiteArray
    length_ns: LengthArray
    ground: BoolArray
    shortest: int
    longest: int


@kernel
def arcs_by_site(a: SiteArray, b: SiteArray, sites: int) -> tuple[IntArray, SiteArray, SiteArray]:
    """Group the contacts (a, b) by site with a counting sort, listing each from both ends.

    The sort is stable, so contacts sorted by (begin, a, b) give arcs sorted by (begin, peer).

    Returns:
        The arrays `first`, `peer` and `row` of a `ContactMultigraph`.
    """
    first = np.zeros(sites + 1, np.int64)
    for row in range(a.size):
        first[a[row] + 1] += 1
        first[b[row] + 1] += 1
    for site in range(sites):
        first[site + 1] += first[site]
    peer = np.empty(2 * a.size, np.int32)
    rows = np.empty(2 * a.size, np.int32)
    free = first[:-1].copy()
    for row in range(a.size):
        low = a[row]
        high = b[row]
        peer[free[low]] = high
        rows[free[low]] = row
        peer[free[high]] = low
        rows[free[high]] = row
        free[low] += 1
        free[high] += 1
    return first, peer, rows


@kernel
def arcs_between(graph: ContactMultigraph, start: int, end: int) -> tuple[IntArray, IntArray]:
    """Select the arcs whose contacts are open at some time in [start, end).

    Returns:
        Each site's offset into the selection, of shape (sites + 1,), and the selected arc indices.
    """
    first = np.zeros_like(graph.first)
    kept = np.empty(graph.peer.size, np.int64)
    count = 0
    for site in range(first.size - 1):
        for arc in range(graph.first[site], graph.first[site + 1]):
            if graph.begin[arc] < end and start < graph.finish[arc]:
                kept[count] = arc
                count += 1
        first[site + 1] = count
    return first, kept[:count].copy()


@part
def _spot(places: FloatArray, site: int) -> tuple[float, float, float]:
    return places[site, 0], places[site, 1], places[site, 2]


@kernel
def snapshot_at(graph: ContactMultigraph, at: int) -> Snapshot:
    """Return the links that are open at an instant, with their light times.

    Unless light times are fixed, all contacts must lie within the time span of `graph.knots`.
    """
    sites = graph.first.size - 1
    given = graph.fixed_ns.size > 0
    knots = graph.knots
    inside = knots.first <= at <= knots.first + knots.step_ns * (knots.positions.shape[0] - 1)
    places = places_at(knots, at) if inside else np.empty((0, 3))
    first = np.zeros(sites + 1, np.int64)
    peers = np.empty_like(graph.peer)
    lengths = np.empty(graph.peer.size, graph.fixed_ns.dtype)
    count = 0
    shortest = 0
    longest = 0
    for site in range(sites):
        for arc in range(graph.first[site], graph.first[site + 1]):
            if graph.begin[arc] > at:
                break
            if graph.finish[arc] <= at:
                continue
            peer = graph.peer[arc]
            if given and graph.fixed_ns[arc] >= 0:
                length = min(int(graph.fixed_ns[arc]), LONGEST)
            else:
                length = light_ns(_spot(places, site), _spot(places, peer))
            peers[count] = peer
            lengths[count] = length
            shortest = length if count == 0 else min(shortest, length)
            longest = max(longest, length)
            count += 1
        first[site + 1] = count
    used = lengths[:count]
    return Snapshot(first, peers[:count], used, graph.ground, shortest, longest)  # type: ignore[arg-type]
