"""Analytic propagation of circular and elliptical orbits with secular J2 drift.

J2 is the effect of the Earth's oblateness. Its secular part rotates the ascending node and the
perigee at constant rates.
"""

import math
from typing import Any, NamedTuple

from meshd.orbits.kernels import inner, kernel

TURN = 2.0 * math.pi
"""One full revolution in radians."""

DAY_NS = 86_400_000_000_000
"""Length of a day in nanoseconds."""

KEPLER_STEPS_MAX = 50
"""Maximum number of Newton iterations used to solve Kepler's equation."""


class Planes(NamedTuple):
    """Circular orbits stored per orbital plane, however many satellites each plane has.

    Plane p holds the evenly spaced satellites `first[p]` to `first[p + 1] - 1`. The cosines and
    sines of their angles from the plane's first satellite start at index `angles[p]` of `cosine`
    and `sine`. Planes with the same number of satellites share those entries.
    """

    first: Any  # (planes + 1,) int64
    radius_km: Any
    node: Any  # rad, at the epoch
    latitude: Any  # rad, argument of latitude of the plane's first satellite, at the epoch
    cos_i: Any
    sin_i: Any
    node_rate: Any  # rad/s
    latitude_rate: Any  # rad/s
    angles: Any  # (planes,) int64
    cosine: Any
    sine: Any


class Ellipses(NamedTuple):
    """The mean orbital elements of elliptical orbits at the epoch, with one entry per satellite.

    The semi-major axis is in km, angles are in radians, and their rates are in rad/s.
    """

    axis_km: Any
    eccentricity: Any
    cos_i: Any
    sin_i: Any
    node: Any
    perigee: Any
    anomaly: Any
    node_rate: Any
    perigee_rate: Any
    anomaly_rate: Any


@kernel
def circular_states(planes: Planes, since: Any, positions: Any, velocities: Any) -> None:
    """Propagate circular orbits to the times `since`, given in nanoseconds from the epoch.

    Fills `positions` (km) and `velocities` (km/s), each of shape (instants, satellites, 3). The
    velocity is the exact derivative of the position. Each satellite's sine and cosine come from
    those of its plane's first satellite by the angle addition formulas, which is as accurate
    (2e-16) as computing them directly.
    """
    for k in range(since.size):
        for p in range(planes.radius_km.size):
            plane_states(planes, p, since[k], positions[k], velocities[k])


@inner
def plane_states(planes: Planes, p: int, since: int, positions: Any, velocities: Any) -> None:
    """Fill the positions and velocities of plane `p`'s satellites, `since` ns after the epoch."""
    node = planes.node[p] + turned(planes.node_rate[p], since)
    start = planes.latitude[p] + turned(planes.latitude_rate[p], since)
    cn = math.cos(node)
    sn = math.sin(node)
    ci = planes.cos_i[p]
    si = planes.sin_i[p]
    cb = math.cos(start)
    sb = math.sin(start)
    r = planes.radius_km[p]
    turning = planes.node_rate[p]
    speed = r * planes.latitude_rate[p]
    table = planes.angles[p] - planes.first[p]
    for i in range(planes.first[p], planes.first[p + 1]):
        cs = planes.cosine[table + i]
        ss = planes.sine[table + i]
        cu = cb * cs - sb * ss
        su = sb * cs + cb * ss
        x = r * (cn * cu - sn * su * ci)
        y = r * (sn * cu + cn * su * ci)
        positions[i, 0] = x
        positions[i, 1] = y
        positions[i, 2] = r * (su * si)
        velocities[i, 0] = speed * (-cn * su - sn * cu * ci) - turning * y
        velocities[i, 1] = speed * (-sn * su + cn * cu * ci) + turning * x
        velocities[i, 2] = speed * (cu * si)


@inner
def turned(rate: float, since: int) -> float:
    """Return the angle in radians swept at `rate` rad/s in `since` ns, up to whole revolutions.

    Whole days are reduced modulo 2 pi separately, which keeps the rounding noise between nearby
    instants at 1e-14 rad. A single product over years would have 1e-12 rad, enough to show in
    differences.
    """
    day = since // DAY_NS
    rest_s = (since - day * DAY_NS) * 1e-9
    return ((rate * 86_400.0) % TURN * day) % TURN + rate * rest_s


@kernel
def elliptic_states(orbits: Ellipses, since: Any, positions: Any, velocities: Any) -> None:
    """Propagate elliptical orbits, with drifting node and perigee, to `since` ns after the epoch.

    Fills `positions` (km) and `velocities` (km/s), each of shape (instants, satellites, 3). The
    velocity is the exact derivative of the position.
    """
    for i in range(orbits.axis_km.size):
        a = orbits.axis_km[i]
        e = orbits.eccentricity[i]
        ci = orbits.cos_i[i]
        si = orbits.sin_i[i]
        b = a * math.sqrt(1.0 - e * e)
        for k in range(since.size):
            node = orbits.node[i] + turned(orbits.node_rate[i], since[k])
            perigee = orbits.perigee[i] + turned(orbits.perigee_rate[i], since[k])
            mean = (orbits.anomaly[i] + turned(orbits.anomaly_rate[i], since[k])) % TURN
            anomaly = kepler(mean, e)
            ca = math.cos(anomaly)
            sa = math.sin(anomaly)
            rate = orbits.anomaly_rate[i] / (1.0 - e * ca)
            turn = orbits.perigee_rate[i]
            cw = math.cos(perigee)
            sw = math.sin(perigee)
            cn = math.cos(node)
            sn = math.sin(node)
            # In-plane coordinates: p points to the ascending node, and q is 90 degrees ahead of it.
            x = a * (ca - e)
            y = b * sa
            p = cw * x - sw * y
            q = sw * x + cw * y
            vx = -a * sa * rate
            vy = b * ca * rate
            vp = cw * vx - sw * vy - turn * q
            vq = sw * vx + cw * vy + turn * p
            positions[k, i, 0] = cn * p - sn * ci * q
            positions[k, i, 1] = sn * p + cn * ci * q
            positions[k, i, 2] = si * q
            velocities[k, i, 0] = cn * vp - sn * ci * vq - orbits.node_rate[i] * positions[k, i, 1]
            velocities[k, i, 1] = sn * vp + cn * ci * vq + orbits.node_rate[i] * positions[k, i, 0]
            velocities[k, i, 2] = si * vq


@inner
def kepler(mean: float, e: float) -> float:
    """Solve Kepler's equation for the eccentric anomaly by Newton's method, to 1e-14 rad.

    `mean` is the mean anomaly in [0, 2 pi), and `e` is the eccentricity.
    """
    anomaly = mean + (e if mean < math.pi else -e)
    for _ in range(KEPLER_STEPS_MAX):
        step = (anomaly - e * math.sin(anomaly) - mean) / (1.0 - e * math.cos(anomaly))
        anomaly -= step
        if abs(step) < 1e-14:
            break
    return anomaly
