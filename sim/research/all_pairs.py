"""Shortest paths and round-trip times (RTTs) between all pairs of ground stations over time.

Hops and path changes are counted as in the Hypatia simulator, so that results are comparable.
"""

from dataclasses import dataclass

import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.graph import ContactMultigraph, snapshot_at
from meshd.orbits.kernels.next_hops import UNREACHED, Table, all_next_hops
from protocols.types import MILLISECOND, Instant

_MULTIPLIER = 1_000_003
"""Multiplier of the polynomial hash that identifies a path by its sequence of sites."""


@dataclass(frozen=True, slots=True, eq=False)
class PairPaths:
    """The shortest path of every pair of ground stations at one instant.

    Each array has one element per pair, in the order of `numpy.triu_indices`.
    """

    rtt_ms: FloatArray
    """Round-trip propagation delay of each pair, or NaN if the pair has no path."""
    hops: FloatArray
    """Number of links on each pair's path, or NaN if the pair has no path."""
    path: IntArray
    """Hash of each pair's path, used to detect that the path has changed."""


def pair_paths(graph: ContactMultigraph, at: Instant) -> PairPaths:
    """Compute the shortest path between every pair of ground stations at time `at`."""
    length_ns, step = all_next_hops(snapshot_at(graph, at), graph.stations)
    source, column = np.triu_indices(graph.stations.size, 1)
    one_way_ns = length_ns[graph.stations[source], column]
    known = np.where(one_way_ns < UNREACHED, 1.0, np.nan)
    hops, path = _walk(step, graph.stations[source], column, graph.stations[column])
    return PairPaths(2 * known * one_way_ns / MILLISECOND, known * hops, path)


def _walk(step: Table, site: Table, column: IntArray, target: Table) -> tuple[IntArray, IntArray]:
    """Follow the next-hop table for all pairs at once and return hop counts and path hashes."""
    hops = np.zeros(site.size, np.int64)
    path = np.zeros(site.size, np.int64)
    rows = np.arange(site.size)
    while rows.size:
        site = step[site, column[rows]]
        hops[rows] += 1
        path[rows] = path[rows] * _MULTIPLIER + site
        goes_on = (site >= 0) & (site != target[rows])
        rows = rows[goes_on]
        site = site[goes_on]
    return hops, path


class PairHistory:
    """Minimum and maximum RTT and hop count of each station pair over a series of time steps.

    Path changes are counted too. Losing a path or regaining one counts as a change.
    """

    def __init__(self, first: PairPaths) -> None:
        self.least_ms = first.rtt_ms
        self.most_ms = first.rtt_ms
        self.least_hops = first.hops
        self.most_hops = first.hops
        self.changes = np.zeros(first.path.size)
        """Number of path changes of each pair so far."""
        self.changes_by_step: list[int] = []
        """Number of pairs whose path changed, for each step after the first."""
        self._path = first.path

    def add(self, now: PairPaths) -> None:
        """Update the extremes and the change counts with the paths of the next time step."""
        self.least_ms = np.fmin(self.least_ms, now.rtt_ms)
        self.most_ms = np.fmax(self.most_ms, now.rtt_ms)
        self.least_hops = np.fmin(self.least_hops, now.hops)
        self.most_hops = np.fmax(self.most_hops, now.hops)
        changed = now.path != self._path
        self._path = now.path
        self.changes += changed
        self.changes_by_step.append(int(changed.sum()))
