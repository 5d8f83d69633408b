"""Lagrange and Hermite interpolation of satellite positions and velocities in ephemeris tables.

A node is one row of a table: an instant with a position and a velocity (a state).
"""

import math
from typing import Any, NamedTuple

import numpy as np

from meshd.orbits.kernels import inner, kernel

WINDOW_MAX = 16
"""Maximum number of table rows per interpolating polynomial. Higher degrees would oscillate."""


class InterpolationNodes(NamedTuple):
    """The ephemeris tables of many satellites, concatenated into flat arrays.

    Satellite i has the segments `of[i]` to `of[i + 1] - 1`. Segment s has the table rows (nodes)
    `first[s]` to `first[s + 1] - 1`. It is valid from `begin[s]` to `finish[s]` inclusive, and is
    interpolated with polynomials through `window[s]` consecutive rows.
    """

    instants: Any  # (nodes,) int64 ns, ascending within a segment
    states: Any  # (nodes, 6) km, km/s
    first: Any  # (segments + 1,) int64
    begin: Any  # (segments,) int64 ns
    finish: Any  # (segments,) int64 ns
    window: Any  # (segments,) int64
    hermite: Any  # (segments,) bool: true for Hermite interpolation, false for Lagrange
    of: Any  # (satellites + 1,) int64


@kernel
def table_states(nodes: InterpolationNodes, instants: Any, positions: Any, velocities: Any) -> None:
    """Interpolate all satellites' ephemeris tables at the given instants.

    Fills `positions` (km) and `velocities` (km/s), each of shape (instants, satellites, 3).
    Instants that none of a satellite's segments covers get NaN.
    """
    x = np.empty(WINDOW_MAX)
    for i in range(nodes.of.size - 1):
        for k in range(instants.size):
            s = segment_at(nodes, i, instants[k])
            if s < 0:
                positions[k, i, :] = np.nan
                velocities[k, i, :] = np.nan
            else:
                between(nodes, s, instants[k], x, positions[k, i], velocities[k, i])


@kernel
def extrapolated_states(
    nodes: InterpolationNodes, turns: Any, instants: Any, positions: Any, velocities: Any
) -> None:
    """Interpolate ephemeris tables like `table_states`, but extrapolate where they have no data.

    The state at the nearest segment end is rotated at constant rates. `turns`, of shape
    (satellites, 2), gives them in rad/s: the motion within the orbital plane, and the precession of
    the plane about the Earth's axis.
    """
    x = np.empty(WINDOW_MAX)
    for i in range(nodes.of.size - 1):
        for k in range(instants.size):
            at = instants[k]
            s, end = nearest_end(nodes, i, at)
            between(nodes, s, end, x, positions[k, i], velocities[k, i])
            if end != at:
                gone_s = (at - end) * 1e-9
                turned(
                    positions[k, i], velocities[k, i], turns[i, 0] * gone_s, turns[i, 1] * gone_s
                )


@inner
def nearest_end(nodes: InterpolationNodes, satellite: int, at: int) -> tuple[int, int]:
    """Return the (segment, instant) closest to `at` for which a satellite's table has data.

    The instant is `at` itself if a segment covers it, and the nearest end of any segment otherwise.
    """
    s = segment_at(nodes, satellite, at)
    if s >= 0:
        return s, at
    s = nodes.of[satellite]
    end = nodes.begin[s]
    for other in range(nodes.of[satellite], nodes.of[satellite + 1]):
        for edge in (nodes.begin[other], nodes.finish[other]):
            if abs(edge - at) < abs(end - at):
                s = other
                end = edge
    return s, end


@inner
def turned(position: Any, velocity: Any, along: float, about: float) -> None:
    """Rotate a position and velocity in place, to advance them along a precessing orbit.

    They are rotated by `along` radians within the orbital plane, then by `about` radians about the
    Earth's axis.
    """
    px, py, pz = position
    vx, vy, vz = velocity
    nx = py * vz - pz * vy
    ny = pz * vx - px * vz
    nz = px * vy - py * vx
    size = math.sqrt(nx * nx + ny * ny + nz * nz)
    nx = nx / size
    ny = ny / size
    nz = nz / size
    c = math.cos(along)
    s = math.sin(along)
    ca = math.cos(about)
    sa = math.sin(about)
    for vector in (position, velocity):
        x, y, z = vector
        qx = c * x + s * (ny * z - nz * y)
        qy = c * y + s * (nz * x - nx * z)
        vector[0] = ca * qx - sa * qy
        vector[1] = sa * qx + ca * qy
        vector[2] = c * z + s * (nx * y - ny * x)


@inner
def between(
    nodes: InterpolationNodes, s: int, at: int, x: Any, position: Any, velocity: Any
) -> None:
    """Interpolate segment `s` at the instant `at` into `position` and `velocity`.

    `x` is scratch space for at least `WINDOW_MAX` floats.
    """
    n = nodes.window[s]
    low = window_start(nodes, s, at)
    for j in range(n):
        x[j] = (nodes.instants[low + j] - at) * 1e-9
    rows = nodes.states[low : low + n]
    if nodes.hermite[s]:
        hermite(x[:n], rows, position, velocity)
    else:
        lagrange(x[:n], rows, position, velocity)


@inner
def segment_at(nodes: InterpolationNodes, satellite: int, at: int) -> int:
    """Return the last table segment of a satellite that covers an instant, or -1 if none does."""
    for s in range(nodes.of[satellite + 1] - 1, nodes.of[satellite] - 1, -1):
        if nodes.begin[s] <= at <= nodes.finish[s]:
            return s
    return -1


@inner
def window_start(nodes: InterpolationNodes, s: int, at: int) -> int:
    """Return the first table row of the interpolation window for an instant in segment `s`.

    The window is centred on the instant as far as the ends of the segment allow.
    """
    low = nodes.first[s]
    high = nodes.first[s + 1]
    n = nodes.window[s]
    left = low
    right = high
    while right - left > 1:  # binary search for the last node that is not after `at`
        middle = (left + right) // 2
        if nodes.instants[middle] <= at:
            left = middle
        else:
            right = middle
    return int(max(low, min(left - (n - 1) // 2, high - n)))


@inner
def lagrange(x: Any, rows: Any, position: Any, velocity: Any) -> None:
    """Fill `position` and `velocity` by Lagrange interpolation of each component separately.

    `rows`, of shape (n, 6), holds the states at the times `x`, in seconds from the wanted instant.
    """
    position[:] = 0.0
    velocity[:] = 0.0
    for j in range(x.size):
        weight = 1.0
        for m in range(x.size):
            if m != j:
                weight *= x[m] / (x[m] - x[j])
        for c in range(3):
            position[c] += weight * rows[j, c]
            velocity[c] += weight * rows[j, 3 + c]


@inner
def hermite(x: Any, rows: Any, position: Any, velocity: Any) -> None:
    """Fill `position` and `velocity` by Hermite interpolation, which matches both at every row.

    `rows`, of shape (n, 6), holds the states at the times `x`, in seconds from the wanted instant.
    With the Lagrange basis polynomials l_j, position j has the weight (1 + 2 x_j c_j) l_j^2 and
    velocity j has the weight -x_j l_j^2, where c_j is the derivative of l_j at x_j. The resulting
    velocity is the derivative of the position polynomial.
    """
    position[:] = 0.0
    velocity[:] = 0.0
    for j in range(x.size):
        value, slope, own = basis(x, j)
        a = (1.0 + 2.0 * x[j] * own) * value * value
        b = -x[j] * value * value
        a_slope = -2.0 * own * value * value + (1.0 + 2.0 * x[j] * own) * 2.0 * value * slope
        b_slope = value * value - x[j] * 2.0 * value * slope
        for c in range(3):
            position[c] += a * rows[j, c] + b * rows[j, 3 + c]
            velocity[c] += a_slope * rows[j, c] + b_slope * rows[j, 3 + c]


@inner
def basis(x: Any, j: int) -> tuple[float, float, float]:
    """Evaluate the Lagrange basis polynomial l_j over nodes `x`: l_j(0), l_j'(0), l_j'(x_j)."""
    value = 1.0
    slope = 0.0
    own = 0.0
    for m in range(x.size):
        if m == j:
            continue
        scale = 1.0 / (x[j] - x[m])
        own += scale
        part = scale  # the product rule: this factor's slope times all other factors
        for k in range(x.size):
            if k not in (j, m):
                part *= -x[k] / (x[j] - x[k])
        slope += part
        value *= -x[m] * scale
    return value, slope, own


@kernel
def accumulate_angles(states: Any, angles: Any) -> None:
    """Fill `angles` with the cumulative angle in radians that a satellite sweeps along its table.

    `states` has shape (rows, 6) and `angles` has shape (rows,). Consecutive positions must be less
    than half a revolution apart.
    """
    angles[0] = 0.0
    for j in range(1, angles.size):
        ax = states[j - 1, 0]
        ay = states[j - 1, 1]
        az = states[j - 1, 2]
        bx = states[j, 0]
        by = states[j, 1]
        bz = states[j, 2]
        cx = ay * bz - az * by
        cy = az * bx - ax * bz
        cz = ax * by - ay * bx
        across = math.sqrt(cx * cx + cy * cy + cz * cz)
        angles[j] = angles[j - 1] + math.atan2(across, ax * bx + ay * by + az * bz)
