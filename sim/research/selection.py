"""Satellite selection for user terminals: the built-in policies and the view that they score.

A policy receives a `TerminalView` and scores all candidate satellites for a batch of terminals at
once. Each terminal takes the highest-scoring satellite that is visible for the whole time slot.
Terminals are grouped into geographic tiles, and each tile considers only nearby satellites, so
selection for 100,000 terminals takes tens of milliseconds.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np

from meshd.base.intake.functions import is_function_name
from meshd.base.names import not_found
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.graph import BoolArray
from protocols.errors import InputError
from protocols.types import SPEED_OF_LIGHT_KM_S
from sim.research.inputs import load_function
from sim.research.tracks import Whereabouts

NONE = -1
"""Sentinel index meaning "no satellite" (or no gateway or arc) in per-terminal arrays."""

LIGHT_KM_MS = SPEED_OF_LIGHT_KM_S / 1e3
"""Speed of light in vacuum, in kilometres per millisecond."""

_LOWEST_KM = 6_355.0
"""Lower bound on a terminal's distance from the Earth's centre, for pruning satellites."""

_TILT_DEG = 0.2
"""Upper bound on the angle between a terminal's geodetic and geocentric vertical."""

_TILES_ACROSS = 12
"""Number of cubic tiles across the Earth's diameter. Each tile is about 1,060 km wide."""
_ROWS_MIN = 150
"""Number of terminals below which a tile is merged with its sparse neighbours.

The fixed cost of building a `TerminalView` equals that of about 150 terminals.
"""
_ROWS_MAX = 1_024
"""Maximum number of terminals in one `TerminalView`, so that its arrays fit in the CPU cache."""


@dataclass(frozen=True, slots=True, eq=False)
class SlotSky:
    """The state of the satellites during one time slot, in arrays indexed by site."""

    length_s: float
    begin_km: FloatArray
    """Earth-fixed position of each site at the start of the slot."""
    finish_km: FloatArray
    """Earth-fixed position of each site at the end of the slot."""
    backhaul_ms: FloatArray
    """Lowest one-way delay from each satellite to any gateway, or infinity without a path."""
    load: IntArray
    """Number of terminals that each satellite served in the previous slot."""
    min_elevation_deg: float
    generator: np.random.Generator


@dataclass(frozen=True, eq=False)
class TerminalView:
    """The input of a selection policy: a batch of terminals and their candidate satellites.

    Values are for the start of the time slot. Arrays have a row per terminal and a column per
    satellite, except `backhaul_ms` and `load`, which have one value per satellite.
    """

    terminals: IntArray
    """Index of the terminal in each row."""
    satellites: IntArray
    """Site index of the satellite in each column."""
    sin_elevation: FloatArray
    range_km: FloatArray
    _sky: SlotSky
    _now: Whereabouts
    _current: IntArray

    @cached_property
    def elevation_deg(self) -> FloatArray:
        return np.degrees(np.arcsin(np.clip(self.sin_elevation, -1, 1)))

    @property
    def backhaul_ms(self) -> FloatArray:
        """Lowest one-way delay from each satellite to any gateway."""
        return self._sky.backhaul_ms[self.satellites]

    @property
    def load(self) -> IntArray:
        """Number of terminals that each satellite served in the previous slot."""
        return self._sky.load[self.satellites]

    @property
    def is_current(self) -> BoolArray:
        """Whether each satellite served each terminal in the previous slot."""
        return np.asarray(self._current[self.terminals, None] == self.satellites)

    @property
    def random(self) -> FloatArray:
        """Fresh uniform random numbers in [0, 1) from the study's seeded generator."""
        return self._sky.generator.random((self.terminals.size, self.satellites.size))

    @cached_property
    def remaining_s(self) -> FloatArray:
        """Estimated time until each satellite drops below each terminal's minimum elevation.

        The estimate assumes that the satellite follows a great circle and the terminal is
        stationary.
        """
        sky = self._sky
        here = self._now.position_km[self.terminals]
        begin = sky.begin_km[self.satellites]
        finish = sky.finish_km[self.satellites]
        radius = np.linalg.norm(begin, axis=1, keepdims=True)
        ahead = finish - begin * (finish * begin).sum(axis=1, keepdims=True) / radius**2
        moved = np.linalg.norm(ahead, axis=1, keepdims=True)
        rad_s = np.arctan2(moved[:, 0], (finish * begin / radius).sum(axis=1)) / sky.length_s
        ground = np.linalg.norm(here, axis=1, keepdims=True)
        x = (here / ground) @ (begin / radius).T
        y = (here / ground) @ (ahead / moved).T
        reach = _reach_rad(ground, radius.T, sky.min_elevation_deg)
        beyond = np.arccos(np.minimum(np.cos(reach) / np.hypot(x, y), 1))
        return np.asarray((np.arctan2(y, x) + beyond) / rad_s)


class SelectionPolicy(NamedTuple):
    """A rule by which user terminals choose their satellite in each time slot."""

    score: Callable[[TerminalView], Any]
    """Function that scores the satellites of a view for each terminal. The highest wins."""
    keeps: bool = False
    """Whether a terminal keeps its satellite, without scoring, for as long as it is usable."""


POLICIES = {
    "highest": SelectionPolicy(lambda view: view.sin_elevation),
    "quickest": SelectionPolicy(lambda view: -view.range_km / LIGHT_KM_MS - view.backhaul_ms),
    "random": SelectionPolicy(lambda view: view.random),
    "sticky": SelectionPolicy(lambda view: view.sin_elevation, keeps=True),
    "longest": SelectionPolicy(lambda view: view.remaining_s, keeps=True),
}
"""The built-in satellite selection policies, keyed by their `--policy` name."""


def policy_named(word: str) -> SelectionPolicy:
    """Return the built-in selection policy with this name, or load one such as `mine.py:score`.

    Raises:
        NotFound: "bad-policy" for an unknown name.
        InputError: "bad-function" if the user's function cannot be loaded.
    """
    if is_function_name(word):
        return SelectionPolicy(load_function(word, "view"))
    if word not in POLICIES:
        raise not_found("bad-policy", "selection policy", word, POLICIES)
    return POLICIES[word]


def select(
    policy: SelectionPolicy, sky: SlotSky, now: Whereabouts, then: Whereabouts, current: IntArray
) -> IntArray:
    """Choose a satellite for each terminal for one time slot.

    Args:
        now: The terminals' positions at the start of the slot.
        then: The terminals' positions at the end of the slot.
        current: Each terminal's satellite in the previous slot, or `NONE`.

    Returns:
        The site index of each terminal's satellite, or `NONE` if no satellite is usable.

    Raises:
        InputError: "bad-function" if the policy's scores are not numbers or have the wrong shape.
    """
    sin_min = np.sin(np.radians(sky.min_elevation_deg))

    def lasts(satellites: IntArray) -> BoolArray:
        return np.asarray(sight(then, sky.finish_km, satellites)[0] >= sin_min)

    def choose(rows: IntArray, *also: tuple[Whereabouts, FloatArray]) -> None:
        tiles = _Tiles(now.up, rows)
        first, *later = (_SightLines(tiles.rows, *at) for at in ((now, sky.begin_km), *also))
        chosen[rows] = NONE
        for part, near in tiles.with_satellites(sky):
            view = TerminalView(tiles.rows[part], near, *first.to(part, near), sky, now, current)
            usable = view.sin_elevation >= sin_min
            for lines in later:
                usable &= lines.to(part, near)[0] >= sin_min
            chosen[view.terminals] = _best(policy, view, usable)

    chosen = np.full(current.size, NONE)
    if policy.keeps:
        chosen = np.where(lasts(current) & np.isfinite(sky.backhaul_ms[current]), current, NONE)
    choose(np.flatnonzero(chosen == NONE))
    # The chosen satellite rarely sets within the slot, so visibility at the end of the slot is
    # computed for all candidates only for the terminals where it does.
    choose(np.flatnonzero((chosen != NONE) & ~lasts(chosen)), (then, sky.finish_km))
    return chosen


def _best(policy: SelectionPolicy, view: TerminalView, usable: BoolArray) -> IntArray:
    """Return each terminal's highest-scoring usable satellite, or `NONE` if there is none.

    A score of minus infinity excludes a satellite.
    """
    answer = np.asarray(policy.score(view))
    if answer.shape in (usable.shape, usable.shape[1:]) and answer.dtype.kind in "biuf":
        scores = np.where(usable, answer, -np.inf)
        best = scores.argmax(axis=1)  # argmax returns the first NaN, if there is one
        score = scores[np.arange(best.size), best]
        if not np.isnan(score).any():
            return np.where(score > -np.inf, view.satellites[best], NONE)
    message = (
        f"a policy must return numbers without NaN in an array of shape {usable.shape}, like "
        f"view.elevation_deg; this one returned {answer.dtype} of shape {answer.shape}"
    )
    raise InputError("bad-function", message)


class _Tiles:
    """A spatial index of terminals. `rows` lists the terminal indices, sorted by
    geographic tile.
    """

    def __init__(self, up: FloatArray, rows: IntArray) -> None:
        cube = ((_take(up, rows) + 1) * (_TILES_ACROSS / 2 - 1e-9)).astype(np.int16)
        fine, coarse = ((x << 8) + (y << 4) + z for x, y, z in (cube.T, cube.T // 2))
        is_crowded = (np.bincount(fine) >= _ROWS_MIN)[fine]
        tile = np.where(is_crowded, fine, coarse + 4096)
        order = np.argsort(tile, kind="stable")
        self.rows = rows[order]
        self._up = _take(up, self.rows)
        self._firsts = np.flatnonzero(np.diff(tile[order], prepend=np.int16(-1)))

    def with_satellites(self, sky: SlotSky) -> Iterator[tuple[slice, IntArray]]:
        """Yield slices of `rows`, each with the satellites that those terminals might see.

        Satellites without a path to a gateway are omitted.
        """
        up = self._up
        firsts = self._firsts
        counts = np.diff(firsts, append=self.rows.size)
        centres = np.minimum.reduceat(up, firsts) + np.maximum.reduceat(up, firsts)
        centres /= np.linalg.norm(centres, axis=1, keepdims=True)
        cos = np.minimum.reduceat(_dots(up, np.repeat(centres.T, counts, axis=1).T), firsts)
        served = np.flatnonzero(np.isfinite(sky.backhaul_ms))
        radius_km = np.linalg.norm(sky.begin_km[served], axis=1)
        reach = _reach_rad(_LOWEST_KM, radius_km, sky.min_elevation_deg)
        reach += np.radians(_TILT_DEG)
        # A satellite may be visible in a tile if cos(angle) >= cos(reach + tile radius). The
        # angle-sum identity turns that test into one dot product per satellite and tile.
        circles = np.array([*sky.begin_km[served].T / radius_km, -np.cos(reach), np.sin(reach)])
        tiles = np.column_stack([centres, cos, np.sqrt(np.maximum(1 - cos**2, 0))])
        for first, count, margin in zip(firsts, counts, _products(tiles, circles), strict=True):
            near = served[margin >= 0]
            end = first + count
            for begin in range(first, end if near.size else first, _ROWS_MAX):
                yield slice(begin, min(begin + _ROWS_MAX, end)), near


def _products(rows: FloatArray, columns: FloatArray) -> Iterator[FloatArray]:
    """Yield the rows of `rows @ columns`, computed in chunks to limit memory use."""
    for first in range(0, len(rows), 16):
        yield from rows[first : first + 16] @ columns


def _reach_rad(ground_km: Any, orbit_km: Any, elevation_deg: float) -> FloatArray:
    """Return the angular radius of a satellite's footprint, measured at the Earth's centre.

    Args:
        ground_km: The terminal's distance from the Earth's centre.
        orbit_km: The satellite's distance from the Earth's centre.
        elevation_deg: The minimum elevation, which defines the edge of the footprint.
    """
    elevation = np.radians(elevation_deg)
    cos = np.minimum(ground_km * np.cos(elevation) / orbit_km, 1)
    return np.asarray(np.arccos(cos) - elevation)


class _SightLines:
    """Ranges and elevations from many terminals to many satellites, computed as matrix products.

    For a terminal at p with zenith u and a satellite at s, the squared range is s.s - 2 p.s + p.p,
    and the satellite's height above the horizon plane is u.s - u.p. Each is the dot product of a
    vector that depends only on the terminal and one that depends only on the satellite.
    """

    def __init__(self, terminals: IntArray, where: Whereabouts, s: FloatArray) -> None:
        u = _take(where.up, terminals)
        p = _take(where.position_km, terminals)
        self._range_rows = np.vstack([p.T, _dots(p, p), np.ones(len(p))]).T
        self._height_rows = np.vstack([u.T, _dots(u, p)]).T
        self._range_columns = np.vstack([-2 * s.T, np.ones(len(s)), _dots(s, s)])
        self._height_columns = np.vstack([s.T, -np.ones(len(s))])

    def to(self, part: slice, satellites: IntArray) -> tuple[FloatArray, FloatArray]:
        """Return sine of elevation and range in km from a slice of terminals to each satellite."""
        range_km = self._range_rows[part] @ self._range_columns.take(satellites, axis=1)
        sin = self._height_rows[part] @ self._height_columns.take(satellites, axis=1)
        sin /= np.sqrt(range_km, out=range_km)
        return sin, range_km


def sight(
    where: Whereabouts, sites_km: FloatArray, satellite: IntArray
) -> tuple[FloatArray, FloatArray]:
    """Return the sine of the elevation and the range in km from terminal i to `satellite[i]`."""
    line = _take(sites_km, satellite) - where.position_km
    range_km = np.sqrt(_dots(line, line))
    return _dots(line, where.up) / range_km, range_km


def _take(vectors: FloatArray, rows: IntArray) -> FloatArray:
    """Select rows of `vectors`, keeping the column-major layout that `Whereabouts` uses."""
    return vectors.T.take(rows, axis=1).T


def _dots(a: FloatArray, b: FloatArray) -> FloatArray:
    return np.asarray(np.einsum("ij,ij->i", a, b))
