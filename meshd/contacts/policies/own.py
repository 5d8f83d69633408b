"""Lasers that a function of the user chooses: `def links(sky, at) -> pairs`.

The function is called at each multiple of the policy's step, and its pairs hold until the next.
`SkyView` is what it sees. `own_runs` calls it, checks its answers, and joins them to intervals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any

import numpy as np

from meshd.contacts.intervals import NO_INTERVALS, Intervals, is_member, sorted_intervals
from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.intake.functions import UserFunction
from meshd.sky.frames import latitudes_deg
from meshd.sky.propagate import EARTH_RADIUS_KM
from meshd.sky.sky import Sky
from meshd.sky.timescale import format_time
from protocols.types import Instant

PARAMETERS = ("sky", "at")


class SkyView:
    """The satellites of a sky, numbered from 0 as in `names`. Instants are nanoseconds."""

    def __init__(self, sky: Sky, policy: LinkPolicy) -> None:
        self._sky = sky
        self._policy = policy
        self.names = sky.names[: sky.n_satellites]
        self.terminals = policy.terminals

    @cached_property
    def slots(self) -> dict[tuple[int, int, int], int]:
        """The satellite at each (shell, plane, slot), all from 0. Empty for a real catalogue."""
        places = (
            (number, plane, slot)
            for number, shell in enumerate(self._sky.shells)
            for plane in range(shell.planes)
            for slot in range(shell.slots)
        )
        return {place: satellite for satellite, place in enumerate(places)}

    @property
    def shells(self) -> tuple[Any, ...]:
        """Each with `planes`, `slots`, `altitude_km` and `inclination_deg`."""
        return self._sky.shells

    def positions(self, at: Instant) -> FloatArray:
        """Inertial, km, (satellites, 3). NaN for one that cannot be placed."""
        return self._sky.states(at)[0][: len(self.names)]

    def velocities(self, at: Instant) -> FloatArray:
        """Inertial, km/s, (satellites, 3)."""
        return self._sky.states(at)[1][: len(self.names)]

    def latitudes(self, at: Instant) -> FloatArray:
        """Geocentric, degrees."""
        return latitudes_deg(self.positions(at))

    def in_sight(self, at: Instant, nearest: int = 12) -> list[tuple[int, int, float]]:
        """(a, b, km) of each satellite and its nearest, a < b, the shortest first.

        Without pairs that the Earth or the limits of range keep apart.
        """
        from scipy.spatial import cKDTree  # 0.2 s

        positions = self.positions(at)
        policy = self._policy
        placed = np.flatnonzero(np.isfinite(positions).all(axis=1))
        if placed.size < 2:
            return []
        count = min(nearest + 1, placed.size)
        others = placed[cKDTree(positions[placed]).query(positions[placed], count)[1]].ravel()
        a, b = _pairs_of(_keys(np.repeat(placed, count), others, len(positions)), len(positions))
        away = positions[b] - positions[a]
        km = np.linalg.norm(away, axis=1)
        along = np.clip(-(positions[a] * away).sum(axis=1) / np.maximum(km, 1e-9) ** 2, 0, 1)
        height = np.linalg.norm(positions[a] + along[:, None] * away, axis=1) - EARTH_RADIUS_KM
        fits = (a != b) & (height >= policy.grazing_altitude_km) & (km >= policy.isl_range_min_km)
        fits &= km <= (policy.isl_range_max_km or np.inf)
        # By whole metres: shells have many equal distances, whose last bits differ by processor.
        rows = np.flatnonzero(fits)[np.argsort(np.round(km[fits], 3), kind="stable")]
        return list(
            zip(a[rows].tolist(), b[rows].tolist(), km[rows].round(3).tolist(), strict=True)
        )


def own_runs(sky: Sky, policy: LinkPolicy, start: Instant, end: Instant) -> Intervals:
    """The pairs that the function chooses over a span, as a * n + b, and from when to when.

    Raises InputError "bad-function".
    """
    assert policy.links is not None
    steps = range(start - start % policy.step_ns, end, policy.step_ns)
    choose = _Chooser(policy.links, SkyView(sky, policy))
    linked = since = NO_INTERVALS.pair
    parts = []
    for number, at in enumerate(steps):
        chosen = choose(at)
        if number in (0, 1, len(steps) - 1):
            _Chooser(policy.links, SkyView(sky, policy)).confirm(at, chosen)
        stays = is_member(linked, chosen)
        parts.append(Intervals(linked[~stays], since[~stays], np.full((~stays).sum(), at)))
        began = np.full(chosen.size, at)
        began[np.searchsorted(chosen, linked[stays])] = since[stays]
        linked = chosen
        since = began
    last = Intervals(linked, since, np.full(linked.size, steps[-1] + policy.step_ns))
    return sorted_intervals(*parts, last)


class _Chooser:
    """The function, freshly loaded. Its answers are sorted keys, each once."""

    def __init__(self, function: UserFunction, view: SkyView) -> None:
        self._function = function
        self._view = view
        self._call: Callable[[SkyView, Instant], Any] = function.load(*PARAMETERS)

    def __call__(self, at: Instant) -> IntArray:
        view = self._view
        n = len(self._view.names)
        with self._function.running(lambda: f"at {format_time(at)}"):
            answer = self._call(view, at)
            pairs = list(answer) if isinstance(answer, Iterable) else None
        if pairs is None:
            raise self._error(at, f"returned {answer!r:.60}, where pairs of satellites are due")
        table = self._table(pairs, at)
        keys = _keys(table[:, 0], table[:, 1], n)
        links = np.bincount(np.concatenate(_pairs_of(keys, n)), minlength=n)
        if links.max() > view.terminals:
            most = f"{links.max()} links, and it has {view.terminals} terminals"
            advice = "choose fewer, or set terminals (8 at most)"
            raise self._error(at, f"gave {view.names[links.argmax()]} {most}: {advice}")
        return keys

    def confirm(self, at: Instant, chosen: IntArray) -> None:
        """Daemons start at different times, and must choose alike."""
        if not np.array_equal(self(at), chosen):
            rule = "it must depend on its arguments alone, not on chance, clocks or earlier calls"
            raise self._error(at, f"gave other pairs when it was asked again: {rule}")

    def _table(self, pairs: list[Any], at: Instant) -> IntArray:
        n = len(self._view.names)
        try:
            table = np.array(pairs or np.empty((0, 2), np.int64))
        except ValueError:
            table = np.empty(0)
        if table.dtype.kind in "iu" and table.shape[1:] == (2,):
            wrong = ((table < 0) | (table >= n)).any(axis=1) | (table[:, 0] == table[:, 1])
            if not wrong.any():
                return table.astype(np.int64)
        for pair in pairs:
            ends = list(pair) if isinstance(pair, Iterable) else []
            is_pair = len(ends) == 2 and all(is_site(end, n) for end in ends)
            if not is_pair or ends[0] == ends[1]:
                due = f"two different satellites, by their numbers from 0 to {n - 1}"
                raise self._error(at, f"gave {pair!r:.60}; a pair is {due}")
        return np.array([list(pair) for pair in pairs], np.int64)

    def _error(self, at: Instant, message: str) -> Exception:
        return self._function.error(f"at {format_time(at)} {message}")


def is_site(value: Any, count: int) -> bool:
    """Whether a user's function has named one of so many sites."""
    return (
        isinstance(value, int | np.integer)
        and not isinstance(value, bool)
        and 0 <= int(value) < count
    )


def _keys(a: IntArray, b: IntArray, n: int) -> IntArray:
    return np.unique(np.minimum(a, b) * n + np.maximum(a, b))


def _pairs_of(keys: IntArray, n: int) -> tuple[IntArray, IntArray]:
    return keys // n, keys % n
