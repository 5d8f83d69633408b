"""Shortest paths between cities over a repeated pattern of lasers, and their stretch and hops."""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import combinations

import numpy as np
from scipy.sparse import csgraph, csr_array

from meshd.orbits.sky.stations import great_circle_km
from meshd.orbits.sky.timescale import FloatArray, IntArray
from sim.research.population import City


def motif_paths(
    possible: csr_array, grid: IntArray, motif: Iterable[tuple[int, int]]
) -> FloatArray:
    """Return the km and the hops of the shortest paths between stations, which do not relay.

    The shape is (2, stations, stations), with NaN for no path. Paths must have under 1,000 hops.

    Args:
        possible: The result of `PredictedSky.matrix(weight="length_km", possible=True)`.
        grid: The rows of all satellites in that matrix, by plane and slot.
        motif: The (planes, slots) by which each laser of a satellite leads ahead.
    """
    count = grid.size
    chosen = np.ones(possible.shape, dtype=bool)
    chosen[:count, :count] = False
    for step in motif:
        chosen[grid, np.roll(grid, step, axis=(0, 1))] = True
    links = (possible * (chosen | chosen.T)).tocsr()
    links.eliminate_zeros()
    links.data = np.round(links.data * 1e3) * 1e3 + 1  # Metres, then three digits that count hops.
    links.data[links.indices >= count] = np.inf  # Cities do not relay, so downlinks come last.
    up = csgraph.dijkstra(links, indices=range(count, len(chosen))).T.copy()
    cost = np.array([(up[to.indices].T + to.data).min(1, initial=np.inf) for to in links[count:]])
    return np.where(np.isinf(cost), np.nan, [cost / 1e6, cost.clip(max=1e15) % 1e3])


def stretch_and_hops(paths: FloatArray, cities: Sequence[City]) -> tuple[float, float]:
    """Return the mean stretch and hops of `motif_paths`, weighted by products of populations.

    Both are infinite if any two cities are not connected.
    """
    km, hops = paths[:, *np.triu_indices(len(cities), 1)]
    if np.isnan(km).any():
        return np.inf, np.inf
    ground_km, weights = _distances_and_weights(tuple(cities))
    means = np.average([km / ground_km, hops], axis=1, weights=weights)
    return float(means[0]), float(means[1])


@lru_cache(1)
def _distances_and_weights(cities: tuple[City, ...]) -> tuple[FloatArray, FloatArray]:
    pairs = list(combinations(cities, 2))
    ground_km = np.array([great_circle_km(a.station, b.station) for a, b in pairs])
    return ground_km, np.array([a.population * b.population for a, b in pairs], dtype=float)
