"""Searches the laser motifs of Bhattacherjee and Singla (CoNEXT 2019), and draws `motifs.png`."""

from itertools import combinations, product

import numpy as np
from matplotlib import pyplot
from scipy.sparse import csr_array

from sim import PredictedSky
from sim.research.motif_paths import motif_paths, stretch_and_hops
from sim.research.population import largest_cities


def possible_km(places: list[str]) -> csr_array:
    """Return the lengths of all possible links in `motif-1600`, with the paper's exact orbits."""
    # This range gives about as many ground links as the paper has. Its lasers may pass very low.
    link = {"ground_range_max_km": 1105, "grazing_altitude_km": 0}
    sky = PredictedSky("D/180.55:516/502/0:53:1600/40/20:359.9", places, link)
    return sky.matrix("2026-01-01T12:00:00Z", weight="length_km", possible=True)


def paths(possible: csr_array, motif: tuple[tuple[int, int], ...]) -> np.ndarray:
    """Return the km and hops between all cities, for lasers that lead (planes, slots) ahead."""
    # In the paper only odd planes lead by half a slot, while here each leads the one before.
    grid = np.array([40 * plane + (np.arange(40) - plane // 2) % 40 for plane in range(40)])
    return motif_paths(possible, grid, motif)


if __name__ == "__main__":
    cities = largest_cities(100)
    possible = possible_km([f"{city.latitude_deg},{city.longitude_deg}" for city in cities])
    steps = [step for step in product(range(10), range(-10, 11)) if step > (0, 0)]
    # As in the paper, the candidates are the links of the first satellite within 5,014 km.
    steps = [(p, s) for p, s in steps if 0 < possible[0, 40 * p + (s - p // 2) % 40] <= 5014]
    scores = {m: stretch_and_hops(paths(possible, m), cities) for m in combinations(steps, 2)}
    best = min(scores, key=lambda motif: sum(scores[motif]))
    pyplot.axes(xlabel="mean stretch", ylabel="mean hops", title=f"Best motif: {best}")
    pyplot.plot(*np.transpose(list(scores.values())), ".")
    pyplot.savefig("motifs.png")
