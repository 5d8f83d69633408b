"""Which satellite a terminal takes: the `TerminalView` that a policy sees, and the policies.

A policy scores all satellites for some terminals at once. Each terminal takes the best one that is
in view for the whole slot. Terminals are grouped in tiles of the globe, and a tile sees only the
satellites near it, so that 100,000 terminals choose in tens of milliseconds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np

from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.intake.functions import is_function_name
from meshd.kernels.graph import BoolArray
from meshd.names import not_found
from protocols.errors import InputError
from protocols.types import SPEED_OF_LIGHT_KM_S
from sim.research.inputs import load_function
from sim.research.tracks import Whereabouts

NONE = -1
"""The satellite of a terminal that has none."""

LIGHT_KM_MS = SPEED_OF_LIGHT_KM_S / 1e3

_LOWEST_KM = 6_355.0
_TILT_DEG = 0.2
"""No terminal is nearer to the Earth's centre, and no zenith further off the line from there."""

_TILES_ACROSS = 12
"""Tiles are cubes of a twelfth of the Earth's diameter: 1,060 km."""
_ROWS_MIN = 150
"""Tiles with fewer terminals join their neighbours: a view costs as much as 150 rows of it."""
_ROWS_MAX = 1_024
"""Terminals of one view, so that its arrays stay in the processor's cache."""


@dataclass(frozen=True, slots=True, eq=False)
class SlotSky:
    """The satellites during one slot, by site, in the Earth-fixed frame."""

    length_s: float
    begin_km: FloatArray
    finish_km: FloatArray
    backhaul_ms: FloatArray
    """One way to the quickest gateway; infinite without a way."""
    load: IntArray
    """Terminals in the slot before."""
    min_elevation_deg: float
    generator: np.random.Generator


@dataclass(frozen=True, eq=False)
class TerminalView:
    """Some terminals (rows) and satellites (columns) at the begin of a slot.

    Arrays have both axes, except those of satellites alone: `backhaul_ms` and `load`.
    """

    terminals: IntArray
    satellites: IntArray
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
        """From each satellite to its quickest gateway, one way."""
        return self._sky.backhaul_ms[self.satellites]

    @property
    def load(self) -> IntArray:
        """The terminals of each satellite in the slot before."""
        return self._sky.load[self.satellites]

    @property
    def is_current(self) -> BoolArray:
        return np.asarray(self._current[self.terminals, None] == self.satellites)

    @property
    def random(self) -> FloatArray:
        """Uniform in [0, 1), by the seed of the study."""
        return self._sky.generator.random((self.terminals.size, self.satellites.size))

    @cached_property
    def remaining_s(self) -> FloatArray:
        """Until the satellite sets, if it goes on along a great circle and the terminal rests."""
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
    """One that `keeps` is asked only for terminals whose satellite will not last the slot."""

    score: Callable[[TerminalView], Any]
    keeps: bool = False


POLICIES = {
    "highest": SelectionPolicy(lambda view: view.sin_elevation),
    "quickest": SelectionPolicy(lambda view: -view.range_km / LIGHT_KM_MS - view.backhaul_ms),
    "random": SelectionPolicy(lambda view: view.random),
    "sticky": SelectionPolicy(lambda view: view.sin_elevation, keeps=True),
    "longest": SelectionPolicy(lambda view: view.remaining_s, keeps=True),
}


def policy_named(word: str) -> SelectionPolicy:
    """A built-in policy or `mine.py:score`. Raises "bad-policy" or "bad-function"."""
    if is_function_name(word):
        return SelectionPolicy(load_function(word, "view"))
    if word not in POLICIES:
        raise not_found("bad-policy", "policy of terminals", word, POLICIES)
    return POLICIES[word]


def select(
    policy: SelectionPolicy, sky: SlotSky, now: Whereabouts, then: Whereabouts, current: IntArray
) -> IntArray:
    """The satellite of each terminal for a slot from `now` to `then`, or NONE.

    Raises InputError "bad-function" for scores that are no numbers of the view's shape.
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
    # Few first choices set within the slot, so the table of its finish is made only for those.
    choose(np.flatnonzero((chosen != NONE) & ~lasts(chosen)), (then, sky.finish_km))
    return chosen


def _best(policy: SelectionPolicy, view: TerminalView, usable: BoolArray) -> IntArray:
    """A score of minus infinity refuses a satellite."""
    answer = np.asarray(policy.score(view))
    if answer.shape in (usable.shape, usable.shape[1:]) and answer.dtype.kind in "biuf":
        scores = np.where(usable, answer, -np.inf)
        best = scores.argmax(axis=1)  # the first NaN, if there is one
        score = scores[np.arange(best.size), best]
        if not np.isnan(score).any():
            return np.where(score > -np.inf, view.satellites[best], NONE)
    message = (
        f"a policy returns a number, not NaN, for each of {usable.shape} terminals and satellites, "
        f"as view.elevation_deg does; this one returned {answer.dtype} of shape {answer.shape}"
    )
    raise InputError("bad-function", message)


class _Tiles:
    """Some terminals, as `rows` in the order of their tiles."""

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
        """Parts of `rows`, each with the satellites that have a gateway and may be in its view."""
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
        # cos(angle) >= cos(reach + spread), as one product of a satellite's row and a tile's.
        circles = np.array([*sky.begin_km[served].T / radius_km, -np.cos(reach), np.sin(reach)])
        tiles = np.column_stack([centres, cos, np.sqrt(np.maximum(1 - cos**2, 0))])
        for first, count, margin in zip(firsts, counts, _products(tiles, circles), strict=True):
            near = served[margin >= 0]
            end = first + count
            for begin in range(first, end if near.size else first, _ROWS_MAX):
                yield slice(begin, min(begin + _ROWS_MAX, end)), near


def _products(rows: FloatArray, columns: FloatArray) -> Iterator[FloatArray]:
    """The rows of a product of matrices, which may be too large to hold at once."""
    for first in range(0, len(rows), 16):
        yield from rows[first : first + 16] @ columns


def _reach_rad(ground_km: Any, orbit_km: Any, elevation_deg: float) -> FloatArray:
    """The angle at the Earth's centre within which a satellite stands at least so high."""
    elevation = np.radians(elevation_deg)
    cos = np.minimum(ground_km * np.cos(elevation) / orbit_km, 1)
    return np.asarray(np.arccos(cos) - elevation)


class _SightLines:
    """Between terminals at p, with the zenith u, and satellites at s.

    The square of the range is s.s - 2 p.s + p.p, and the height over the horizon u.s - u.p: each a
    product of a row of the terminal and a column of the satellite.
    """

    def __init__(self, terminals: IntArray, where: Whereabouts, s: FloatArray) -> None:
        u = _take(where.up, terminals)
        p = _take(where.position_km, terminals)
        self._range_rows = np.vstack([p.T, _dots(p, p), np.ones(len(p))]).T
        self._height_rows = np.vstack([u.T, _dots(u, p)]).T
        self._range_columns = np.vstack([-2 * s.T, np.ones(len(s)), _dots(s, s)])
        self._height_columns = np.vstack([s.T, -np.ones(len(s))])

    def to(self, part: slice, satellites: IntArray) -> tuple[FloatArray, FloatArray]:
        """The sine of the elevation and the range, of a part of the terminals and satellites."""
        range_km = self._range_rows[part] @ self._range_columns.take(satellites, axis=1)
        sin = self._height_rows[part] @ self._height_columns.take(satellites, axis=1)
        sin /= np.sqrt(range_km, out=range_km)
        return sin, range_km


def sight(
    where: Whereabouts, sites_km: FloatArray, satellite: IntArray
) -> tuple[FloatArray, FloatArray]:
    """The sine of the elevation and the range, of one satellite from each terminal."""
    line = _take(sites_km, satellite) - where.position_km
    range_km = np.sqrt(_dots(line, line))
    return _dots(line, where.up) / range_km, range_km


def _take(vectors: FloatArray, rows: IntArray) -> FloatArray:
    """With contiguous columns, as in `Whereabouts`."""
    return vectors.T.take(rows, axis=1).T


def _dots(a: FloatArray, b: FloatArray) -> FloatArray:
    return np.asarray(np.einsum("ij,ij->i", a, b))
