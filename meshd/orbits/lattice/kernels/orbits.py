"""The tables that describe a lattice, and the positions of its satellites."""

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.lattice.kernels import kernel, part
from meshd.orbits.sky.timescale import FloatArray, IntArray

Vector: TypeAlias = tuple[float, float, float]
Planar: TypeAlias = tuple[float, float]
Place: TypeAlias = tuple[int, int, int]
"""The shell, plane and slot of a satellite."""

TURN = 2 * math.pi
"""A full circle in radians."""

SHELL = np.dtype(
    [
        *((name, np.float64) for name in ("radius", "cos_i", "sin_i", "arc", "lead")),
        *((name, np.float64) for name in ("node", "node_rate", "phase", "phase_rate")),
        *((name, np.int64) for name in ("first", "planes", "slots", "has_ring")),
        *((name, np.int64) for name in ("ranks", "ports", "classes", "strands")),
    ]
)
"""The record of one shell: its orbits at the epoch, its first site, and the layout of its links.

The planes' ascending nodes are spread over `arc`, and each plane is ahead of the previous one by
`lead`. A ring consists of `ranks` runs of `ports` satellites, with any spare slots between the
runs. `has_ring` is 1 if neighbours in a ring are within the limits of a link.
"""

WIRE = np.dtype(
    [
        *((name, np.int64) for name in ("a", "class_a", "b", "class_b", "twist")),
        *((name, np.float64) for name in ("node", "lead", "range_max")),
    ]
)
"""The record that joins the outgoing terminals of one class in shell `a` to a class in shell `b`.

The peer's ascending node should be `node` further east, and the peer `lead` further along its
orbit. `twist` is the number of strands to advance within a dense ring.
"""


class LatticeTables(NamedTuple):
    """Everything that the kernels know about a lattice."""

    shells: NDArray[np.void]
    """One `SHELL` record for each shell."""
    wires: NDArray[np.void]
    """The `WIRE` records of all shells."""
    wire_of: IntArray
    """The index into `wires`, or -1, by [shell, class, 0 for outgoing or 1 for incoming]."""
    acquisition_s: float
    slew_max: float
    """Maximum turn rate of a link in rad/s, less a margin for the straight-line approximation."""


@part
def dot(a: Vector, b: Vector) -> float:
    return a[0] * b[0] + a[1] * b[1] + a[2] * b[2]


@part
def minus(a: Vector, b: Vector) -> Vector:
    return a[0] - b[0], a[1] - b[1], a[2] - b[2]


@part
def locate(tables: LatticeTables, site: int) -> Place:
    """Return the shell, plane and slot of a satellite, by binary search over the shells."""
    low = 0
    high = len(tables.shells)
    while high - low > 1:
        middle = (low + high) >> 1
        if tables.shells[middle]["first"] <= site:
            low = middle
        else:
            high = middle
    shell = tables.shells[low]
    plane, slot = divmod(site - shell["first"], shell["slots"])
    return low, plane, slot


@part
def site_of(tables: LatticeTables, place: Place) -> int:
    shell = tables.shells[place[0]]
    return int(shell["first"] + place[1] * shell["slots"] + place[2])


@part
def state(tables: LatticeTables, place: Place, t: float) -> tuple[Vector, Vector]:
    """Return a satellite's inertial position, and its velocity within its orbital plane."""
    return inertial(tables, place[0], node_direction(tables, place, t), in_plane(tables, place, t))


@part
def node_direction(tables: LatticeTables, place: Place, t: float) -> Planar:
    """Return the cosine and the sine of the ascending node of a satellite's plane."""
    s = tables.shells[place[0]]
    node = s["node"] + s["node_rate"] * t + place[1] * s["arc"] / s["planes"]
    return math.cos(node), math.sin(node)


@part
def in_plane(tables: LatticeTables, place: Place, t: float) -> Planar:
    """Return a satellite's position in its orbital plane, along and across the line of nodes."""
    s = tables.shells[place[0]]
    u = s["phase"] + s["phase_rate"] * t + place[1] * s["lead"] + place[2] * TURN / s["slots"]
    return s["radius"] * math.cos(u), s["radius"] * math.sin(u)


@part
def inertial(
    tables: LatticeTables, shell: int, node: Planar, point: Planar
) -> tuple[Vector, Vector]:
    """Return the position and velocity for the results of `node_direction` and `in_plane`."""
    s = tables.shells[shell]
    cos_node, sin_node = node
    along, across = point
    rate = s["phase_rate"]
    position = (
        cos_node * along - sin_node * across * s["cos_i"],
        sin_node * along + cos_node * across * s["cos_i"],
        across * s["sin_i"],
    )
    velocity = (
        rate * (-cos_node * across - sin_node * along * s["cos_i"]),
        rate * (-sin_node * across + cos_node * along * s["cos_i"]),
        rate * along * s["sin_i"],
    )
    return position, velocity


@kernel
def satellite_positions(tables: LatticeTables, sites: IntArray, times: FloatArray) -> FloatArray:
    """Return the inertial position of each satellite at its own time, of shape (sites, 3)."""
    positions = np.empty((len(sites), 3))
    for row in range(len(sites)):
        position = state(tables, locate(tables, sites[row]), times[row])[0]
        for axis in range(3):
            positions[row, axis] = position[axis]
    return positions


@kernel
def above_horizon(
    tables: LatticeTables, sites: IntArray, first: int, station: FloatArray, sin_elevation: float
) -> NDArray[np.bool_]:
    """Return whether each satellite is above a station's minimum elevation, second by second.

    Args:
        first: The first second.
        station: The station's inertial position and zenith at each second, (seconds, 2, 3).

    Returns:
        An array of shape (sites, seconds).
    """
    above = np.empty((len(sites), len(station)), np.bool_)
    for row in range(len(sites)):
        place = locate(tables, sites[row])
        for step in range(len(station)):
            here = (station[step, 0, 0], station[step, 0, 1], station[step, 0, 2])
            zenith = (station[step, 1, 0], station[step, 1, 1], station[step, 1, 2])
            sight = minus(state(tables, place, float(first + step))[0], here)
            above[row, step] = dot(sight, zenith) >= sin_elevation * math.sqrt(dot(sight, sight))
    return above
