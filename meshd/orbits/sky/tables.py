"""Interpolates satellite states from tabulated ephemerides, such as operators publish."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Literal, NamedTuple, TypeAlias

import numpy as np

from meshd.base.names import fold
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.propagate import (
    EARTH_RADIUS_KM,
    MU_KM3_S2,
    PropagationFailure,
    States,
    j2_rates_rad_s,
)
from meshd.orbits.sky.timescale import FloatArray, IntArray, format_time
from protocols.errors import InputError
from protocols.types import SECOND, Instant

# Kernels are imported lazily: importing numba takes 0.3 s, and most constellations have no tables.
if TYPE_CHECKING:
    from meshd.orbits.kernels.interpolation import InterpolationNodes

Method: TypeAlias = Literal["hermite", "lagrange"]

STATES_MAX = 30_000_000
"""Maximum number of tabulated states in one constellation, which take 1.7 GB.

For comparison, three days of all Starlink satellites at 60 s steps are 48 million states.
"""

OUTSIDE_TABLE = 100
"""The `PropagationFailure` code for a time outside an ephemeris; SGP4's codes are lower."""


@dataclass(frozen=True, slots=True)
class Segment:
    """A continuous piece of one satellite's ephemeris, valid from `begin` to `finish` inclusive."""

    name: str
    instants: IntArray
    """The UTC time of each state, strictly increasing, shape (n,)."""
    states: FloatArray
    """Positions (km) and velocities (km/s) in TEME, shape (n, 6)."""
    begin: Instant
    finish: Instant
    method: Method
    degree: int
    """The degree of the interpolating polynomial."""
    digest: str
    """A SHA-256 hash (hex) of the numbers as written in the file.

    It is computed before frame conversion, whose last bit could differ between CPUs.
    """
    object_id: str = ""
    """The satellite's catalogue number or international designator, or "" if it is unknown."""


@dataclass(frozen=True, slots=True)
class Tabulated:
    """A parsed ephemeris file: its segments in file order, and the rejected entries."""

    segments: tuple[Segment, ...]
    refused: tuple[RejectedEntry, ...] = ()


@dataclass(frozen=True, slots=True)
class Tables:
    """A propagator that interpolates ephemeris tables. Outside its tables a satellite has
    no state.
    """

    names: tuple[str, ...]
    digest: str
    """A SHA-256 hash (hex) of all segments."""
    motions: tuple[Motion, ...] = field(repr=False, compare=False)
    nodes: InterpolationNodes = field(repr=False, compare=False)
    segments: tuple[Segment, ...] = field(default=(), repr=False, compare=False)
    """The segments in the order of `names`. Their arrays are views of those in `nodes`."""
    aliases: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)
    """The name of the satellite for each folded catalogue number, designator and other name."""

    @classmethod
    def of(cls, segments: Iterable[Segment]) -> Tables:
        """Create a propagator from segments, with satellites in order of first appearance.

        Segments with the same name belong to one satellite. Where two overlap, the one that begins
        later is used, because it may include a manoeuvre.

        Raises:
            InputError: "ephemeris-too-large" if there are more than `STATES_MAX` states.
        """
        by_name: dict[str, list[Segment]] = {}
        for segment in segments:
            by_name.setdefault(fold(segment.name), []).append(segment)
        ordered = [
            segment
            for group in by_name.values()
            for segment in sorted(group, key=lambda segment: segment.begin)
        ]
        sizes = [segment.instants.size for segment in ordered]
        check_size(sum(sizes))
        digest = hashlib.sha256("".join(s.digest for s in ordered).encode()).hexdigest()
        names = tuple(group[0].name for group in by_name.values())
        longest = [max(g, key=lambda s: s.finish - s.begin) for g in by_name.values()]
        motions = tuple(motion_of(segment) for segment in longest)
        nodes = _nodes(ordered, sizes, [len(g) for g in by_name.values()])
        spans = map(slice, nodes.first, nodes.first[1:])
        views = (
            replace(segment, instants=nodes.instants[span], states=nodes.states[span])
            for segment, span in zip(ordered, spans, strict=True)
        )
        return cls(names, digest, motions, nodes, tuple(views))

    @property
    def count(self) -> int:
        return len(self.names)

    def mean_motions_rad_s(self) -> FloatArray:
        """Return each satellite's mean motion, measured over its longest segment."""
        return np.array([motion.anomaly for motion in self.motions])

    def epochs(self) -> IntArray | None:
        """Return the start of each ephemeris, which is based on observations up to that time."""
        return np.asarray(self.nodes.begin[self.nodes.of[:-1]], dtype=np.int64)

    def states(self, instants: IntArray) -> States:
        from meshd.orbits.kernels.interpolation import table_states

        instants = np.ascontiguousarray(instants, dtype=np.int64)
        positions = np.empty((instants.size, self.count, 3))
        velocities = np.empty_like(positions)
        table_states(self.nodes, instants, positions, velocities)
        return positions, velocities

    def orbits(self, instants: IntArray) -> States:
        from meshd.orbits.kernels.interpolation import extrapolated_states

        instants = np.ascontiguousarray(instants, dtype=np.int64)
        positions = np.empty((instants.size, self.count, 3))
        velocities = np.empty_like(positions)
        turns = np.array([(motion.latitude, motion.node) for motion in self.motions])
        extrapolated_states(self.nodes, turns, instants, positions, velocities)
        return positions, velocities

    def failures(self, instants: IntArray) -> tuple[PropagationFailure, ...]:
        positions, _ = self.states(instants)
        lost = np.isnan(positions[:, :, 0]).any(axis=0)
        return tuple(
            PropagationFailure(
                site, self.names[site], OUTSIDE_TABLE, f"its ephemeris is {self.span(site)}"
            )
            for site in np.flatnonzero(lost).tolist()
        )

    def span(self, site: int) -> str:
        """Describe, for a message, the time spans that a satellite's ephemeris covers."""
        segments = range(int(self.nodes.of[site]), int(self.nodes.of[site + 1]))
        ends = [(int(self.nodes.begin[s]), int(self.nodes.finish[s])) for s in segments]
        spans = [f"from {format_time(begin)} to {format_time(end)}" for begin, end in ends[:2]]
        more = f" and {len(ends) - 2} more times" if len(ends) > 2 else ""
        return " and ".join(spans) + more


def _nodes(
    ordered: Sequence[Segment], sizes: Sequence[int], groups: Sequence[int]
) -> InterpolationNodes:
    """Pack segments into the flat arrays that the interpolation kernels read.

    `sizes` is the number of states in each segment, and `groups` the number of segments of each
    satellite.
    """
    from meshd.orbits.kernels.interpolation import InterpolationNodes

    return InterpolationNodes(
        instants=np.concatenate([s.instants for s in ordered]),
        states=np.concatenate([s.states for s in ordered]),
        first=np.concatenate([[0], np.cumsum(sizes)]).astype(np.int64),
        begin=np.array([s.begin for s in ordered], dtype=np.int64),
        finish=np.array([s.finish for s in ordered], dtype=np.int64),
        window=np.array([_window(s) for s in ordered], dtype=np.int64),
        hermite=np.array([s.method == "hermite" for s in ordered]),
        of=np.concatenate([[0], np.cumsum(groups)]).astype(np.int64),
    )


class Motion(NamedTuple):
    """Average rates of the mean anomaly, argument of latitude and ascending node, in rad/s."""

    anomaly: float
    latitude: float
    node: float


def motion_of(segment: Segment) -> Motion:
    """Estimate a segment's mean orbital rates, comparable to those of an element set.

    The estimate is the angle swept from the first state to the last, corrected for the uneven speed
    on an ellipse and for the precession caused by J2. Over a day its relative error is 1e-5,
    whereas osculating elements vary by 2e-3.
    """
    from meshd.orbits.kernels.interpolation import accumulate_angles

    ends = segment.states[[0, -1]]
    energy = np.sum(ends[:, 3:] ** 2, axis=1) / 2 - MU_KM3_S2 / np.linalg.norm(ends[:, :3], axis=1)
    axis_km = float(np.clip(-MU_KM3_S2 / (2 * energy), EARTH_RADIUS_KM, 1e6).mean())
    altitude_km = axis_km - EARTH_RADIUS_KM
    momentum = np.cross(ends[0, :3], ends[0, 3:])
    cosine = float(np.clip(momentum[2] / np.linalg.norm(momentum), -1.0, 1.0))
    drift = j2_rates_rad_s(altitude_km, math.degrees(math.acos(cosine)))
    seconds = np.diff(segment.instants) / SECOND
    if seconds.max() * drift.anomaly > 2.0 or seconds.sum() * drift.anomaly < 6.0:
        # The states are too sparse or too few to measure a revolution, so use the J2 model.
        return Motion(drift.anomaly, drift.latitude, drift.node)
    angles = np.empty(segment.instants.size)
    accumulate_angles(np.ascontiguousarray(segment.states), angles)
    uneven = np.diff(_centre(ends))[0]
    latitude = float((angles[-1] - uneven) / seconds.sum()) - drift.node * cosine
    return Motion(latitude - drift.perigee, latitude, drift.node)


def _centre(states: FloatArray) -> FloatArray:
    """Return the equation of the centre (true minus mean anomaly) for states of shape (n, 6)."""
    r = states[:, :3]
    v = states[:, 3:]
    radius = np.linalg.norm(r, axis=1)
    radial = np.sum(r * v, axis=1)
    square = np.sum(v * v, axis=1)
    momentum = np.linalg.norm(np.cross(r, v), axis=1)
    axis = 1 / (2 / radius - square / MU_KM3_S2)
    # x is e cos E and y is e sin E. By Kepler's equation, y is also E minus the mean anomaly.
    x = 1 - radius / axis
    y = radial / np.sqrt(MU_KM3_S2 * np.abs(axis))
    e = np.hypot(x, y)
    eccentric = np.arctan2(y, x)
    true = np.arctan2(momentum * radial / MU_KM3_S2, momentum**2 / MU_KM3_S2 - radius)
    away = (true - eccentric + np.pi) % (2 * np.pi) - np.pi
    return np.where(e < 1e-12, 0.0, away + y)


def _window(segment: Segment) -> int:
    """Return the number of states to interpolate through for the segment's polynomial degree.

    The result is capped by the length of the segment and by `WINDOW_MAX`.
    """
    from meshd.orbits.kernels.interpolation import WINDOW_MAX

    needed = segment.degree + 1
    if segment.method == "hermite":
        needed = math.ceil(needed / 2)
    return max(1, min(needed, segment.instants.size, WINDOW_MAX))


def check_size(states: int) -> None:
    """Raise InputError "ephemeris-too-large" if `states` exceeds `STATES_MAX`."""
    if states > STATES_MAX:
        raise InputError(
            "ephemeris-too-large",
            f"the files have {states} states or more; the limit is {STATES_MAX}: give fewer files",
        )


def check_table(instants: IntArray, states: FloatArray) -> None:
    """Check that an ephemeris table can be interpolated and describes an Earth orbit.

    Raises:
        InputError: "bad-table" for fewer than two states, times that do not increase, or values
            that are too large; "bad-number" for a value that is not finite; "underground" for a
            position inside the Earth.
    """
    if instants.size < 2:
        raise InputError("bad-table", "fewer than two states: interpolation needs at least two")
    if (np.diff(instants) <= 0).any():
        at = int(np.argmax(np.diff(instants) <= 0)) + 1
        raise InputError("bad-table", f"state {at + 1} is not later than the one before it")
    if not np.isfinite(states).all():
        raise InputError("bad-number", "a state is not finite")
    if (np.linalg.norm(states[:, :3], axis=1) < 6_000).any():
        raise InputError("underground", "a state is inside the Earth; positions are in km")
    if np.abs(states[:, :3]).max() > 2e6 or np.abs(states[:, 3:]).max() > 100:
        message = "a state is too large for an Earth orbit; positions are in km, velocities in km/s"
        raise InputError("bad-table", message)
