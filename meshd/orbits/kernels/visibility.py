"""Link margins: numbers that are non-negative exactly while geometry allows a link.

A laser's margin is the minimum of the slack in each of its limits: the beam's clearance above the
atmosphere (km), the range (km), the sine of the latitude, the cosine of the angle to the Sun, and
the slew rate (rad/s). A ground link's margin is the slack in the sine of its elevation, or in its
range. The units differ, so only the sign of a margin and its behaviour near 0 are meaningful. The
margin is -inf if a site's position is unknown.
"""

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part

FloatArray: TypeAlias = NDArray[np.float64]
Vector: TypeAlias = tuple[float, float, float]

EARTH_TURN_RAD_S = 7.292115e-5
"""The Earth's rotation rate according to WGS 84."""

IN_PLANE = 0
"""The link kind of a laser between two satellites in the same orbital plane."""

CROSS = 1
"""The link kind of a laser between satellites in different orbital planes."""

GROUND = 2
"""The link kind of a radio link between a satellite and a ground station."""


class Scene(NamedTuple):
    """The inputs of the visibility kernels: all sites and the Sun, sampled at regular instants.

    The k-th sample, or knot, is at the instant `first + k * step_ns`.
    """

    first: int
    step_ns: int
    positions: FloatArray
    """Inertial positions in km, of shape (knots, sites, 3), with satellites before stations."""
    velocities: FloatArray
    """Inertial velocities in km/s, of shape (knots, sites, 3)."""
    zeniths: FloatArray
    """Unit vectors that point straight up at each station, of shape (knots, stations, 3)."""
    sun: FloatArray
    """Unit vectors towards the Sun, of shape (knots, 1, 3). Unused without Sun exclusion."""
    pace_km: FloatArray
    """An upper bound on each site's movement per step relative to the ground, of shape (sites,)."""


class LinkConstraints(NamedTuple):
    """The geometric limits of a link policy, in the form that the visibility kernels take.

    A limit is disabled by a sine or cosine of 2, or by an infinite range or slew rate.
    """

    grazing_radius_km: float
    range_max_km: float
    sin_cross_latitude: float
    cos_sun: float
    slew_rad_s: float
    sin_elevation: float
    ground_range_max_km: float
    earth_radius_km: float


@kernel
def ground_steps_km(positions: FloatArray, step_s: float) -> FloatArray:
    """Return an upper bound on how far each site moves per step relative to the rotating Earth.

    The bound is the site's longest inertial step plus the distance that the Earth's rotation adds.
    `positions` has shape (knots, sites, 3), and the result has shape (sites,), both in km. A site
    with any unknown position gets infinity.
    """
    sites = positions.shape[1]
    moved2 = np.zeros(sites)
    out2 = np.zeros(sites)
    all2 = np.zeros(sites)
    for k in range(1, positions.shape[0]):
        for site in range(sites):
            p = positions[k - 1, site]
            q = positions[k, site]
            x = q[0] - p[0]
            y = q[1] - p[1]
            z = q[2] - p[2]
            step2 = x * x + y * y + z * z
            moved2[site] = max(moved2[site], step2)
            all2[site] = all2[site] + step2
            out2[site] = max(out2[site], q[0] * q[0] + q[1] * q[1])
    furthest = np.sqrt(moved2) + EARTH_TURN_RAD_S * step_s * np.sqrt(out2)
    furthest[~np.isfinite(all2)] = np.inf  # a sum propagates NaN
    return furthest


@inner
def dot(a: Vector, b: Vector) -> float:
    return a[0] * b[0] + a[1] * b[1] + a[2] * b[2]


@inner
def minus(a: Vector, b: Vector) -> Vector:
    return a[0] - b[0], a[1] - b[1], a[2] - b[2]


@part
def along(p0: float, p1: float, v0: float, v1: float, u: float, h: float) -> float:
    """Interpolate one coordinate at the fraction `u` of a step, by a cubic Hermite spline.

    `p0` and `p1` are its values at the two ends, `v0` and `v1` its rates, and `h` is the step in
    seconds. The arithmetic matches that of `Trajectory`.
    """
    m0 = v0 * h
    m1 = v1 * h
    d = p1 - p0
    return p0 + u * (m0 + u * ((3 * d - 2 * m0 - m1) + u * (m0 + m1 - 2 * d)))


@inner
def _speed(p0: float, p1: float, v0: float, v1: float, u: float, h: float) -> float:
    """Return the time derivative of the cubic Hermite spline that `along` evaluates."""
    m0 = v0 * h
    m1 = v1 * h
    d = p1 - p0
    return (m0 + u * (2 * (3 * d - 2 * m0 - m1) + 3 * u * (m0 + m1 - 2 * d))) / h


@inner
def place(scene: Scene, site: int, k: int, u: float) -> Vector:
    """Return a site's position in km at the fraction `u` of the step after sample `k`."""
    p = scene.positions
    v = scene.velocities
    if u == 0.0:
        return p[k, site, 0], p[k, site, 1], p[k, site, 2]
    h = scene.step_ns / 1_000_000_000
    return (
        along(p[k, site, 0], p[k + 1, site, 0], v[k, site, 0], v[k + 1, site, 0], u, h),
        along(p[k, site, 1], p[k + 1, site, 1], v[k, site, 1], v[k + 1, site, 1], u, h),
        along(p[k, site, 2], p[k + 1, site, 2], v[k, site, 2], v[k + 1, site, 2], u, h),
    )


@inner
def motion(scene: Scene, site: int, k: int, u: float) -> Vector:
    """Return a site's velocity in km/s at the fraction `u` of the step after sample `k`."""
    p = scene.positions
    v = scene.velocities
    if u == 0.0:
        return v[k, site, 0], v[k, site, 1], v[k, site, 2]
    h = scene.step_ns / 1_000_000_000
    return (
        _speed(p[k, site, 0], p[k + 1, site, 0], v[k, site, 0], v[k + 1, site, 0], u, h),
        _speed(p[k, site, 1], p[k + 1, site, 1], v[k, site, 1], v[k + 1, site, 1], u, h),
        _speed(p[k, site, 2], p[k + 1, site, 2], v[k, site, 2], v[k + 1, site, 2], u, h),
    )


@inner
def _between(table: FloatArray, row: int, k: int, u: float) -> Vector:
    """Interpolate a unit vector that rotates slowly about the Earth's axis, such as a zenith.

    The interpolation is linear, with x and y rescaled to keep the vector's distance from the axis.
    """
    x = table[k, row, 0]
    y = table[k, row, 1]
    z = table[k, row, 2]
    if u != 0.0:
        across = x * x + y * y
        x += u * (table[k + 1, row, 0] - x)
        y += u * (table[k + 1, row, 1] - y)
        z += u * (table[k + 1, row, 2] - z)
        stretch = math.sqrt(across / (x * x + y * y)) if across > 0.0 else 1.0
        x = x * stretch
        y = y * stretch
    return x, y, z


@inner
def _blinding(limits: LinkConstraints, at: Vector, beam: Vector, sun: Vector) -> float:
    """Return the Sun exclusion margin of a terminal at position `at` that points along `beam`.

    The margin is negative if the Sun is too close to the beam and the Earth does not hide it.
    `beam` and `sun` are unit vectors.
    """
    left = limits.cos_sun - dot(beam, sun)
    if left < 0.0:
        towards = dot(at, sun)
        radius_km = limits.earth_radius_km
        if towards < 0.0 and dot(at, at) - towards * towards < radius_km * radius_km:
            return 1.0  # the Earth hides the Sun
    return left


@inner
def _laser(
    scene: Scene,
    limits: LinkConstraints,
    ends: tuple[int, int],
    cross: bool,
    when: tuple[int, float],
) -> float:
    """Return the margin of a laser link: the smallest slack in any of its geometric limits."""
    k, u = when
    p = place(scene, ends[0], k, u)
    q = place(scene, ends[1], k, u)
    away = minus(q, p)
    range2 = dot(away, away)
    p2 = dot(p, p)
    pa = dot(p, away)
    along = min(max(-pa / range2, 0.0), 1.0)
    nearest2 = p2 + along * (2 * pa + along * range2)
    margin = math.sqrt(max(nearest2, 0.0)) - limits.grazing_radius_km
    range_km = math.sqrt(range2)
    margin = min(margin, limits.range_max_km - range_km)
    if cross and limits.sin_cross_latitude < 2.0:
        sine = max(abs(p[2]) / math.sqrt(p2), abs(q[2]) / math.sqrt(dot(q, q)))
        margin = min(margin, limits.sin_cross_latitude - sine)
    if limits.slew_rad_s < math.inf:
        turning = minus(motion(scene, ends[1], k, u), motion(scene, ends[0], k, u))
        radial = dot(turning, away) / range_km
        across = math.sqrt(max(dot(turning, turning) - radial * radial, 0.0))
        margin = min(margin, limits.slew_rad_s - across / range_km)
    if limits.cos_sun < 2.0 and margin >= 0.0:
        sun = _between(scene.sun, 0, k, u)
        beam = (away[0] / range_km, away[1] / range_km, away[2] / range_km)
        back = (-beam[0], -beam[1], -beam[2])
        margin = min(margin, _blinding(limits, p, beam, sun), _blinding(limits, q, back, sun))
    return margin


@inner
def elevation_margin(limits: LinkConstraints, away: Vector, up: Vector) -> float:
    """Return the margin of a ground link, which is non-negative if the link is possible.

    `away` is the vector from the station to the satellite in km, and `up` is the station's zenith.
    The margin is the slack in range (km) if a maximum ground range is set, and the slack in the
    sine of the elevation otherwise.
    """
    range_km = math.sqrt(dot(away, away))
    if limits.ground_range_max_km < math.inf:
        return limits.ground_range_max_km - range_km
    return dot(away, up) / range_km - limits.sin_elevation


@inner
def _ground(
    scene: Scene, limits: LinkConstraints, ends: tuple[int, int], when: tuple[int, float]
) -> float:
    k, u = when
    away = minus(place(scene, ends[0], k, u), place(scene, ends[1], k, u))
    station = ends[1] - (scene.positions.shape[1] - scene.zeniths.shape[1])
    return elevation_margin(limits, away, _between(scene.zeniths, station, k, u))


@inner
def margin_at(
    scene: Scene, limits: LinkConstraints, ends: tuple[int, int], kind: int, when: tuple[int, float]
) -> float:
    """Return the link margin of the two sites `ends`, which is non-negative if they can link.

    `when` is (k, u): the fraction u of the step after sample k. The result is -inf if a position is
    unknown.
    """
    if kind == GROUND:
        margin = _ground(scene, limits, ends, when)
    else:
        margin = _laser(scene, limits, ends, kind == CROSS, when)
    return margin if math.isfinite(margin) else -math.inf
