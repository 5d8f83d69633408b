"""Positions of all satellites and stations over a time window, by cubic Hermite interpolation.

`make_trajectory` samples the orbit propagator at regular instants, called knots. The resulting
`Trajectory` interpolates between them to give positions and light times at any instant.

With knots 30 s apart, the interpolation is within 2.5 cm (0.1 ns of light time) of the propagator
for low Earth orbits. The error of the cubic is h^4/384 times the fourth derivative of position,
which is at most n^4 a = 1.1e-8 km/s^4 (step h, mean motion n, semi-major axis a).
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from struct import Struct
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels.visibility import ground_steps_km
from meshd.orbits.sky.sky import Sky
from protocols.types import SECOND, Duration, Instant, light_time

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]
Vector: TypeAlias = tuple[float, float, float]
Pair: TypeAlias = tuple[FloatArray, FloatArray]
"""An array of positions (km) and the matching array of velocities (km/s)."""

STEP_NS = 30 * SECOND
"""Default interval between the samples (knots) of a trajectory."""

_STATES_AT_ONCE = 20_000
"""Number of satellite states that are propagated in one call, which takes SGP4 about 10 ms."""

_ROW = Struct("12d")
"""The layout of the spline coefficients of one site in one step: x0 x1 x2 x3 y0 y1 ... z3.

Packed rows are faster to read than a NumPy array, and take a fifth of the memory of Python floats.
"""

MOVED_MAX = 64
"""Maximum number of sites with replaced states that a trajectory keeps as a separate overlay.

Beyond this number, the overlay is merged into a new copy of the arrays of all sites.
"""


@dataclass(frozen=True, slots=True)
class Trajectory:
    """The motion of all satellites and stations over a time window, as cubic Hermite splines.

    Positions (km) and velocities (km/s) are stored at the sample times, or knots, `first + k *
    step_ns`, in arrays of shape (knots, sites, 3). The trajectory is valid from `start` to `end`,
    which lie at least one step outside the requested window.

    `with_site` is copy-on-write: the new trajectory shares the states of all other sites, and
    merged arrays are built only when first needed.
    """

    first: Instant
    step_ns: Duration
    _states: _States = field(repr=False, compare=False)
    _rows: list[bytes | None] = field(repr=False, compare=False)

    @property
    def positions(self) -> FloatArray:
        """The inertial positions at all sample times in km, of shape (knots, sites, 3)."""
        return self.all_states()[0]

    @property
    def velocities(self) -> FloatArray:
        """The inertial velocities at all sample times in km/s, of shape (knots, sites, 3)."""
        return self.all_states()[1]

    @property
    def moved(self) -> Mapping[int, Pair]:
        """The positions and velocities, by site, that `with_site` has overlaid on `base_states`."""
        return self._states.moved

    def base_states(self) -> Pair:
        """Return the positions and velocities of all sites, without the changes in `moved`."""
        return self._states.base

    def ground_steps_km(self) -> FloatArray:
        """Return an upper bound on how far each site moves per step relative to the ground.

        The result is in km, has shape (sites,), and ignores the replacements in `moved`.
        """
        return self._states.paces_km(self.step_ns)

    def all_states(self) -> Pair:
        """Return all positions and velocities, each (knots, sites, 3), with `moved` applied."""
        return self._states.whole()

    def states_of(self, sites: IntArray) -> Pair:
        """Return the positions and velocities of some sites, each (knots, len(sites), 3)."""
        positions, velocities = (np.ascontiguousarray(base[:, sites]) for base in self._states.base)
        for column, site in enumerate(sites.tolist()):
            if site in self.moved:
                positions[:, column], velocities[:, column] = self.moved[site]
        return positions, velocities

    def states_at_knot(self, k: int) -> Pair:
        """Return the positions and velocities of all sites at sample `k`, each (sites, 3)."""
        positions, velocities = (base[k] for base in self._states.base)
        if self.moved:
            positions = positions.copy()
            velocities = velocities.copy()
        for site, (own_positions, own_velocities) in self.moved.items():
            positions[site] = own_positions[k]
            velocities[site] = own_velocities[k]
        return positions, velocities

    @property
    def start(self) -> Instant:
        return self.first

    @property
    def end(self) -> Instant:
        return self.first + self.step_ns * (self._count - 1)

    @property
    def _count(self) -> int:
        return len(self._states.base[0])

    def knots(self) -> IntArray:
        """Return the sample times at which positions and velocities are stored."""
        return self.first + np.arange(self._count, dtype=np.int64) * self.step_ns

    def position_km(self, site: int, at: Instant) -> Vector:
        """Return the inertial position of one site at an instant, as three Python floats in km.

        Raises:
            ValueError: If `at` is outside the trajectory.
        """
        rows = self._rows[site]
        if rows is None:
            rows = self._fill(site)
        k, rest = divmod(at - self.first, self.step_ns)
        offset = k * _ROW.size
        if not 0 <= offset < len(rows):
            raise ValueError(f"{at} is outside the trajectory [{self.start}, {self.end}]")
        u = rest / self.step_ns
        x0, x1, x2, x3, y0, y1, y2, y3, z0, z1, z2, z3 = _ROW.unpack_from(rows, offset)
        return (
            x0 + u * (x1 + u * (x2 + u * x3)),
            y0 + u * (y1 + u * (y2 + u * y3)),
            z0 + u * (z1 + u * (z2 + u * z3)),
        )

    def light_time_ns(self, a: int, b: int, at: Instant) -> Duration:
        """Return the one-way light time between two sites at an instant, to the nearest ns.

        The distance is computed as the square root of a sum of squares, exactly as in
        `kernels/light_time.py`. `math.dist` rounds differently and would occasionally give a
        different nanosecond.
        """
        x, y, z = self.position_km(a, at)
        p, q, r = self.position_km(b, at)
        dx = p - x
        dy = q - y
        dz = r - z
        return light_time(math.sqrt(dx * dx + dy * dy + dz * dz))

    def positions_km(self, at: Instant) -> FloatArray:
        """Return the inertial positions of all sites at an instant in km, of shape (sites, 3)."""
        k, u = self._locate(np.array([at], dtype=np.int64))
        return _hermite(u, self._ends(k[0], slice(None)))

    def site_positions_km(self, sites: Any, instants: IntArray) -> FloatArray:
        """Return the position in km of each `sites[i]` at `instants[i]`, as an (m, 3) array."""
        k, u = self._locate(instants)
        return _hermite(u[:, None], self._ends(k, sites))

    def with_site(self, site: int, positions: FloatArray, velocities: FloatArray) -> Trajectory:
        """Return a copy in which one site has new positions and velocities, each (knots, 3)."""
        rows = list(self._rows)
        rows[site] = None
        states = self._states.with_site(site, (positions, velocities))
        return Trajectory(self.first, self.step_ns, states, rows)

    def _locate(self, instants: IntArray) -> tuple[IntArray, FloatArray]:
        """Return the step that contains each instant, and the fraction of that step elapsed."""
        k, rest = np.divmod(instants - self.first, self.step_ns)
        last = self._count - 1
        if k.size and (int(k.min()) < 0 or int(k.max()) > last):
            raise ValueError(f"outside the trajectory [{self.start}, {self.end}]")
        at_end = k == last
        k = np.where(at_end, last - 1, k)
        u = np.where(at_end, 1.0, rest / self.step_ns)
        return k, u

    def _ends(self, k: Any, sites: Any) -> tuple[FloatArray, ...]:
        h = self.step_ns / SECOND
        return (
            self.positions[k, sites],
            self.positions[k + 1, sites],
            self.velocities[k, sites] * h,
            self.velocities[k + 1, sites] * h,
        )

    def _fill(self, site: int) -> bytes:
        """Compute and cache the cubic coefficients of one site for every step."""
        h = self.step_ns / SECOND
        p, v = self._states.of(site)
        v = v * h
        coefficients = _cubic(p[:-1], p[1:], v[:-1], v[1:])
        table = np.stack(coefficients, axis=-1).reshape(-1, 12)
        rows = self._rows[site] = table.tobytes() + _ROW.pack(*self._last_row(site))
        return rows

    def _last_row(self, site: int) -> tuple[float, ...]:
        """Return the coefficients used at `end` itself: a constant equal to the last position."""
        x, y, z = self._states.of(site)[0][-1].tolist()
        return (x, 0.0, 0.0, 0.0, y, 0.0, 0.0, 0.0, z, 0.0, 0.0, 0.0)


def make_trajectory(
    sky: Sky,
    start: Instant,
    end: Instant,
    step_ns: Duration = STEP_NS,
    known: Trajectory | None = None,
) -> Trajectory:
    """Propagate all sites of a constellation over [start, end], plus one step on each side.

    Sample times are multiples of `step_ns`, so overlapping windows have bit-identical samples.
    Those that a `known` trajectory of the same constellation already holds are copied. The rest are
    propagated in small batches, because SGP4 holds the GIL while it runs.
    """
    first = (start // step_ns - 1) * step_ns
    count = -(-(end - first) // step_ns) + 2
    knots = first + np.arange(count, dtype=np.int64) * step_ns
    positions = np.empty((count, sky.n_sites, 3))
    velocities = np.empty_like(positions)
    missing = np.arange(count)
    if known is not None and known.step_ns == step_ns:
        known_rows = (knots - known.first) // step_ns
        shared = (known_rows >= 0) & (known_rows < len(known.positions))
        positions[shared] = known.positions[known_rows[shared]]
        velocities[shared] = known.velocities[known_rows[shared]]
        missing = np.flatnonzero(~shared)
    count = max(1, _STATES_AT_ONCE // max(1, sky.n_satellites))
    for begin in range(0, missing.size, count):
        rows = missing[begin : begin + count]
        positions[rows], velocities[rows] = sky.states_at(knots[rows])
    return trajectory_of(first, step_ns, (positions, velocities))


def trajectory_of(first: Instant, step_ns: Duration, states: Pair) -> Trajectory:
    """Build a trajectory from positions and velocities sampled every `step_ns` from `first`.

    Both arrays in `states` have shape (knots, sites, 3).
    """
    return Trajectory(first, step_ns, _States(states, {}), [None] * states[0].shape[1])


class _States:
    """The positions and velocities of all sites, as shared arrays plus per-site replacements."""

    def __init__(
        self, base: Pair, moved: Mapping[int, Pair], paces: FloatArray | None = None
    ) -> None:
        self.base = base
        self.moved = moved
        self._paces = paces
        self._whole: Pair | None = None if moved else base

    def whole(self) -> Pair:
        """Return the positions and velocities with all replacements applied, and cache them.

        No lock is needed, because two racing threads compute the same result.
        """
        if self._whole is None:
            positions, velocities = (base.copy() for base in self.base)
            for site, own in self.moved.items():
                positions[:, site], velocities[:, site] = own
            self._whole = positions, velocities
        return self._whole

    def paces_km(self, step_ns: Duration) -> FloatArray:
        """Return `ground_steps_km` of the base positions, cached along with the base arrays."""
        if self._paces is None:
            self._paces = ground_steps_km(self.base[0], step_ns / SECOND)
        return self._paces

    def of(self, site: int) -> Pair:
        if site in self.moved:
            return self.moved[site]
        positions, velocities = self.base
        return positions[:, site], velocities[:, site]

    def with_site(self, site: int, own: Pair) -> _States:
        if self.moved and (self._whole is not None or len(self.moved) >= MOVED_MAX):
            return _States(self.whole(), {site: own})
        return _States(self.base, {**self.moved, site: own}, self._paces)


def _cubic(p0: FloatArray, p1: FloatArray, m0: FloatArray, m1: FloatArray) -> tuple[Any, ...]:
    """Return the polynomial coefficients, constant first, of a cubic Hermite segment on [0, 1].

    `p0` and `p1` are the end points, and `m0` and `m1` the velocities there times the step length.
    """
    d = p1 - p0
    return p0, m0, 3 * d - 2 * m0 - m1, m0 + m1 - 2 * d


def _hermite(u: FloatArray, ends: tuple[FloatArray, ...]) -> FloatArray:
    c0, c1, c2, c3 = _cubic(*ends)
    return np.asarray(c0 + u * (c1 + u * (c2 + u * c3)), dtype=np.float64)
