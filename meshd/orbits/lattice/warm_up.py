"""Runs every kernel of the lattice once, which compiles it or loads it from the cache."""

from meshd.orbits.contacts.link_policy import policy_with
from meshd.orbits.lattice.lattice import Lattice
from meshd.orbits.lattice.search import PathFinder
from meshd.orbits.sky.sky import sky_from_preset
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.walker import WALKER_EPOCH


def compile_lattice() -> None:
    """Use a small lattice in every way that needs a kernel."""
    sky = sky_from_preset("starlink-1", [GroundStation("station", 45.0, 0.0)])
    lattice = Lattice.from_sky(sky, policy_with(sky, {"isl": "lattice"}))
    lattice.peers_of(0, WALKER_EPOCH)
    PathFinder(lattice).find(lattice.n_satellites, 0, WALKER_EPOCH)
