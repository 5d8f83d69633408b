"""Round trips and paths between all stations of a study, step by step, as Hypatia counts them."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.kernels.graph import ContactMultigraph, snapshot_at
from meshd.kernels.next_hops import UNREACHED, Table, all_next_hops
from protocols.types import MILLISECOND, Instant

_MULTIPLIER = 1_000_003
"""Of the hash that stands for a path."""


@dataclass(frozen=True, slots=True, eq=False)
class PairPaths:
    """At one instant, by pair of stations in the order of `numpy.triu_indices`."""

    rtt_ms: FloatArray
    """NaN without a path, as are the hops."""
    hops: FloatArray
    path: IntArray
    """Equal where paths are."""


def pair_paths(graph: ContactMultigraph, at: Instant) -> PairPaths:
    length_ns, step = all_next_hops(snapshot_at(graph, at), graph.stations)
    source, column = np.triu_indices(graph.stations.size, 1)
    one_way_ns = length_ns[graph.stations[source], column]
    known = np.where(one_way_ns < UNREACHED, 1.0, np.nan)
    hops, path = _walk(step, graph.stations[source], column, graph.stations[column])
    return PairPaths(2 * known * one_way_ns / MILLISECOND, known * hops, path)


def _walk(step: Table, site: Table, column: IntArray, target: Table) -> tuple[IntArray, IntArray]:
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
    """The extremes of each pair over some steps, and its changes of path. None is a path too."""

    def __init__(self, first: PairPaths) -> None:
        self.least_ms = first.rtt_ms
        self.most_ms = first.rtt_ms
        self.least_hops = first.hops
        self.most_hops = first.hops
        self.changes = np.zeros(first.path.size)
        self.changes_by_step: list[int] = []
        self._path = first.path

    def add(self, now: PairPaths) -> None:
        self.least_ms = np.fmin(self.least_ms, now.rtt_ms)
        self.most_ms = np.fmax(self.most_ms, now.rtt_ms)
        self.least_hops = np.fmin(self.least_hops, now.hops)
        self.most_hops = np.fmax(self.most_hops, now.hops)
        changed = now.path != self._path
        self._path = now.path
        self.changes += changed
        self.changes_by_step.append(int(changed.sum()))
