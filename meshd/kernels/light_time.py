"""Light time between moving sites: cubics through knots, in whole nanoseconds.

The arithmetic is that of `Trajectory` step by step, so that kernels and Python agree to the
nanosecond.
"""

from __future__ import annotations

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.kernels import inner, kernel, part
from meshd.kernels.visibility import Vector, along
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S

FloatArray: TypeAlias = NDArray[np.float64]


class TrajectoryKnots(NamedTuple):
    """States of all sites at `first + k * step_ns`: (knots, sites, 3), km and km/s.

    `table` (sites, 12) has the cubics of the step from the knot at `begin`: four coefficients of x,
    of y and of z. It may be empty.
    """

    first: int
    step_ns: int
    positions: FloatArray
    velocities: FloatArray
    begin: int
    table: FloatArray


@kernel
def cubics_from(knots: TrajectoryKnots, begin: int) -> FloatArray:
    """The table of the step from the knot at `begin`, which is not the last."""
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
    """The position of a site at an instant (km), and that instant as a part of the table's step.

    Without a table for the instant the part is -1, and the position is not computed.
    """

    at: int
    u: float
    place: Vector


@part
def spot_at(knots: TrajectoryKnots, site: int, at: int) -> SitePosition:
    """The position of a site at an instant; those of its peers follow at the same part."""
    rest = at - knots.begin
    if knots.table.size and 0 <= rest < knots.step_ns:
        u = rest / knots.step_ns
        return SitePosition(at, u, place_within(knots, site, u))
    return SitePosition(at, -1.0, (0.0, 0.0, 0.0))


@part
def place_within(knots: TrajectoryKnots, site: int, u: float) -> Vector:
    """Position of a site (km) a part `u` of the table's step after its beginning."""
    c = knots.table[site]
    return (
        c[0] + u * (c[1] + u * (c[2] + u * c[3])),
        c[4] + u * (c[5] + u * (c[6] + u * c[7])),
        c[8] + u * (c[9] + u * (c[10] + u * c[11])),
    )


@part
def place_at(knots: TrajectoryKnots, site: int, at: int) -> Vector:
    """Position of a site (km) at an instant between the first and the last knot."""
    rest = at - knots.begin
    if knots.table.size and 0 <= rest < knots.step_ns:
        return place_within(knots, site, rest / knots.step_ns)
    return _between_knots(knots, site, at)


@part
def _between_knots(knots: TrajectoryKnots, site: int, at: int) -> Vector:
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
    """Distance of two positions."""
    dx = there[0] - here[0]
    dy = there[1] - here[1]
    dz = there[2] - here[2]
    return math.sqrt(dx * dx + dy * dy + dz * dz)


@part
def light_ns(here: Vector, there: Vector) -> int:
    """Nanoseconds light needs between two positions, to the nearest; even where it is halfway."""
    return int(np.rint(range_km(here, there) / SPEED_OF_LIGHT_KM_S * SECOND))


@inner
def light_between(knots: TrajectoryKnots, ends: tuple[int, int], at: int) -> int:
    """Light time between two sites for a departure at an instant."""
    return light_ns(place_at(knots, ends[0], at), place_at(knots, ends[1], at))


@kernel
def places_at(knots: TrajectoryKnots, at: int) -> FloatArray:
    """Positions of all sites at an instant, (sites, 3) km."""
    places = np.empty((knots.positions.shape[1], 3))
    for site in range(places.shape[0]):
        places[site, 0], places[site, 1], places[site, 2] = place_at(knots, site, at)
    return places
