"""Draws `temporary_links.png`, after Chaudhry and Yanikomeroglu (arXiv 2208.11225)."""

from functools import reduce

import numpy as np
from matplotlib import pyplot
from scipy.sparse import csgraph, csr_array

from sim import PredictedSky


def gain_ms(source: str, target: str, range_km: int) -> float:
    """Return the fall in an hour's mean latency if temporary lasers join the permanent ones."""
    # The shell, the hour and the delay of a hop are assumptions: the abstract gives no set-up.
    link = {"isl_range_max_km": range_km}
    sky = PredictedSky("D:550:53:1584/24/15", [source, target], link, start="2026-01-01T12:00:00Z")
    minutes = [sky.matrix(at, possible=True) for at in range(0, 3600, 60)]
    permanent = reduce(csr_array.multiply, (delays > 0 for delays in minutes)).tolil()
    permanent[-2:, :] = True  # The two cities keep all their links.
    permanent[:, -2:] = True
    gains = []
    for delays in minutes:
        delays.data += 10  # Each hop takes 10 ms more.
        both = delays * permanent, delays
        before, after = (csgraph.dijkstra(each, indices=sky.index(source)) for each in both)
        gains.append(before[sky.index(target)] - after[sky.index(target)])
    return float(np.mean(gains))


if __name__ == "__main__":
    cases = [("Sydney", "Sao Paulo", range_km) for range_km in (1500, 1700, 2500)]
    pairs = ("Toronto", "Istanbul"), ("Madrid", "Tokyo"), ("New York", "Jakarta")
    cases += [(*pair, 1700) for pair in pairs]
    labels = [f"{source} to {target}, {range_km:,} km" for source, target, range_km in cases]
    bars = pyplot.barh(labels, [gain_ms(*case) for case in cases], color="lightblue")
    pyplot.bar_label(bars, fmt="%.2f", label_type="center")
    pyplot.plot([16.83, 23.43, 18.20, 14.58, 23.35, 23.52], labels, "ko")
    pyplot.xlabel("fall in mean latency (ms); the dots are the published values")
    pyplot.savefig("temporary_links.png", bbox_inches="tight")
