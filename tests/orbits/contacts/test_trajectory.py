"""Tests that replacing sites in a trajectory gives exact results and leaves the original intact."""

import numpy as np

from meshd.orbits.contacts.trajectory import MOVED_MAX, Trajectory, trajectory_of
from protocols.types import SECOND

SITES = 2 * MOVED_MAX
"""Number of sites in the test trajectory: enough to overflow the overlay of replaced sites."""

KNOTS = 5
"""Number of sample times in the test trajectory."""


def states(seed: int, *shape: int) -> tuple[np.ndarray, np.ndarray]:
    rng = np.random.default_rng(seed)
    return rng.normal(size=shape), rng.normal(size=shape)


def test_many_sites_may_be_replaced_one_after_another() -> None:
    truth = states(0, KNOTS, SITES, 3)
    original: Trajectory = trajectory_of(0, SECOND, (truth[0].copy(), truth[1].copy()))
    changed = original
    for site in range(0, SITES, 1):
        replacement = states(site + 1, KNOTS, 3)
        changed = changed.with_site(site, *replacement)
        truth[0][:, site], truth[1][:, site] = replacement
        assert len(changed.moved) <= MOVED_MAX
        for k in (0, KNOTS - 1):
            assert (changed.states_at_knot(k)[0] == truth[0][k]).all()
        assert changed.position_km(site, 0) == tuple(replacement[0][0])
        sites = np.array([0, site, SITES - 1])
        assert (changed.states_of(sites)[1] == truth[1][:, sites]).all()
    assert (changed.positions == truth[0]).all() and (changed.velocities == truth[1]).all()
    assert not (original.positions == truth[0]).any()
    assert (changed.positions_km(SECOND) == truth[0][1]).all()
