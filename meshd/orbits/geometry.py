"""The geometry of a constellation, whether it comes from a contact plan or from a lattice.

`Geometry` gives the kind and the orbital plane of a site, its position, its sunlight and its passes
over a place. `PlanGeometry` reads them from a plan's trajectory, and `LatticeGeometry` computes
them on demand. Both use fixed grids of instants, so all nodes get the same answers.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import ClassVar, TypeAlias

import numpy as np

from meshd.orbits.contacts.coverage import (
    CoverageTimes,
    coverage_along,
    coverage_of,
    orbital_planes,
    region_centre,
    region_margin,
    region_radius_km,
)
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import Contact, ContactPlan, plan_from_contacts
from meshd.orbits.contacts.trajectory import STEP_NS, FloatArray, IntArray
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.rings import Rings
from meshd.orbits.sky.sky import Kind
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.orbits.sky.walker import WALKER_EPOCH
from meshd.orbits.sunlight import (
    ALWAYS_SUNLIT,
    Shadow,
    SunlightHistory,
    SunlightProfile,
    sunlight,
    sunlight_history,
    sunlight_profiles,
)
from protocols.errors import NotFound
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

NEAR_GRID = (SECOND, 64)
"""The interval between samples of a stay in its first hour, and the number computed at a time."""

FAR_GRID = (10 * SECOND, 2_048)
"""The interval between later samples of a stay, and the number computed at a time."""

STOP_MARGIN_NS = SECOND
"""Time by which a stay in a lattice ends early, to allow for clock errors and stopping a worker."""

SUNLIGHT_GRID = (2 * HOUR, 32)
"""The period and the number of consecutive sites for which a lattice computes eclipses at once."""

SURVEYED_MAX = 4_096
"""Maximum number of a lattice's satellites whose passes are computed if the caller names none."""

BLOCKS_MAX = 8_192
"""Size of the caches of a lattice's stays and eclipses, which all nodes in a process share."""

SITE_NAMES_MAX = 65_536
"""Size of the cache of a lattice's site numbers by name, which all nodes in a process share."""

SiteSunlight: TypeAlias = "SunlightProfile | LatticeSunlight"
"""The `Sunlight` at a site, whose `profile_at` gives it as a step function for the next orbit."""


class Geometry(ABC):
    """The satellites and ground stations of a constellation, which are numbered as sites.

    A method that takes None for a site treats it as a node that has no place in the constellation.
    """

    is_lattice: ClassVar[bool] = False
    """Whether the links are computed on demand. Prefer asking for what the caller needs."""
    has_orbits: bool
    """Whether positions are known. Without them, there are no planes, eclipses or passes."""
    names: Sequence[str]
    kinds: Sequence[Kind]

    @abstractmethod
    def site_of(self, name: str) -> int | None:
        """Return the number of the site with exactly this name, or None if there is none."""

    @abstractmethod
    def index_of(self, name: str) -> int:
        """Return the number of the site that a user names, or raise NotFound "unknown-site"."""

    def suggested_names(self) -> Iterable[str]:
        """Return the names of sites to suggest for a misspelt node, besides those of members."""
        return ()

    def locators(self, sites: Iterable[int | None]) -> list[int]:
        """Return the sites, among these, that a sender needs in order to reach their nodes.

        With a plan there are none, because gossip tells every node where all others are.
        """
        return []

    def explain_unknown(self, message: str, far_advice: str) -> str:
        """Return the message for an unknown name, with advice if it may exist beyond gossip."""
        return message

    def is_satellite(self, site: int | None) -> bool:
        return site is not None and self.kinds[site] == "satellite"

    def is_ground(self, site: int | None) -> bool:
        return site is not None and self.kinds[site] == "ground"

    @abstractmethod
    def plane_of(self, site: int | None) -> int | None:
        """Return the first site in a satellite's orbital plane, or None if it has no orbit."""

    @abstractmethod
    def contacts_of(self, site: int, start: Instant, end: Instant) -> Sequence[Contact]:
        """Return at least those contacts of a site that are known in [start, end), by start."""

    @abstractmethod
    def rate_bps(self, sender: int, receiver: int, at: Instant) -> float:
        """Return the data rate in one direction between two sites that are in contact at `at`."""

    @abstractmethod
    def peers_of(self, site: int, at: Instant) -> Sequence[int]:
        """Return the sites with which a site has an open contact."""

    @abstractmethod
    def positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray:
        """Return the inertial position of each `sites[i]` at `instants[i]`, of shape (n, 3).

        Outside the time that a plan covers, the position at its nearer end is returned.
        """

    @abstractmethod
    def sunlight(self, site: int | None, shadow: Shadow = "cylinder") -> SiteSunlight:
        """Return the visible fraction of the Sun at a site over time, or 1 if it has no orbit."""

    @abstractmethod
    def sunlight_history(self, site: int, shadow: Shadow, since: Instant) -> SunlightHistory:
        """Return the sunlight at a site that has an orbit, including its past.

        It is exact from the start of a plan, or from `since` in a lattice, and periodic before.
        """

    @abstractmethod
    def passes(
        self,
        region: RegionSpec,
        start: Instant,
        end: Instant,
        *,
        sites: Iterable[int] | None = None,
        policy: LinkPolicy | None = None,
    ) -> CoverageTimes:
        """Return when sites are over a region, to the millisecond.

        The result may hold more sites and a longer period than were asked for. That of a plan ends
        with the plan.

        Args:
            sites: The sites of interest. By default, a lattice surveys an even sample of at most
                `SURVEYED_MAX` of the satellites that come near.
            policy: Makes a pass the time in which a station at the region's centre could link to
                the site under this policy.
        """

    def stays_until(
        self, site: int | None, regions: Sequence[RegionSpec], at: Instant, end: Instant
    ) -> Instant:
        """Return the time, from `at` to `end`, until which a site remains in all regions.

        A site that is inside when a plan ends is assumed to remain there.
        """
        for region in regions:
            if site is None or not self.has_orbits:
                return at
            end = max(at, min(end, self._leaves_at(site, region, at, end)))
        return end

    @abstractmethod
    def _leaves_at(self, site: int, region: RegionSpec, at: Instant, end: Instant) -> Instant:
        """Return when a site leaves a region: at most `at` if outside, at least `end` if never."""

    def enters_at(self, site: int, region: RegionSpec, at: Instant) -> Instant | None:
        """Return when a site that is outside a region comes back, if that is known already."""
        is_dark = is_sunlit(region) and not self.sunlight(site).share(at)
        return self.sunlight(site).next_change(at) if is_dark else None

    def sites_inside(
        self, regions: Sequence[RegionSpec], sites: list[int], instants: Sequence[Instant]
    ) -> list[int]:
        """Return those of some sites that are in all regions at each of some instants."""
        inside = np.array(sites, np.int64)
        for region in regions:
            for at in instants:
                if inside.size:
                    times = np.full(inside.size, at, np.int64)
                    margins = region_margin(region, self.positions_km(inside, times), times)
                    inside = inside[margins >= 0]
        return list(inside.tolist())


def is_sunlit(region: RegionSpec) -> bool:
    """Return whether a region consists of everything outside the Earth's shadow."""
    return bool(region.area and region.area.sunlit)


class PlanGeometry(Geometry):
    """The geometry of a contact plan, which caches the results. Without a plan it has no sites."""

    def __init__(self, plan: ContactPlan | None = None) -> None:
        self._plan = plan or _empty_plan()
        self.has_orbits = self._plan.trajectory is not None
        self.names = self._plan.names
        self.kinds = self._plan.kinds

    def site_of(self, name: str) -> int | None:
        return self._plan.site_of(name)

    def index_of(self, name: str) -> int:
        return self._plan.index_of(name)

    def plane_of(self, site: int | None) -> int | None:
        plane = -1 if site is None else orbital_planes(self._plan)[site]
        return None if plane < 0 else plane

    def contacts_of(self, site: int, start: Instant, end: Instant) -> Sequence[Contact]:
        return self._plan.contacts_of(site)

    def rate_bps(self, sender: int, receiver: int, at: Instant) -> float:
        contact = self._plan.open_contact(sender, receiver, at)
        assert contact is not None
        return contact.rate_bps

    def peers_of(self, site: int, at: Instant) -> Sequence[int]:
        return [contact.peer for contact in self._plan.contacts_of(site).open_at(at)]

    def positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray:
        trajectory = self._plan.trajectory
        assert trajectory is not None
        return trajectory.site_positions_km(sites, instants.clip(trajectory.start, trajectory.end))

    def sunlight(self, site: int | None, shadow: Shadow = "cylinder") -> SiteSunlight:
        return ALWAYS_SUNLIT if site is None else sunlight(self._plan, site, shadow)

    def sunlight_history(self, site: int, shadow: Shadow, since: Instant) -> SunlightHistory:
        return sunlight_history(self._plan, site, shadow)

    def passes(
        self,
        region: RegionSpec,
        start: Instant,
        end: Instant,
        *,
        sites: Iterable[int] | None = None,
        policy: LinkPolicy | None = None,
    ) -> CoverageTimes:
        return coverage_of(self._plan, region, policy)

    def _leaves_at(self, site: int, region: RegionSpec, at: Instant, end: Instant) -> Instant:
        if is_sunlit(region):
            light = self.sunlight(site)
            return (light.next_change(at) or end) if light.share(at) else at
        times = coverage_of(self._plan, region)
        until = times.until(site, min(at, times.end - 1))
        return end if until == times.end else until or at

    def enters_at(self, site: int, region: RegionSpec, at: Instant) -> Instant | None:
        if is_sunlit(region):
            return super().enters_at(site, region, at)
        return coverage_of(self._plan, region).after(site, at)


@cache
def _empty_plan() -> ContactPlan:
    return plan_from_contacts((), (), 0)


class LatticeGeometry(Geometry):
    """The geometry of a lattice, which computes only the sites and the times that are asked for."""

    is_lattice = True
    has_orbits = True

    def __init__(self, lattice: Lattice) -> None:
        self.lattice = lattice
        self.names = lattice.sky.names
        self.kinds = lattice.sky.kinds
        self._satellite_count = lattice.n_satellites

    def site_of(self, name: str) -> int | None:
        return _site_named(self.lattice, name)

    def index_of(self, name: str) -> int:
        return self.lattice.index_of(name)

    def suggested_names(self) -> Iterable[str]:
        return self.lattice.sky.suggested_names()

    def locators(self, sites: Iterable[int | None]) -> list[int]:
        return [site for site in sites if site is not None and site < len(self.names)]

    def explain_unknown(self, message: str, far_advice: str) -> str:
        return f"{message}; {far_advice}"

    def is_satellite(self, site: int | None) -> bool:
        return site is not None and site < self._satellite_count

    def plane_of(self, site: int | None) -> int | None:
        if site is None or self.lattice.is_station(site):
            return None
        return site - self.lattice.address_of(site).slot

    def contacts_of(self, site: int, start: Instant, end: Instant) -> Sequence[Contact]:
        return _contacts_of(self.lattice, site, start, end)

    def rate_bps(self, sender: int, receiver: int, at: Instant) -> float:
        return self.lattice.rate_bps(sender, receiver)

    def peers_of(self, site: int, at: Instant) -> Sequence[int]:
        return self.lattice.peers_of(site, at)

    def positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray:
        return self.lattice.positions(sites, instants)

    def sunlight(self, site: int | None, shadow: Shadow = "cylinder") -> SiteSunlight:
        return ALWAYS_SUNLIT if site is None else LatticeSunlight(self.lattice, site, shadow)

    def sunlight_history(self, site: int, shadow: Shadow, since: Instant) -> SunlightHistory:
        period_ns = 24 * HOUR
        if self.is_satellite(site):
            here, there = self.positions_km(np.full(2, site), np.array([since, since + SECOND]))
            period_s = math.tau * np.linalg.norm(here) / np.linalg.norm(there - here)
            period_ns = round(period_s * 1_000) * MILLISECOND
        light = self.sunlight(site, shadow)
        return SunlightHistory(light, light, since, period_ns)

    def passes(
        self,
        region: RegionSpec,
        start: Instant,
        end: Instant,
        *,
        sites: Iterable[int] | None = None,
        policy: LinkPolicy | None = None,
    ) -> CoverageTimes:
        # One more step at each end lets the search see a short pass there.
        knots = range(start - start % STEP_NS - STEP_NS, end + 2 * STEP_NS, STEP_NS)
        chosen = None if sites is None else tuple(sorted(set(sites)))
        return _passes(self.lattice, region, knots, chosen, policy)

    def _leaves_at(self, site: int, region: RegionSpec, at: Instant, end: Instant) -> Instant:
        """Sample the stay, which is 30 times as fast as searching for the site's passes."""
        later = at + HOUR
        while True:
            step_ns, count = NEAR_GRID if at < later else FAR_GRID
            first = at - at % (step_ns * count)
            inside = _samples(self.lattice, region, site, first, step_ns, count)
            outside = inside.find(0, (at - first) // step_ns)
            if outside >= 0:
                return first + (outside - 1) * step_ns - STOP_MARGIN_NS
            at = first + count * step_ns
            if at >= end + STOP_MARGIN_NS:
                return end


@dataclass(frozen=True, slots=True)
class LatticeSunlight:
    """The sunlight at a site of a lattice at any time, which is computed a few orbits at a time."""

    lattice: Lattice
    site: int
    shadow: Shadow

    def share(self, at: Instant) -> float:
        return self.profile_at(at).share(at)

    def next_change(self, at: Instant) -> Instant | None:
        return self.profile_at(at).next_change(at)

    def profile_at(self, at: Instant) -> SunlightProfile:
        """Return a profile that holds from `at` for at least one orbit."""
        period_ns, count = SUNLIGHT_GRID
        place = self.site % count
        return _eclipses(self.lattice, self.site - place, at - at % period_ns, self.shadow)[place]


@lru_cache(64)
def _contacts_of(lattice: Lattice, site: int, start: Instant, end: Instant) -> Sequence[Contact]:
    """Cache a site's contacts, because those of a station take a tenth of a second."""
    return lattice.contacts_of(site, start, end)


@lru_cache(BLOCKS_MAX)
def _eclipses(
    lattice: Lattice, first: int, start: Instant, shadow: Shadow
) -> list[SunlightProfile]:
    """Return the sunlight profiles of the block of `SUNLIGHT_GRID` with a first site and start."""
    period_ns, count = SUNLIGHT_GRID
    sites = np.arange(first, min(first + count, lattice.n_sites))
    end = start + period_ns
    profiles = sunlight_profiles(lattice.positions, sites, start, end, shadow)
    return [
        each.without_open_eclipse(end) if site < lattice.n_satellites else each
        for site, each in enumerate(profiles, first)
    ]


@lru_cache(BLOCKS_MAX)
def _samples(
    lattice: Lattice, region: RegionSpec, site: int, first: Instant, step_ns: Duration, count: int
) -> bytes:
    """Return 1 for each of `count + 1` instants at which a site is in a region, and 0 otherwise."""
    instants = first + step_ns * np.arange(count + 1, dtype=np.int64)
    positions = lattice.positions(np.full(instants.size, site), instants)
    return (region_margin(region, positions, instants, limit_km=1.0) >= 0).tobytes()


@lru_cache(64)
def _passes(
    lattice: Lattice,
    region: RegionSpec,
    knots: range,
    chosen: tuple[int, ...] | None,
    policy: LinkPolicy | None,
) -> CoverageTimes:
    """Return the passes of the chosen sites, or else of surveyed ones, between some knots."""
    sites = _survey(lattice, region, knots, policy) if chosen is None else np.array(chosen, int)
    if policy is not None:
        shells = np.searchsorted(lattice.first_sites, sites, side="right") - 1
        sites = sites[np.isin(shells, lattice.access_shells)]
    times = coverage_along(_Motion(lattice, sites, np.array(knots, np.int64)), region, policy)
    by_site = {int(sites[column]): spans for column, spans in times.by_site.items()}
    return CoverageTimes(times.start, times.end, by_site)


def _survey(
    lattice: Lattice, region: RegionSpec, knots: range, policy: LinkPolicy | None
) -> IntArray:
    """Return an even sample of the satellites that may pass over a region between some knots.

    The sample consists of the multiples of a power of two, so that it changes little over time.
    """
    if policy is None and region.area:
        sites = np.arange(lattice.n_satellites)
    else:
        shells = lattice.access_shells if policy else range(len(lattice.shells))
        rings = Rings.of(lattice.tables, shells)
        reach = rings.drift((knots[-1] - knots[0]) / 2 / SECOND)
        if policy is None:
            reach += region.radius_km / EARTH_MEAN_RADIUS_KM
        else:
            reach += rings.reach(region_radius_km(region), math.radians(policy.min_elevation_deg))
        middle = (knots[0] + knots[-1]) // 2
        centre = region_centre(region, np.array([middle]))[0]
        sites = rings.sites(*rings.within(centre, reach, (middle - WALKER_EPOCH) / SECOND))
    stride = 1
    while sites.size > SURVEYED_MAX:
        stride *= 2
        sites = sites[sites % stride == 0]
    return sites


@dataclass(frozen=True, slots=True)
class _Motion:
    """Some sites of a lattice in the form that the search for passes needs, numbered from 0."""

    lattice: Lattice
    sites: IntArray
    instants: IntArray

    def knots(self) -> IntArray:
        return self.instants

    @property
    def positions(self) -> FloatArray:
        sites, instants = np.meshgrid(self.sites, self.instants)
        return self.lattice.positions(sites, instants.ravel()).reshape(*sites.shape, 3)

    def site_positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray:
        return self.lattice.positions(self.sites[sites], instants)


@lru_cache(SITE_NAMES_MAX)
def _site_named(lattice: Lattice, name: str) -> int | None:
    with suppress(NotFound):
        if name and lattice.name_of(site := lattice.index_of(name)) == name:
            return site
    return None
