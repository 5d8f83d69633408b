"""Tests of the search for candidate laser pairs.

It must find all close pairs of a sparse constellation, and a deterministic subset in a dense one.
"""

import numpy as np
import pytest
from scipy.spatial.distance import pdist, squareform

from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.contacts.policies.fitted import BLOCK_NS, MEAN_RANGE_MAX_KM, near_one, near_pairs
from meshd.orbits.kernels.matching import parts
from meshd.orbits.kernels.pair_ranking import Orbits
from meshd.orbits.sky import WALKER_EPOCH, Sky, sky_from_preset
from protocols.types import MINUTE, SECOND

pytestmark = pytest.mark.long

BLOCK = WALKER_EPOCH // BLOCK_NS
"""The number of the three-hour selection block that contains the epoch of Walker shells."""


@pytest.fixture(scope="module")
def sunrise() -> Sky:
    return sky_from_preset("sunrise")


def orbits_of(sky: Sky) -> Orbits:
    return orbits_at(sky, BLOCK * BLOCK_NS)


def orbits_at(sky: Sky, at: int) -> Orbits:
    positions, velocities = (column[0] for column in sky.satellites.orbits(np.array([at])))
    radius = np.linalg.norm(positions, axis=1)
    out = positions / radius[:, None]
    along = velocities / np.linalg.norm(velocities, axis=1)[:, None]  # circular orbits
    return Orbits(out, along, np.cross(out, along), radius, sky.satellites.mean_motions_rad_s())


def test_every_pair_that_stays_near_around_the_orbit_is_found() -> None:
    """The candidate pairs match those found from distances sampled over a whole orbit."""
    sky = sky_from_preset("kuiper-3")
    orbits = orbits_of(sky)
    period_ns = round(2 * np.pi / float(orbits.motion_rad_s[0]) * SECOND)
    instants = BLOCK * BLOCK_NS + np.arange(24) * period_ns // 24
    positions = sky.satellites.orbits(instants)[0]
    mean_range = np.sqrt(np.mean([squareform(pdist(p)) ** 2 for p in positions], axis=0))
    i, j = np.nonzero(np.triu(mean_range < MEAN_RANGE_MAX_KM - 20, 1))
    n = sky.n_satellites
    pairs = np.stack(near_pairs(orbits, np.arange(n)))
    assert set(zip(i.tolist(), j.tolist(), strict=True)) <= set(zip(*pairs.tolist(), strict=True))
    assert float(mean_range[tuple(pairs)].max()) < MEAN_RANGE_MAX_KM + 20


def test_in_a_dense_constellation_each_satellite_gets_some_hundred_neighbours(sunrise: Sky) -> None:
    orbits = orbits_of(sunrise)
    n = sunrise.n_satellites
    i, j = near_pairs(orbits, np.arange(n))
    assert (i < j).all() and (np.diff(i * n + j) > 0).all()
    neighbour_counts = np.bincount(i, minlength=n) + np.bincount(j, minlength=n)
    assert neighbour_counts.min() > 100 and neighbour_counts.max() < 500  # of 7,200 that are near
    for satellite in (0, 777, n - 1):
        alone = np.stack(near_one(orbits, np.arange(n), satellite))
        own = (i == satellite) | (j == satellite)
        assert sorted(zip(*alone.tolist(), strict=True)) == list(
            zip(i[own].tolist(), j[own].tolist(), strict=True)
        )


@pytest.mark.extended
def test_fifty_thousand_satellites_in_129_rings_are_one_mesh(sunrise: Sky) -> None:
    at = WALKER_EPOCH + BLOCK_NS // 2  # far from a block transition
    plan = build_plan(sunrise, policy_for(sunrise), at, at + MINUTE)
    rows = plan.open_rows(at)
    n = sunrise.n_satellites
    degree = np.bincount(plan.a[rows], minlength=n) + np.bincount(plan.b[rows], minlength=n)
    assert degree.max() == 4 and degree.mean() > 3.95
    assert not parts(plan.a[rows], plan.b[rows], n).any()  # all are connected to the first
