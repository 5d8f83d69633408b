"""One-way light times between moving sites in whole nanoseconds, by cubic Hermite interpolation.

The floating-point operations are exactly those of `Trajectory`, so that kernels and Python code
agree to the nanosecond.
"""

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.visibility import Vector, along
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S

FloatArray: TypeAlias = NDArray[np.float64]


class TrajectoryKnots(NamedTuple):
    """The sampled positions and velocities of all sites, in the form that kernels take.

    `positions` (km) and `velocities` (km/s) have shape (knots, sites, 3), with the k-th sample, or
    knot, at the instant `first + k * step_ns`.
    """

    first: int
    step_ns: int
    positions: FloatArray
    velocities: FloatArray
    begin: int
    """The sample time at which the step that is cached in `table` starts."""
    table: FloatArray
    """Cached cubic coefficients for the step that starts at `begin`, or an empty array.

    The shape is (sites, 12): four coefficients each for x, y and z.
    """


@kernel
def cubics_from(knots: TrajectoryKnots, begin: int) -> FloatArray:
    """Compute all sites' cubic Hermite coefficients, (sites, 12), for the step starting at `begin`.

    `begin` must be a sample time other than the last.
    """
    p = knots.positions
    v = knots.velocities
    h = knots.step_ns / SECOND
    k = (begin - knots.first) // knots.step_ns
    table = np.empty((p.shape[1], 12))
    for site in range(p.shape[1]):
        for axis in range(3):
            p0 = p[k, site, axis]
            p1 = p[k + 1, site, axis]
            m0 = v[k, site, axis] * h
            m1 = v[k + 1, site, axis] * h
            d = p1 - p0
            table[site, 4 * axis] = p0
            table[site, 4 * axis + 1] = m0
            table[site, 4 * axis + 2] = 3 * d - 2 * m0 - m1
            table[site, 4 * axis + 3] = m0 + m1 - 2 * d
    return table


class SitePosition(NamedTuple):
    """A site's position at one instant, computed once and reused for all its links."""

    at: int
    u: float
    """The instant as a fraction of the step cached in `TrajectoryKnots.table`, or -1 outside it."""
    place: Vector
    """The position in km. It is not computed if `u` is -1."""


@part
def spot_at(knots: TrajectoryKnots, site: int, at: int) -> SitePosition:
    """Return a site's position at an instant, if the cached coefficient table covers that instant.

    The result includes the fraction `u` of the step, at which the site's peers can be evaluated
    too.
    """
    rest = at - knots.begin
    if knots.table.size and 0 <= rest < knots.step_ns:
        u = rest / knots.step_ns
        return SitePosition(at, u, place_within(knots, site, u))
    return SitePosition(at, -1.0, (0.0, 0.0, 0.0))


@part
def place_within(knots: TrajectoryKnots, site: int, u: float) -> Vector:
    """Return a site's position in km at the fraction `u` of the step cached in `knots.table`."""
    c = knots.table[site]
    return (
        c[0] + u * (c[1] + u * (c[2] + u * c[3])),
        c[4] + u * (c[5] + u * (c[6] + u * c[7])),
        c[8] + u * (c[9] + u * (c[10] + u * c[11])),
    )


@part
def place_at(knots: TrajectoryKnots, site: int, at: int) -> Vector:
    """Return a site's position in km at any instant from the first to the last sample time."""
    rest = at - knots.begin
    if knots.table.size and 0 <= rest < knots.step_ns:
        return place_within(knots, site, rest / knots.step_ns)
    return _between_knots(knots, site, at)


@part
def _between_knots(knots: TrajectoryKnots, site: int, at: int) -> Vector:
    """Interpolate a site's position in km directly from the samples, without the cached table."""
    p = knots.positions
    v = knots.velocities
    k = (at - knots.first) // knots.step_ns
    if k == p.shape[0] - 1:
        return p[k, site, 0], p[k, site, 1], p[k, site, 2]
    u = (at - knots.first - k * knots.step_ns) / knots.step_ns
    h = knots.step_ns / SECOND
    return (
        along(p[k, site, 0], p[k + 1, site, 0], v[k, site, 0], v[k + 1, site, 0], u, h),
        along(p[k, site, 1], p[k + 1, site, 1], v[k, site, 1], v[k + 1, site, 1], u, h),
        along(p[k, site, 2], p[k + 1, site, 2], v[k, site, 2], v[k + 1, site, 2], u, h),
    )


@part
def range_km(here: Vector, there: Vector) -> float:
    """Return the Euclidean distance between two positions in km."""
    dx = there[0] - here[0]
    dy = there[1] - here[1]
    dz = there[2] - here[2]
    return math.sqrt(dx * dx + dy * dy + dz * dz)


@part
def light_ns(here: Vector, there: Vector) -> int:
    """Return the light time between two positions in km, in ns rounded half to even."""
    return int(np.rint(range_km(here, there) / SPEED_OF_LIGHT_KM_S * SECOND))


@inner
def light_between(knots: TrajectoryKnots, ends: tuple[int, int], at: int) -> int:
    """Return the light time in ns between the two sites `ends`, for a departure at `at`."""
    return light_ns(place_at(knots, ends[0], at), place_at(knots, ends[1], at))


@kernel
def places_at(knots: TrajectoryKnots, at: int) -> FloatArray:
    """Return the positions of all sites at an instant in km, of shape (sites, 3)."""
    places = np.empty((knots.positions.shape[1], 3))
    for site in range(places.shape[0]):
        places[site, 0], places[site, 1], places[site, 2] = place_at(knots, site, at)
    return places
