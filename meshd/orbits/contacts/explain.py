"""Human-readable explanations of why two sites (satellites or stations) have no link.

`why_unlinked` explains a missing contact, and `why_ended` explains the end of one. Both report a
physical obstacle if there is one, and a choice of the link policy otherwise. `LinkGeometry` holds
their input: the positions of all sites at one instant, and the limits of the policy.
"""

import math
from dataclasses import dataclass

import numpy as np

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import WHOLE, ContactPlan
from meshd.orbits.contacts.policies.fitted import SLOT_NS
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import look_angles_deg, to_fixed
from meshd.orbits.sky.sun import sun_direction
from meshd.orbits.sky.timescale import format_time
from protocols.types import SECOND, Instant


@dataclass(frozen=True, slots=True, eq=False)
class LinkGeometry:
    """The positions and velocities of all sites at one instant, together with the link policy."""

    sky: Sky
    policy: LinkPolicy
    at: Instant
    positions: FloatArray
    velocities: FloatArray

    @classmethod
    def of(cls, sky: Sky, policy: LinkPolicy, at: Instant) -> LinkGeometry:
        """Propagate a constellation to the instant `at` and return its geometry."""
        return cls(sky, policy, at, *sky.states(at))

    def why_apart(self, a: int, b: int) -> str | None:
        """Return the physical reason why two sites cannot link, or None if they can."""
        if a > b:
            a, b = b, a
        if self.sky.kinds[b] == "satellite":
            has_lasers = self.policy.isl != "none"
            return self._why_no_laser(a, b) if has_lasers else "the satellites have no lasers"
        if self.sky.kinds[a] == "ground":
            is_joined = self.policy.terrestrial_rate_bps is not None
            return None if is_joined else "two stations have no link"
        return self._why_no_radio(a, b) or self._why_obstructed(a, b)

    def elevation_deg(self, satellite: int, station: int) -> float:
        """Return the elevation of a satellite above a ground station's horizon, in degrees."""
        away = self.positions[satellite] - self.positions[station]
        up = self.sky.zeniths(np.array([self.at]))[0][station - self.sky.n_satellites]
        return math.degrees(math.asin(float(away @ up) / float(np.linalg.norm(away))))

    def range_km(self, a: int, b: int) -> float:
        return float(np.linalg.norm(self.positions[b] - self.positions[a]))

    def is_by_booking(self, a: int, b: int) -> bool:
        """Return whether one of two sites is a satellite, and the other a station with bookings."""
        sky = self.sky
        return min(a, b) < sky.n_satellites and sky.names[max(a, b)] in sky.booked.stations

    def why_unbooked(self, a: int, b: int) -> str | None:
        """Return why bookings keep a satellite and a station apart, or None if they do not."""
        if not self.is_by_booking(a, b):
            return None
        ends = self.sky.names[max(a, b)], self.sky.names[min(a, b)]
        served = self.sky.booked.served(self.policy.antennas)
        if any(each[:2] == ends and each.begin <= self.at < each.finish for each in served):
            return None
        own = [
            each for each in self.sky.booked.passes if each[:2] == ends and self.at < each.finish
        ]
        if own and own[0].begin <= self.at:
            return f"booked, but an earlier booking holds the antenna of {ends[0]}"
        later = f"the next booking begins at {format_time(own[0].begin)}" if own else ""
        return f"not booked at {ends[0]}; {later or 'there is no later booking'}"

    def _why_no_radio(self, satellite: int, station: int) -> str | None:
        limit_km = self.policy.ground_range_max_km
        name = self.sky.names[station]
        if limit_km is not None:
            range_km = self.range_km(satellite, station)
            if range_km > limit_km:
                return f"out of range: {range_km:.1f} km from {name}, at most {limit_km:.1f}"
            return None
        elevation = self.elevation_deg(satellite, station)
        least = self.policy.min_elevation_deg
        if elevation < 0:
            return f"{-elevation:.1f} degrees below the horizon of {name}"
        if elevation < least:
            return f"too low: {elevation:.2f} degrees over {name}, at least {least:g}"
        return None

    def _why_obstructed(self, satellite: int, site: int) -> str | None:
        station = self.sky.stations[site - self.sky.n_satellites]
        if station.obstructions is None:
            return None
        # The contact plan tests the middle of each second.
        ahead_ns = SECOND // 2 - self.at % SECOND
        position = self.positions[satellite] + self.velocities[satellite] * ahead_ns / SECOND
        fixed = to_fixed(position[None, None], np.array([self.at + ahead_ns]))[0]
        azimuth, elevation = look_angles_deg(station, fixed)
        if not station.obstructions.blocks(azimuth, elevation)[0]:
            return None
        direction = f"azimuth {azimuth[0]:.0f} and elevation {elevation[0]:.0f} degrees"
        return f"behind an obstruction of {station.name}, at {direction}"

    def _why_no_laser(self, a: int, b: int) -> str | None:
        policy = self.policy
        p = self.positions[a]
        away = self.positions[b] - p
        range_km = float(np.linalg.norm(away))
        along = min(max(-float(p @ away) / range_km**2, 0.0), 1.0)
        height_km = float(np.linalg.norm(p + along * away)) - EARTH_RADIUS_KM
        if height_km < 0:
            return f"the Earth is between them, {range_km:.0f} km apart"
        if height_km < policy.grazing_altitude_km:
            return f"the beam would pass {height_km:.0f} km over the ground"
        if policy.isl_range_max_km is not None and range_km > policy.isl_range_max_km:
            return f"out of range: {range_km:.0f} km, at most {policy.isl_range_max_km:.0f}"
        return self._why_too_fast(a, b, away / range_km, range_km) or self._why_blinded(a, b, away)

    def _why_too_fast(self, a: int, b: int, beam: FloatArray, range_km: float) -> str | None:
        policy = self.policy
        limit = policy.cross_plane_latitude_max_deg
        sines = [abs(self.positions[s][2]) / np.linalg.norm(self.positions[s]) for s in (a, b)]
        if limit is not None and max(sines) > math.sin(math.radians(limit)):
            return f"lasers between planes are off beyond {limit:g} degrees of latitude"
        relative = self.velocities[b] - self.velocities[a]
        across = relative - float(relative @ beam) * beam
        rate = math.degrees(float(np.linalg.norm(across)) / range_km)
        if policy.slew_max_deg_s is not None and rate > policy.slew_max_deg_s:
            return f"the beam turns {rate:.2f} degrees a second, at most {policy.slew_max_deg_s:g}"
        return None

    def _why_blinded(self, a: int, b: int, away: FloatArray) -> str | None:
        exclusion = self.policy.sun_exclusion_deg
        if exclusion is None:
            return None
        sun = sun_direction(np.array([self.at]))[0]
        for site, beam in ((a, away), (b, -away)):
            angle = math.degrees(math.acos(float(beam @ sun) / float(np.linalg.norm(away))))
            if angle < exclusion:
                return f"the Sun is {angle:.1f} degrees from the beam at {self.sky.names[site]}"
        return None


def why_ended(geometry: LinkGeometry, a: int, b: int) -> str | None:
    """Explain why the contact between two sites ended at the instant `geometry.at`.

    Returns:
        The reason, or None if neither the geometry nor the link policy accounts for the end.
    """
    reason = geometry.why_apart(a, b) or geometry.why_unbooked(a, b)
    policy = geometry.policy
    if reason is not None or geometry.is_by_booking(a, b):
        return reason
    ground = "ground" in (geometry.sky.kinds[a], geometry.sky.kinds[b])
    if ground and policy.ground != "all":
        return "the station turned to another satellite"
    periods = {"fitted": SLOT_NS, "nearest": policy.tick_ns, "own": policy.step_ns}
    if not ground and policy.isl in periods and geometry.at % periods[policy.isl] < SECOND:
        return "another peer was chosen"
    return "it was shortened because the orbital elements are old" if policy.age_margin else None


def why_unlinked(
    plan: ContactPlan, geometry: LinkGeometry | None, a: int, b: int, at: Instant
) -> str | None:
    """Explain why a plan has no contact between two sites at an instant.

    Pass None as `geometry` for a plan without orbits, such as one built from a list of contacts.
    The explanation then relies on the plan alone.

    Returns:
        The reason, or None if the sites are in contact.
    """
    if plan.open_contact(a, b, at) is not None:
        return None
    whole: ContactPlan | None = plan.cache.get(WHOLE)
    if whole is not None and whole.open_contact(a, b, at) is not None:
        return "predicted, but a node is away or the link is down"
    if geometry and (reason := geometry.why_apart(a, b) or geometry.why_unbooked(a, b)):
        return reason
    later = min((c.begin for c in plan.contacts_between(a, b) if c.begin > at), default=None)
    if later is not None:
        return f"its contact begins in {(later - at) / SECOND:.1f} s"
    if geometry is None:
        return "the plan has no contact between them"
    if "ground" in (plan.kinds[a], plan.kinds[b]):
        return "in view, but its antennas point elsewhere"
    return _why_unpaired(plan, geometry.policy, (a, b), at)


def _why_unpaired(plan: ContactPlan, policy: LinkPolicy, pair: tuple[int, int], at: Instant) -> str:
    """Explain why the link policy did not pair two satellites that can see each other."""
    if policy.isl in ("plus-grid", "listed"):
        return "in view, but not neighbours in the grid: their terminals point at other satellites"
    if policy.links is not None:
        return f"in view, but not chosen by {policy.links}, or their terminals are still turning"
    for site in pair:
        used = sum(
            plan.kinds[c.peer] == "satellite" and c.begin <= at < c.finish
            for c in plan.contacts_of(site)
        )
        if used >= policy.terminals:
            return f"no free terminal: all {policy.terminals} of {plan.names[site]} are in use"
    return "in view, but not chosen: others last longer, or a terminal is still turning to its peer"
