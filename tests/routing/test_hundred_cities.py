"""Checks all 4,950 pairs of Hypatia's 100 cities against published results and physical limits."""

from functools import cache

import numpy as np
import pytest
from scipy.sparse import csr_matrix
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.sky import great_circle_km, sky_from_preset
from meshd.orbits.sky.hypatia_presets import HYPATIA_EPOCH, hypatia_stations
from meshd.queries.query import FIBRE_INDEX
from meshd.routing.shortest_path import snapshot_route
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S

pytestmark = pytest.mark.long

STEP = 5 * SECOND
"""Interval at which round-trip times are sampled."""

LENGTH = 200 * SECOND
"""Length of the sampled period."""

PAIRS = np.triu_indices(100, 1)
"""Indexes of all pairs of the 100 cities, as two parallel arrays."""


@cache
def plan_of(name: str) -> ContactPlan:
    sky = sky_from_preset(name)
    return build_plan(sky, policy_for(sky), HYPATIA_EPOCH, HYPATIA_EPOCH + LENGTH)


def rtts_at(plan: ContactPlan, at: int) -> np.ndarray:
    """Return the round-trip time of every pair in ms, computed by SciPy. Only satellites relay."""
    satellites = plan.n_sites - 100
    rows = plan.open_rows(at)
    a = plan.a[rows]
    b = plan.b[rows]
    assert plan.trajectory is not None
    places = plan.trajectory.positions_km(at)
    range_km = np.linalg.norm(places[a] - places[b], axis=1)
    laser = b < satellites
    ground = b >= satellites
    tail = np.concatenate([a[laser], b[laser], b[ground]])
    head = np.concatenate([b[laser], a[laser], a[ground]])
    cost = np.concatenate([range_km[laser], range_km[laser], range_km[ground]])
    matrix = csr_matrix((cost, (tail, head)), shape=(plan.n_sites,) * 2)
    cost_to = dijkstra(matrix, indices=np.arange(satellites, plan.n_sites))
    best = np.full((100, 100), np.inf)
    for city in range(100):
        rtt_ms = ground & (b == satellites + city)
        if rtt_ms.any():
            best[city] = np.min(range_km[rtt_ms][:, None] + cost_to[:, a[rtt_ms]].T, axis=0)
    return 2e3 * best[PAIRS] / SPEED_OF_LIGHT_KM_S


@cache
def rtts(name: str) -> np.ndarray:
    """Return round-trip times in ms, shaped (instants, pairs), with infinity where no
    path exists.
    """
    plan = plan_of(name)
    return np.array([rtts_at(plan, at) for at in range(plan.start, plan.end, STEP)])


@cache
def geodesics_ms() -> np.ndarray:
    cities = hypatia_stations()
    pairs = zip(*PAIRS, strict=True)
    km = np.array([great_circle_km(cities[int(a)], cities[int(b)]) for a, b in pairs])
    return 2e3 * km / SPEED_OF_LIGHT_KM_S


NAMES = ("hypatia:kuiper_630", "hypatia:starlink_550", "hypatia:telesat_1015")
"""The presets that reproduce Hypatia's three constellations."""


@pytest.mark.extended
@pytest.mark.parametrize("name", NAMES)
def test_most_pairs_stay_under_twice_the_geodesic(name: str) -> None:
    # Kassing et al., IMC 2020: more than 80% of the pairs, for each of the three.
    most = rtts(name).max(axis=0)
    assert np.mean(most < 2 * geodesics_ms()) > 0.8


@pytest.mark.parametrize("name", [*NAMES, "honest:starlink_550", "honest:telesat_1015"])
def test_no_route_beats_light_along_the_ground(name: str) -> None:
    # The ellipsoid's geodesics may be 0.3% shorter than the mean sphere's. Even stations that link
    # below the horizon cannot beat them, because their signal has to climb to orbit.
    assert (rtts(name) > 0.997 * geodesics_ms()).all()


@pytest.mark.parametrize("name", ["hypatia:starlink_550", "honest:starlink_550"])
def test_beyond_3000_km_most_pairs_have_starlink_quicker_than_fibre(name: str) -> None:
    # Handley, HotNets 2018. Not all pairs do: north-south paths zigzag over a plain +Grid.
    far = geodesics_ms() > 2e3 * 3_000 / SPEED_OF_LIGHT_KM_S
    median = np.median(rtts(name)[:, far], axis=0)
    assert np.mean(median < FIBRE_INDEX * geodesics_ms()[far]) > 0.5


def figures(name: str) -> tuple[float, float, float, float]:
    """Return four statistics of the round-trip times over all city pairs.

    They are the median and the 90th percentile of each pair's maximum (ms), the median of each
    pair's range (ms), and the fraction of pairs that vary by 20% or more.
    """
    all_rtts = rtts(name)
    most = all_rtts.max(axis=0)
    least = all_rtts.min(axis=0)
    return (
        float(np.percentile(most, 50)),
        float(np.percentile(most, 90)),
        float(np.percentile(most - least, 50)),
        float(np.mean(most / least >= 1.2)),
    )


def test_telesat_is_neither_quickest_nor_steadiest_above_the_horizon() -> None:
    flat = figures("hypatia:telesat_1015")
    honest = figures("honest:telesat_1015")
    assert flat[0] == pytest.approx(59.5, abs=0.1)
    assert flat[2:] == pytest.approx((1.46, 0.046), abs=0.05)
    assert honest == pytest.approx((86.9, 145.3, 5.21, 0.187), abs=0.2)


def test_the_router_agrees_with_scipy() -> None:
    plan = plan_of("hypatia:kuiper_630")
    at = plan.start + 55 * SECOND
    expected = rtts_at(plan, at)
    for row in range(0, len(expected), 97):
        a, b = (1_156 + int(side[row]) for side in PAIRS)
        route = snapshot_route(plan, a, b, at)
        rtt_ms = np.inf if route is None else route.rtt_ns / 1e6
        assert rtt_ms == pytest.approx(expected[row], abs=1e-4)
