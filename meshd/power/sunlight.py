"""When each site of a plan is in the Sun, and how much of the Sun it sees.

`sunlight` computes the `SunlightProfile` of a site from the plan's own trajectory, so all nodes
have the same without a message. The Earth's shadow is a cylinder or a cone (`shadow_margins`).
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Protocol

import numpy as np

from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.power.spacecraft import Shadow
from meshd.sky.propagate import EARTH_RADIUS_KM
from meshd.sky.sun import sun_direction
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant

AHEAD_NS = 130 * MINUTE
"""Beyond the plan an orbit is continued as a circle, for one period at 2,000 km: so a node knows
when the Sun will be back. The next plan is more exact.
"""

STEP_NS = MINUTE
"""An eclipse shorter than this, at the edge of its season, may be missed."""

HALVINGS = 16
"""A step halved so often is less than a millisecond."""

SITES_AT_ONCE = 256
"""Sites that are computed together: 10 ms."""

EARTH_RATE_RAD_S = 7.292115e-5

LAST: Instant = 1 << 62
"""Later than any instant of a plan."""

SUN_RADIUS_KM = 695_700.0
"""IAU 2015 resolution B3, nominal."""

ASTRONOMICAL_UNIT_KM = 149_597_870.7
"""By definition (IAU 2012). The Sun's disc changes by 1.7 percent over a year: 0.15 s an edge."""

SUN_HALF_ANGLE = math.asin(SUN_RADIUS_KM / ASTRONOMICAL_UNIT_KM)


class Sunlight(Protocol):
    """The visible share of the Sun at one place over time."""

    def share(self, at: Instant) -> float:
        """1 in full sunlight, 0 in the dark."""
        ...

    def next_change(self, at: Instant) -> Instant | None:
        """The first instant after `at` with another share; None if unknown."""
        ...


@dataclass(frozen=True, slots=True)
class SunlightProfile:
    """The instants when the visible share of the Sun changes.

    `shares` has one entry more: before the first change, and from each on.
    """

    changes: tuple[Instant, ...]
    shares: tuple[float, ...]

    def share(self, at: Instant) -> float:
        return self.shares[bisect_right(self.changes, at)]

    def next_change(self, at: Instant) -> Instant | None:
        place = bisect_right(self.changes, at)
        return self.changes[place] if place < len(self.changes) else None


ALWAYS_SUNLIT = SunlightProfile((), (1.0,))
NEVER_SUNLIT = SunlightProfile((), (0.0,))


@dataclass(frozen=True, slots=True)
class SimulatedSun:
    """The lamp of a laboratory: off for the first part of each period of mission time."""

    period_ns: Duration
    night_ns: Duration

    def share(self, at: Instant) -> float:
        return float(at % self.period_ns >= self.night_ns)

    def next_change(self, at: Instant) -> Instant | None:
        begin = at - at % self.period_ns
        return begin + (self.night_ns if at - begin < self.night_ns else self.period_ns)


@dataclass(frozen=True, slots=True)
class SunlightProfiles:
    """The profiles of several sites as arrays, a column each."""

    edges: IntArray
    """(k + 2, sites): the changes, between -LAST and LAST."""
    shares: FloatArray
    """(k + 1, sites): the visible share from each edge to the next."""

    @classmethod
    def of(cls, profiles: Sequence[SunlightProfile]) -> SunlightProfiles:
        counts = np.array([len(profile.changes) for profile in profiles], np.int64)[:, None]
        row = np.arange(counts.max(initial=0) + 1)
        edges = np.full((len(profiles), len(row) + 1), LAST, np.int64)
        edges[:, 0] = -LAST
        all_changes = chain.from_iterable([profile.changes for profile in profiles])
        edges[:, 1:][row < counts] = np.fromiter(all_changes, np.int64)
        shares = np.zeros((len(profiles), len(row)))
        all_shares = chain.from_iterable([profile.shares for profile in profiles])
        shares[row <= counts] = np.fromiter(all_shares, np.float64)
        return cls(np.ascontiguousarray(edges.T), np.ascontiguousarray(shares.T))

    def take(self, columns: list[int]) -> SunlightProfiles:
        """Some of the sites, in this order."""
        return SunlightProfiles(self.edges[:, columns], self.shares[:, columns])

    def shares_at(self, at: IntArray) -> FloatArray:
        """The visible share at each site at an instant of its own."""
        row = (self.edges[1:] <= np.minimum(at, LAST - 1)).sum(axis=0)
        shares: FloatArray = self.shares[row, np.arange(len(at))]
        return shares

    def dark_ns(self, begin: IntArray, end: IntArray) -> FloatArray:
        """The time in the dark at each site over [begin, end) of its own; half the Sun is half."""
        edges = np.minimum(np.maximum(self.edges, begin), end)
        dark: FloatArray = ((1 - self.shares) * (edges[1:] - edges[:-1])).sum(axis=0)
        return dark


def sunlight(plan: ContactPlan, site: int, shadow: Shadow = "cylinder") -> SunlightProfile:
    """When a site is in the Sun, from the plan's start until `AHEAD_NS` after its end.

    Always, in a plan without positions.
    """
    if plan.trajectory is None:
        return ALWAYS_SUNLIT
    by_site: dict[int, SunlightProfile] = plan.cache.setdefault(f"sunlight by {shadow}", {})
    if site not in by_site:
        first = site - site % SITES_AT_ONCE
        sites = np.arange(first, min(first + SITES_AT_ONCE, plan.n_sites))
        by_site.update(zip(sites.tolist(), _profiles(plan, sites, shadow), strict=True))
    return by_site[site]


def light_again(light: Sunlight, at: Instant) -> Instant | None:
    """The first instant from `at` on when it is light; None if that is not known."""
    instant: Instant | None = at
    while instant is not None and light.share(instant) == 0.0:
        instant = light.next_change(instant)
    return instant


def _profiles(plan: ContactPlan, sites: IntArray, shadow: Shadow) -> list[SunlightProfile]:
    """The sign of each margin at every step; where it changes, the instant by halving."""
    assert plan.trajectory is not None
    orbits = _Orbits(plan.trajectory, np.array([kind == "ground" for kind in plan.kinds]))
    start = max(plan.start, plan.trajectory.start)
    steps = np.arange(start, plan.end + AHEAD_NS + STEP_NS, STEP_NS, dtype=np.int64)
    site, at = np.meshgrid(sites, steps, indexing="ij")
    positions = orbits.positions_km(site.ravel(), at.ravel()).reshape(*site.shape, 3)
    lit = shadow_margins(shadow, positions, sun_direction(steps)) > 0  # (edges, sites, steps)
    edge, row, step = np.nonzero(lit[:, :, 1:] != lit[:, :, :-1])
    before = lit[edge, row, step]
    low = steps[step]
    high = low + STEP_NS
    for _ in range(HALVINGS):
        middle = (low + high) // 2
        margins = shadow_margins(
            shadow, orbits.positions_km(sites[row], middle), sun_direction(middle)
        )
        same = (margins[edge, np.arange(edge.size)] > 0) == before
        low = np.where(same, middle, low)
        high = np.where(same, high, middle)
    high -= high % MILLISECOND
    profiles = []
    for number in range(sites.size):
        own = np.flatnonzero(row == number)
        own = own[np.argsort(high[own], kind="stable")]
        change = np.where(before[own], -1, 1)
        outside = int(lit[:, number, 0].sum()) + np.concatenate([[0], np.cumsum(change)])
        shares = tuple((outside / len(lit)).tolist())
        profiles.append(SunlightProfile(tuple(high[own].tolist()), shares))
    return profiles


class _Orbits:
    """Positions of sites, beyond the trajectory too: on a circle, or turning with the Earth."""

    def __init__(self, trajectory: Trajectory, ground: np.ndarray) -> None:
        self._trajectory = trajectory
        last, velocities = trajectory.states_at_knot(len(trajectory.knots()) - 1)
        momentum = np.cross(last, velocities)
        size = np.linalg.norm(momentum, axis=-1, keepdims=True)
        self._last = last
        self._axis = np.where(ground[:, None], (0.0, 0.0, 1.0), momentum / size)
        rates = size[:, 0] / np.sum(last**2, axis=-1)
        self._rate = np.where(ground, EARTH_RATE_RAD_S, rates)

    def positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray:
        """Positions of `sites[m]` at `instants[m]`, (m, 3)."""
        end = self._trajectory.end
        positions = self._trajectory.site_positions_km(sites, np.minimum(instants, end))
        beyond = np.flatnonzero(instants > end)
        if not beyond.size:
            return positions
        site = sites[beyond]
        angle = self._rate[site] * (instants[beyond] - end) / SECOND
        cosine = np.cos(angle)[:, None]
        sine = np.sin(angle)[:, None]
        axis = self._axis[site]
        last = self._last[site]
        along = np.sum(axis * last, axis=-1, keepdims=True) * axis
        positions[beyond] = last * cosine + np.cross(axis, last) * sine + along * (1 - cosine)
        return positions


def shadow_margins(shadow: Shadow, positions_km: FloatArray, sun: FloatArray) -> FloatArray:
    """How far positions (..., 3) are outside each edge of the shadow, (edges, ...): below 0 inside.

    `sun` are unit vectors towards the Sun, (..., 3). The visible share of the Sun is the share of
    edges that a position is outside of.
    """
    along = np.sum(positions_km * sun, axis=-1)
    height = np.sqrt(np.sum(positions_km**2, axis=-1))
    if shadow == "cylinder":
        across = np.sqrt(np.maximum(height**2 - along**2, 0.0))
        behind = np.where(along < 0, across, height + along) - EARTH_RADIUS_KM
        return np.asarray(behind[None])
    earth = np.arcsin(np.minimum(EARTH_RADIUS_KM / height, 1.0))
    apart = np.arccos(np.clip(-along / height, -1.0, 1.0))
    return np.stack([apart - earth - SUN_HALF_ANGLE, apart - earth + SUN_HALF_ANGLE])
