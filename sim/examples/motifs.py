"""Searches the laser motifs of Bhattacherjee and Singla (CoNEXT 2019), and draws `motifs.png`."""

from itertools import combinations, product

import numpy as np
from matplotlib import pyplot
from scipy.sparse import csgraph, csr_array

from meshd.orbits.sky.stations import great_circle_km
from sim import PredictedSky
from sim.research.population import largest_cities


def possible_km(places: list[str]) -> csr_array:
    """Return the lengths of all possible links in the paper's shell, at the paper's instant."""
    # This range gives about as many ground links as the paper has. Its lasers may pass very low.
    link = {"ground_range_max_km": 1105, "grazing_altitude_km": 0}
    # This is `motif-1600` with its eccentricity, turned to start over 0.08 S, 100.66 W.
    sky = PredictedSky("D/180.55:516/502/0:53:1600/40/20:359.9", places, link)
    return sky.matrix("2026-01-01T12:00:00Z", weight="length_km", possible=True)


def paths(possible: csr_array, motif: tuple[tuple[int, int], ...]) -> np.ndarray:
    """Return the km and hops between all cities, for lasers that lead (planes, slots) ahead."""
    # In the paper only odd planes lead by half a slot, while here each leads the one before.
    grid = np.array([40 * plane + (np.arange(40) - plane // 2) % 40 for plane in range(40)])
    chosen = np.ones(possible.shape, dtype=bool)
    chosen[:1600, :1600] = False
    for step in motif:
        chosen[grid, np.roll(grid, step, axis=(0, 1))] = True
    links = (possible * (chosen | chosen.T)).tocsr()
    links.eliminate_zeros()
    links.data = np.round(links.data * 1e3) * 1e3 + 1  # Metres, then three digits that count hops.
    links.data[links.indices >= 1600] = np.inf  # Cities do not relay, so downlinks are added last.
    up = csgraph.dijkstra(links, indices=range(1600, len(chosen))).T.copy()
    cost = np.array([(up[to.indices].T + to.data).min(1, initial=np.inf) for to in links[1600:]])
    return np.where(np.isinf(cost), np.nan, [cost / 1e6, cost.clip(max=1e15) % 1e3])


if __name__ == "__main__":
    cities = largest_cities(100)
    possible = possible_km([f"{city.latitude_deg},{city.longitude_deg}" for city in cities])
    ground_km = [great_circle_km(a.station, b.station) for a, b in combinations(cities, 2)]
    weights = [a.population * b.population for a, b in combinations(cities, 2)]
    steps = [step for step in product(range(10), range(-10, 11)) if step > (0, 0)]
    # As in the paper, the candidates are the links of the first satellite within 5,014 km.
    steps = [(p, s) for p, s in steps if 0 < possible[0, 40 * p + (s - p // 2) % 40] <= 5014]
    scores = {}
    for motif in combinations(steps, 2):
        km, hops = paths(possible, motif)[:, *np.triu_indices(len(cities), 1)]
        if np.isfinite(km).all():
            scores[motif] = np.average([km / ground_km, hops], axis=1, weights=weights)
    best = min(scores, key=lambda motif: scores[motif].sum())
    title = f"Best of {len(scores)} connected motifs: {best}, at {scores[best].round(3)}"
    axes = pyplot.axes(xlabel="mean stretch", ylabel="mean hops", title=title)
    axes.scatter(*np.transpose(list(scores.values())), s=8)
    pyplot.savefig("motifs.png")
