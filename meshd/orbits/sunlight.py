"""Eclipse prediction: when each site of a constellation is in sunlight, and how fully.

A site's `SunlightProfile` follows from its orbit, so all nodes get the same result without
exchanging messages. The Earth's shadow is modelled as a cylinder or a cone (`shadow_margins`).
"""

import math
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Literal, Protocol, TypeAlias

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sun import sun_direction, sunlight_margin_km
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration, Instant

Shadow: TypeAlias = Literal["cylinder", "cone"]
"""The geometric model of the Earth's shadow.

A `cylinder` has a sharp edge. A `cone` has a penumbra, which takes 8.5 s to cross at an altitude of
550 km. The penumbra counts as half sunlight, which is its average because the Sun's disc is covered
at an even rate.
"""

AHEAD_NS = 130 * MINUTE
"""Least time for which sunlight is predicted beyond the end of the plan: one orbit at 2,000 km.

Orbits are extrapolated as circles, so that a node always knows when its eclipse will end. The next
plan replaces the extrapolation with more accurate times.
"""

AHEAD_MAX_NS = 25 * HOUR
"""Longest such time. A plan with higher satellites gets their period, up to a geostationary one."""

STEP_NS = MINUTE
"""Sampling interval of the eclipse search.

A shorter eclipse, as occurs at the start or end of an eclipse season, may be missed.
"""

HALVINGS = 16
"""Number of bisection steps that locate the start or end of an eclipse to within a millisecond."""

SAMPLES_AT_ONCE = 200_000
"""Maximum number of positions in one batch, which bounds the memory that a long plan needs."""

SITES_AT_ONCE = 256
"""Number of sites whose sunlight is computed in one vectorized batch, which takes about 10 ms."""

EARTH_RATE_RAD_S = 7.292115e-5
"""The Earth's rate of rotation, in radians per second."""

LAST: Instant = 1 << 62
"""Sentinel time that is later than any time in a contact plan."""

SUN_RADIUS_KM = 695_700.0
"""The nominal radius of the Sun, from IAU 2015 resolution B3."""

ASTRONOMICAL_UNIT_KM = 149_597_870.7
"""The astronomical unit (IAU 2012), used as a constant distance to the Sun.

The Sun's apparent size really varies by 1.7 percent over a year, which changes the time to cross
the penumbra by 0.15 s.
"""

SUN_HALF_ANGLE = math.asin(SUN_RADIUS_KM / ASTRONOMICAL_UNIT_KM)
"""The Sun's angular radius as seen from the Earth, in radians."""


class Sunlight(Protocol):
    """The interface to the visible fraction of the Sun at one site as a function of time."""

    def share(self, at: Instant) -> float:
        """Return the visible fraction of the Sun at time `at`: 1 in full sunlight, 0 in
        the dark.
        """
        ...

    def next_change(self, at: Instant) -> Instant | None:
        """Return the first time after `at` when the sunlight changes, or None if none is known."""
        ...


@dataclass(frozen=True, slots=True)
class SunlightProfile:
    """The visible fraction of the Sun at one site, as a step function of time.

    `changes` lists the times of the steps. `shares` is one entry longer: it holds the fraction
    before the first change, followed by the fraction after each change.
    """

    changes: tuple[Instant, ...]
    shares: tuple[float, ...]

    def share(self, at: Instant) -> float:
        return self.shares[bisect_right(self.changes, at)]

    def next_change(self, at: Instant) -> Instant | None:
        place = bisect_right(self.changes, at)
        return self.changes[place] if place < len(self.changes) else None

    def profile_at(self, at: Instant) -> SunlightProfile:
        """Return this profile, which holds all that is known at any time."""
        return self

    def without_open_eclipse(self, after: Instant) -> SunlightProfile:
        """Leave out a last eclipse that begins after an instant, if the prediction ends within it.

        A power forecast would take such an eclipse for an endless one.
        """
        lit = max((place for place, share in enumerate(self.shares) if share == 1), default=None)
        if lit is None or lit == len(self.changes) or self.changes[lit] <= after:
            return self
        return SunlightProfile(self.changes[:lit], self.shares[: lit + 1])


ALWAYS_SUNLIT = SunlightProfile((), (1.0,))
"""The sunlight profile of a site that is never in shadow."""


@dataclass(frozen=True, slots=True)
class SimulatedSun:
    """A lamp that replaces the Sun: it is off for the first `night_ns` of every `period_ns`.

    Periods are counted in mission time.
    """

    period_ns: Duration
    night_ns: Duration

    def share(self, at: Instant) -> float:
        return float(at % self.period_ns >= self.night_ns)

    def next_change(self, at: Instant) -> Instant | None:
        begin = at - at % self.period_ns
        return begin + (self.night_ns if at - begin < self.night_ns else self.period_ns)


@dataclass(frozen=True, slots=True)
class SunlightHistory:
    """The sunlight at a site at any time, even before a contact plan begins.

    From `end` on it is `light`. Before, it repeats the `period_ns` of `orbit` that end at `end`.
    """

    light: Sunlight
    orbit: Sunlight
    end: Instant
    period_ns: Duration

    @classmethod
    def without_orbit(cls, light: Sunlight, since: Instant) -> SunlightHistory:
        """Return the history of a lamp. Any other light counts as full sunlight before `since`."""
        if isinstance(light, SimulatedSun):
            return cls(light, light, LAST, light.period_ns)
        return cls(light, ALWAYS_SUNLIT, LAST if light == ALWAYS_SUNLIT else since, AHEAD_NS)

    def share(self, at: Instant) -> float:
        return self.light.share(at) if at >= self.end else self.orbit.share(self._repeated(at))

    def next_change(self, at: Instant) -> Instant | None:
        if at >= self.end:
            return self.light.next_change(at)
        later = self._repeated(at)
        return at - later + min(self.end, self.orbit.next_change(later) or self.end)

    def _repeated(self, at: Instant) -> Instant:
        """Return the time in the last period that has the same phase as `at`."""
        return self.end - self.period_ns + (at - self.end) % self.period_ns


@dataclass(frozen=True, slots=True)
class SunlightProfiles:
    """The sunlight profiles of several sites as arrays, with one column per site."""

    edges: IntArray
    """The times at which each site's sunlight changes, framed by `-LAST` and padded with `LAST`.

    The shape is (k + 2, sites), where k is the largest number of changes at any site.
    """
    shares: FloatArray
    """The visible fraction of the Sun between consecutive `edges`, with shape (k + 1, sites)."""

    @classmethod
    def of(cls, profiles: Sequence[SunlightProfile]) -> SunlightProfiles:
        """Pack the given profiles into arrays."""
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
        """Return the profiles of the sites in `columns`, in that order."""
        return SunlightProfiles(self.edges[:, columns], self.shares[:, columns])

    def shares_at(self, at: IntArray) -> FloatArray:
        """Return the visible fraction of the Sun at each site `i` at the time `at[i]`."""
        row = (self.edges[1:] <= np.minimum(at, LAST - 1)).sum(axis=0)
        shares: FloatArray = self.shares[row, np.arange(len(at))]
        return shares

    def dark_ns(self, begin: IntArray, end: IntArray) -> FloatArray:
        """Return the time that each site `i` spends in shadow from `begin[i]` to `end[i]`.

        Time in the penumbra counts half.
        """
        edges = np.minimum(np.maximum(self.edges, begin), end)
        dark: FloatArray = ((1 - self.shares) * (edges[1:] - edges[:-1])).sum(axis=0)
        return dark


def sunlight(plan: ContactPlan, site: int, shadow: Shadow = "cylinder") -> SunlightProfile:
    """Return a site's sunlight profile from the start of the plan to an orbit after its end.

    Profiles are cached in the plan. If the plan has no trajectory, every site is always sunlit.
    """
    if plan.trajectory is None:
        return ALWAYS_SUNLIT
    by_site: dict[int, SunlightProfile] = plan.cache.setdefault(f"sunlight by {shadow}", {})
    if site not in by_site:
        orbits = _Orbits(plan, backwards=False)
        end = plan.end + orbits.ahead_ns - AHEAD_NS
        steps = (end - plan.start + AHEAD_NS) // STEP_NS
        count = max(1, min(SITES_AT_ONCE, SAMPLES_AT_ONCE // steps))
        first = site - site % count
        sites = np.arange(first, min(first + count, plan.n_sites))
        start = max(plan.start, plan.trajectory.start)
        profiles = sunlight_profiles(orbits.positions_km, sites, start, end, shadow)
        for each, profile in zip(sites.tolist(), profiles, strict=True):
            is_ground = plan.kinds[each] == "ground"  # A night may outlast the prediction.
            by_site[each] = profile if is_ground else profile.without_open_eclipse(plan.end)
    return by_site[site]


def sunlight_history(plan: ContactPlan, site: int, shadow: Shadow) -> SunlightHistory:
    """Return a site's sunlight, with its orbit extrapolated backwards from the start of the plan.

    The plan must have a trajectory. Histories are cached in the plan.
    """
    assert plan.trajectory is not None
    by_site: dict[int, SunlightHistory] = plan.cache.setdefault(f"history by {shadow}", {})
    if site not in by_site:
        orbits = _Orbits(plan, backwards=True)
        end = max(plan.start, plan.trajectory.start)
        period_ns = round(math.tau / orbits.rates[site] * 1_000) * MILLISECOND
        span = end - period_ns, end - AHEAD_NS
        (orbit,) = sunlight_profiles(orbits.positions_km, np.array([site]), *span, shadow)
        by_site[site] = SunlightHistory(sunlight(plan, site, shadow), orbit, end, period_ns)
    return by_site[site]


def sunlight_profiles(
    positions_km: Callable[[IntArray, IntArray], FloatArray],
    sites: IntArray,
    start: Instant,
    end: Instant,
    shadow: Shadow,
) -> list[SunlightProfile]:
    """Compute the sunlight profiles of `sites` from `start` until `AHEAD_NS` after `end`.

    The shadow margins are sampled every `STEP_NS`, and each change of sign is located by bisection.
    """
    steps = np.arange(start, end + AHEAD_NS + STEP_NS, STEP_NS, dtype=np.int64)
    site, at = np.meshgrid(sites, steps, indexing="ij")
    positions = positions_km(site.ravel(), at.ravel()).reshape(*site.shape, 3)
    lit = shadow_margins(shadow, positions, sun_direction(steps)) > 0  # (edges, sites, steps)
    edge, row, step = np.nonzero(lit[:, :, 1:] != lit[:, :, :-1])
    before = lit[edge, row, step]
    low = steps[step]
    high = low + STEP_NS
    for _ in range(HALVINGS):
        middle = (low + high) // 2
        margins = shadow_margins(shadow, positions_km(sites[row], middle), sun_direction(middle))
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
    """The positions of sites, extrapolated beyond the end of a plan, or `backwards` from its start.

    Satellites continue on circular orbits, and ground stations rotate with the Earth.
    """

    def __init__(self, plan: ContactPlan, *, backwards: bool) -> None:
        assert plan.trajectory is not None
        self._trajectory = trajectory = plan.trajectory
        self._backwards = backwards
        ground = np.array([kind == "ground" for kind in plan.kinds])
        last, velocities = trajectory.states_at_knot(
            0 if backwards else len(trajectory.knots()) - 1
        )
        momentum = np.cross(last, velocities)
        size = np.linalg.norm(momentum, axis=-1, keepdims=True)
        self._last = last
        self._axis = np.where(ground[:, None], (0.0, 0.0, 1.0), momentum / size)
        rates = size[:, 0] / np.sum(last**2, axis=-1)
        self.rates = np.where(ground, EARTH_RATE_RAD_S, rates)
        """The angular velocity of each site, in radians per second."""
        period_ns = math.tau / rates[~ground].min(initial=math.inf) * SECOND
        self.ahead_ns = round(min(max(AHEAD_NS, period_ns), AHEAD_MAX_NS))
        """Time within which the present or next eclipse of every satellite ends."""

    def positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray:
        """Return the position of each `sites[i]` at `instants[i]`, as an array of shape (n, 3)."""
        trajectory = self._trajectory
        end = trajectory.start if self._backwards else trajectory.end
        positions = trajectory.site_positions_km(
            sites, instants.clip(trajectory.start, trajectory.end)
        )
        beyond = np.flatnonzero(instants < end if self._backwards else instants > end)
        if not beyond.size:
            return positions
        site = sites[beyond]
        angle = self.rates[site] * (instants[beyond] - end) / SECOND
        cosine = np.cos(angle)[:, None]
        sine = np.sin(angle)[:, None]
        axis = self._axis[site]
        last = self._last[site]
        along = np.sum(axis * last, axis=-1, keepdims=True) * axis
        positions[beyond] = last * cosine + np.cross(axis, last) * sine + along * (1 - cosine)
        return positions


def shadow_margins(shadow: Shadow, positions_km: FloatArray, sun: FloatArray) -> FloatArray:
    """Return the signed distance of positions from each boundary of the Earth's shadow.

    A cylinder has one boundary, with distances in km. A cone has two, the penumbra and the umbra,
    with distances in radians. The visible fraction of the Sun is the fraction of the boundaries
    that a position is outside of.

    Args:
        shadow: The shadow model.
        positions_km: Earth-centred positions, with shape (..., 3).
        sun: Unit vectors towards the Sun, with shape (..., 3).

    Returns:
        An array of shape (boundaries, ...), negative inside the shadow.
    """
    if shadow == "cylinder":
        return np.asarray(sunlight_margin_km(positions_km, sun)[None])
    along = np.sum(positions_km * sun, axis=-1)
    height = np.sqrt(np.sum(positions_km**2, axis=-1))
    earth = np.arcsin(np.minimum(EARTH_RADIUS_KM / height, 1.0))
    apart = np.arccos(np.clip(-along / height, -1.0, 1.0))
    return np.stack([apart - earth - SUN_HALF_ANGLE, apart - earth + SUN_HALF_ANGLE])
