"""A crowded shell is connected whatever its number of planes, by SciPy's connected components."""

import numpy as np
import pytest
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components

from meshd.orbits.contacts import policy_with
from meshd.orbits.lattice import Lattice, wiring
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from protocols.types import HOUR

pytestmark = pytest.mark.long


def parts_of(code: str) -> int:
    sky = sky_from_preset(code, [])
    lattice = Lattice.from_sky(sky, policy_with(sky, {"isl": "lattice"}))
    count = lattice.n_satellites
    peers = lattice.laser_peers(np.arange(count), WALKER_EPOCH + 12 * HOUR)
    sites, terminals = np.nonzero(peers >= 0)
    links = coo_array((np.ones(sites.size), (sites, peers[sites, terminals])), shape=(count, count))
    return connected_components(links)[0]


@pytest.mark.parametrize("orbit", ["D:1200:55", "D:550:53", "S:1200:87"])
def test_a_crowded_shell_is_connected_with_any_number_of_planes(orbit: str) -> None:
    codes = (f"{orbit}:{100 * planes}/{planes}/1" for planes in range(3, 76))
    assert [code for code in codes if parts_of(code) > 1] == []


def test_no_class_of_the_filed_constellation_is_turned() -> None:
    shells = sky_from_preset("spacex-odc", []).shells
    wires = wiring._crowded_wires(shells)
    assert wiring._with_planes_joined(shells, wires) == wires
