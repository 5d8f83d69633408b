"""Laser links selected by a user-defined function, `def links(sky, at) -> pairs`.

The function is called at every multiple of the policy's step, and its pairs stay selected until the
next call. Its `sky` argument is a `SkyView`. `own_runs` calls the function, validates the results
and merges them into time intervals.
"""

from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any

import numpy as np

from meshd.base.intake.functions import UserFunction
from meshd.orbits.contacts.intervals import NO_INTERVALS, Intervals, is_member, sorted_intervals
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.frames import latitudes_deg
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from protocols.types import Instant

PARAMETERS = ("sky", "at")
"""The names of the parameters that a user-defined link function is called with."""


class SkyView:
    """The view of a constellation that a user-defined link function receives as `sky`.

    Satellites are numbered from 0 in the order of `names`. Instants are in nanoseconds.
    """

    def __init__(self, sky: Sky, policy: LinkPolicy) -> None:
        self._sky = sky
        self._policy = policy
        self.names = tuple(sky.names[: sky.n_satellites])
        """The name of each satellite."""
        self.terminals = policy.terminals
        """The number of laser terminals, and thus the maximum number of links, per satellite."""

    @cached_property
    def slots(self) -> dict[tuple[int, int, int], int]:
        """The satellite number at each (shell, plane, slot), all counted from 0.

        The dict is empty for a real catalogue, which has no slots.
        """
        places = (
            (number, plane, slot)
            for number, shell in enumerate(self._sky.shells)
            for plane in range(shell.planes)
            for slot in range(shell.slots)
        )
        return {place: satellite for satellite, place in enumerate(places)}

    @property
    def shells(self) -> tuple[Any, ...]:
        """The Walker shells, each with `planes`, `slots`, `altitude_km` and `inclination_deg`."""
        return self._sky.shells

    def positions(self, at: Instant) -> FloatArray:
        """Return the inertial positions of all satellites in km, of shape (satellites, 3).

        A satellite whose orbit cannot be propagated to `at` has NaN coordinates.
        """
        return self._sky.states(at)[0][: len(self.names)]

    def velocities(self, at: Instant) -> FloatArray:
        """Return the inertial velocities of all satellites in km/s, of shape (satellites, 3)."""
        return self._sky.states(at)[1][: len(self.names)]

    def latitudes(self, at: Instant) -> FloatArray:
        """Return the geocentric latitude of each satellite in degrees."""
        return latitudes_deg(self.positions(at))

    def in_sight(self, at: Instant, nearest: int = 12) -> list[tuple[int, int, float]]:
        """Return the pairs of nearby satellites that can see each other, shortest first.

        Each satellite is paired with its `nearest` closest neighbours. Pairs that the Earth blocks
        or that violate the policy's range limits are then dropped.

        Returns:
            Tuples (a, b, distance in km), with a < b.
        """
        from scipy.spatial import cKDTree  # imported late because the import takes 0.2 s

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
        # Sort by whole metres: a shell has many equal distances, whose last bits vary between CPUs.
        rows = np.flatnonzero(fits)[np.argsort(np.round(km[fits], 3), kind="stable")]
        return list(
            zip(a[rows].tolist(), b[rows].tolist(), km[rows].round(3).tolist(), strict=True)
        )


def own_runs(sky: Sky, policy: LinkPolicy, start: Instant, end: Instant) -> Intervals:
    """Call the user's link function at each step of [start, end), and return its pairs' intervals.

    A pair of satellites (a, b) has the key `a * n + b`, where n is the number of satellites.

    Raises:
        InputError: "bad-function" if the function raises an exception, returns invalid pairs or is
            not deterministic.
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
    """A freshly loaded instance of the user's link function, whose results are validated.

    Calling it returns the selected pairs (a, b) as sorted, unique keys `a * n + b`.
    """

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
            raise self._error(
                at, f"returned {answer!r:.60}, where pairs of satellites are expected"
            )
        table = self._table(pairs, at)
        keys = _keys(table[:, 0], table[:, 1], n)
        links = np.bincount(np.concatenate(_pairs_of(keys, n)), minlength=n)
        if links.max() > view.terminals:
            most = f"{links.max()} links, and it has {view.terminals} terminals"
            advice = "choose fewer, or set terminals (8 at most)"
            raise self._error(at, f"gave {view.names[links.argmax()]} {most}: {advice}")
        return keys

    def confirm(self, at: Instant, chosen: IntArray) -> None:
        """Raise InputError unless this instance also selects the pairs `chosen` at `at`.

        Daemons start at different times and must still agree, so the function must be stateless.
        """
        if not np.array_equal(self(at), chosen):
            rule = "it must depend on its arguments alone, not on chance, clocks or earlier calls"
            raise self._error(at, f"gave other pairs when it was asked again: {rule}")

    def _table(self, pairs: list[Any], at: Instant) -> IntArray:
        """Validate the pairs that the function returned, and convert them to an (m, 2) array."""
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
    """Return whether a value from a user's function is an integer site index in `range(count)`."""
    return (
        isinstance(value, int | np.integer)
        and not isinstance(value, bool)
        and 0 <= int(value) < count
    )


def _keys(a: IntArray, b: IntArray, n: int) -> IntArray:
    return np.unique(np.minimum(a, b) * n + np.maximum(a, b))


def _pairs_of(keys: IntArray, n: int) -> tuple[IntArray, IntArray]:
    return keys // n, keys % n
