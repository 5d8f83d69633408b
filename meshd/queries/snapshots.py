"""The links of an instant that no contact plan lists: those of a lattice, and all possible ones."""

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from meshd.orbits.contacts.coverage import orbital_planes
from meshd.orbits.contacts.geometry import visibility_model_of
from meshd.orbits.contacts.laser_rates import by_distance
from meshd.orbits.contacts.link_policy import FITTED_MAX, LinkPolicy
from meshd.orbits.contacts.open_links import OpenLinks
from meshd.orbits.contacts.plan import CONTACTS_MAX, ContactColumns
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.contacts.policies.plus_grid import LaserPairs
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.visibility import LinkConstraints
from meshd.orbits.lattice.lattice import Lattice, light_times_ns
from meshd.orbits.sky.booked_passes import BookedPasses
from meshd.orbits.sky.sky import Sky
from protocols.errors import InputError
from protocols.types import Instant

POSSIBLE_SETTINGS = (
    *("grazing_altitude_km", "isl_range_max_km", "cross_plane_latitude_max_deg"),
    *("slew_max_deg_s", "sun_exclusion_deg", "isl_rate_bps", "isl_full_rate_km"),
)
"""The laser settings that `possible_links` uses, even under a policy that selects no pairs."""

_COUNTED_AT_ONCE = 256
"""Number of satellites whose neighbours are counted between two checks of the limit on pairs."""


def lattice_links(lattice: Lattice, at: Instant, sites: IntArray) -> OpenLinks:
    """Return the links of a lattice that have an end among some sites."""
    count = lattice.n_sites
    satellites = sites[sites < lattice.n_satellites, None]
    peers = lattice.laser_peers(satellites, at)
    keys = [(np.minimum(satellites, peers) * count + np.maximum(satellites, peers))[peers >= 0]]
    for station in range(lattice.n_satellites, count):
        keys.append(lattice.access_satellites(station, at) * count + station)
    a, b = np.divmod(np.unique(np.concatenate(keys)), count)
    lengths_km = np.linalg.norm(lattice.positions(a, at) - lattice.positions(b, at), axis=1)
    policy = lattice.policy
    is_laser = b < lattice.n_satellites
    rate_bps = np.where(is_laser, policy.isl_rate_bps, policy.down_bps)
    back_bps = np.where(is_laser, policy.isl_rate_bps, policy.up_bps)
    return OpenLinks(a, b, light_times_ns(lengths_km), rate_bps, back_bps).touching(sites)


def possible_links(sky: Sky, policy: LinkPolicy, at: Instant) -> OpenLinks:
    """Return the visibility graph: every link that meets the geometric limits of a policy.

    Terminals, antennas, bookings, acquisition times, age margins and `isl_range_min_km` only
    concern the choice among these links, so they restrict nothing.

    Raises:
        InputError: "graph-too-large" if there are too many satellites, or pairs in range.
    """
    if sky.n_satellites > FITTED_MAX:
        message = f"possible links are listed for at most {FITTED_MAX:,} satellites"
        raise InputError("graph-too-large", f"{message}: use a constellation such as odc-10k")
    unbooked = sky.with_links(BookedPasses(), ())
    unlimited = replace(policy, isl="none", links=None, ground="all", age_margin=False)
    ground = build_plan(unbooked, unlimited, at, at + 1, lasers=False)
    assert ground.trajectory is not None
    model = visibility_model_of(sky, policy, ground.trajectory)
    positions = ground.trajectory.positions_km(at)
    a, b = _pairs_in_range(positions[: sky.n_satellites], model.limits)
    planes = np.array(orbital_planes(ground))
    is_visible = model.margins(LaserPairs(a, b, planes[a] != planes[b]).site_pairs(), at) >= 0
    a = a[is_visible]
    b = b[is_visible]
    rate_bps = np.full(a.size, policy.isl_rate_bps)
    if policy.isl_full_rate_km is not None:
        contacts = ContactColumns(a, b, np.full(a.size, at), np.full(a.size, at + 1), rate_bps)
        rate_bps = by_distance(contacts, ground.trajectory, policy.isl_full_rate_km).rate_bps
    delay_ns = light_times_ns(np.linalg.norm(positions[a] - positions[b], axis=1))
    lasers = OpenLinks(a, b, delay_ns, rate_bps, rate_bps)
    return OpenLinks._make(map(np.concatenate, zip(lasers, ground.open_links(at), strict=True)))


def _pairs_in_range(positions: FloatArray, limits: LinkConstraints) -> tuple[IntArray, IntArray]:
    """Return the sorted pairs of satellites whose distance alone does not rule out a laser."""
    from scipy.spatial import cKDTree  # imported late because the import takes 0.2 s

    placed = np.flatnonzero(np.isfinite(positions).all(axis=1))
    tangents_km2 = (positions[placed] ** 2).sum(axis=1) - max(limits.grazing_radius_km, 0) ** 2
    reach_km = min(limits.range_max_km, 2 * np.sqrt(tangents_km2.max(initial=0)))
    tree = cKDTree(positions[placed])
    ends = 0
    for first in range(0, placed.size, _COUNTED_AT_ONCE):
        batch = tree.data[first : first + _COUNTED_AT_ONCE]
        ends += tree.query_ball_point(batch, reach_km, return_length=True).sum() - len(batch)
        if ends > 2 * CONTACTS_MAX:
            message = f"more than the limit of {CONTACTS_MAX:,} pairs of satellites are in range"
            raise InputError("graph-too-large", f"{message}: set a lower isl_range_max_km")
    a, b = placed[tree.query_pairs(reach_km, output_type="ndarray")].T
    order = np.lexsort((b, a))
    return a[order], b[order]


def sites_within(links_of: Callable[[IntArray], OpenLinks], centre: int, hops: int) -> IntArray:
    """Return the sorted sites at most `hops` links from a centre, by breadth-first search."""
    sites = frontier = np.array([centre])
    for _ in range(hops):
        links = links_of(frontier)
        frontier = np.setdiff1d([links.a, links.b], sites)
        if not frontier.size:
            break
        sites = np.union1d(sites, frontier)
    return sites
