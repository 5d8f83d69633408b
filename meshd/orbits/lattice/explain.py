"""Explains to a user why two sites of a lattice have no link, or why their link ended."""

import numpy as np

from meshd.orbits.contacts.explain import LinkGeometry
from meshd.orbits.lattice.lattice import Lattice
from meshd.orbits.lattice.wiring import range_margin_km, range_max_km
from protocols.types import MILLISECOND, SECOND, Instant


def why_not_linked(lattice: Lattice, a: int, b: int, at: Instant) -> str:
    """Return why two sites that have no link at an instant have none."""
    if reason := _geometry(lattice, (a, b), at).why_apart(a, b):
        return reason
    if not lattice.is_station(max(a, b)):
        return "in view, but the lattice points their terminals at other satellites"
    shell = lattice.address_of(min(a, b)).shell
    if shell in lattice.access_shells:
        return "at the edge of the minimum elevation"
    return f"in view, but stations do not use the shell {lattice.shells[shell].name}"


def why_link_ended(lattice: Lattice, a: int, b: int, finish: Instant) -> str:
    """Return why the link between two sites ended at `finish`."""
    # A link ends at the start of the second in which it would exceed a limit.
    geometry = _geometry(lattice, (a, b), finish + SECOND)
    if reason := geometry.why_apart(a, b):
        return reason
    policy = lattice.policy
    if lattice.is_station(max(a, b)):
        return "at the edge of the minimum elevation"
    shells = [lattice.shells[lattice.address_of(site).shell] for site in (a, b)]
    limit_km = range_max_km(shells[0], shells[1], policy)
    range_km = geometry.range_km(a, b)
    if range_km > limit_km - 1.1 * range_margin_km(policy):
        return f"it reached its maximum range of {limit_km:.0f} km"
    offset = geometry.positions[b] - geometry.positions[a]
    turn = np.cross(offset, geometry.velocities[b] - geometry.velocities[a])
    rate_deg_s = float(np.degrees(np.linalg.norm(turn))) / range_km**2
    if policy.slew_max_deg_s is not None and rate_deg_s > 0.96 * policy.slew_max_deg_s:
        return f"the beam reached its maximum turn rate of {policy.slew_max_deg_s:g} deg/s"
    return "the orbits drifted, and the terminals turned to other peers"


def _geometry(lattice: Lattice, pair: tuple[int, int], at: Instant) -> LinkGeometry:
    """Return a geometry in which only the rows of two sites are filled in, or ever touched."""
    positions = np.empty((lattice.n_sites, 3))
    velocities = np.empty((lattice.n_sites, 3))
    positions[list(pair)] = lattice.positions(pair, at)
    moved = lattice.positions(pair, at + 100 * MILLISECOND) - positions[list(pair)]
    velocities[list(pair)] = 10 * moved
    return LinkGeometry(lattice.sky, lattice.policy, at, positions, velocities)
