"""The rates and round-trip times of a site's planned links, which size its transfer budget."""

import math
from collections.abc import Callable, Sequence
from typing import TypeAlias

import numpy as np

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.terrestrial import FIBRE_INDEX, ROUTE_STRETCH
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, MU_KM3_S2
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, zenith
from protocols.transfer_budget import PlannedLink
from protocols.types import light_time

PlannedLinks: TypeAlias = Callable[[str], Sequence[PlannedLink]]
"""A function that returns the links of the named site, and none for any other name."""


def links_in_sky(sky: Sky, policy: LinkPolicy) -> PlannedLinks:
    """Return the longest laser, ground link and fibre that a policy allows each kind of site.

    The result needs no contact plan and does not depend on the time. It is therefore known when a
    daemon starts, and also in a lattice. The highest orbit counts, as if it were circular.
    """
    motions = sky.satellites.mean_motions_rad_s()
    slowest = float(np.min(motions, where=motions > 0, initial=math.inf))
    radius_km = max((MU_KM3_S2 / slowest**2) ** (1 / 3), EARTH_RADIUS_KM)
    in_orbit = []
    on_ground = []
    if policy.isl != "none" and sky.n_satellites > 1:
        in_orbit.append(_link(policy.isl_rate_bps, _laser_km(radius_km, policy)))
    if sky.stations:
        radio = _link(max(policy.up_bps, policy.down_bps), _slant_km(radius_km, policy))
        in_orbit.append(radio)
        on_ground.append(radio)
    if sky.stations and policy.terrestrial_rate_bps:
        on_ground.append(_link(policy.terrestrial_rate_bps, _fibre_km(sky)))

    def links_of(name: str) -> Sequence[PlannedLink]:
        site = sky.find_site(name) if name else None
        if site is None:
            return ()
        return in_orbit if site < sky.n_satellites else on_ground

    return links_of


def links_in_plan(plan: ContactPlan) -> PlannedLinks:
    """Return each site's contacts in a plan that was given, with their delays when they begin."""
    if "planned links" not in plan.cache:
        by_name: dict[str, set[PlannedLink]] = {name: set() for name in plan.names}
        for sender, receiver, begin, _, rate_bps in plan.directed_contacts():
            link = PlannedLink(rate_bps, 2 * plan.light_time_ns(sender, receiver, begin))
            by_name[plan.names[sender]].add(link)
            by_name[plan.names[receiver]].add(link)
        plan.cache["planned links"] = {name: sorted(links) for name, links in by_name.items()}
    links: dict[str, list[PlannedLink]] = plan.cache["planned links"]
    return lambda name: links.get(name, ())


def _link(rate_bps: float, length_km: float) -> PlannedLink:
    return PlannedLink(rate_bps, 2 * light_time(length_km))


def _laser_km(radius_km: float, policy: LinkPolicy) -> float:
    """Return the length of the longest laser that clears the atmosphere and has its full rate."""
    grazing_km = EARTH_RADIUS_KM + policy.grazing_altitude_km
    clear_km = 2 * math.sqrt(max(radius_km**2 - grazing_km**2, 0.0))
    return min(clear_km, policy.isl_range_max_km or math.inf, policy.isl_full_rate_km or math.inf)


def _slant_km(radius_km: float, policy: LinkPolicy) -> float:
    """Return the length of the longest ground link: the slant range at the lowest elevation."""
    if policy.ground_range_max_km is not None:
        return min(policy.ground_range_max_km, radius_km + EARTH_RADIUS_KM)
    elevation = math.radians(policy.min_elevation_deg)
    across_km = EARTH_RADIUS_KM * math.cos(elevation)
    return math.sqrt(radius_km**2 - across_km**2) - EARTH_RADIUS_KM * math.sin(elevation)


def _fibre_km(sky: Sky) -> float:
    """Return the distance that light covers in a vacuum during the delay of the longest fibre."""
    directions = zenith(sky.stations)
    angle = math.acos(np.clip((directions @ directions.T).min(), -1.0, 1.0))
    return angle * EARTH_MEAN_RADIUS_KM * ROUTE_STRETCH * FIBRE_INDEX
