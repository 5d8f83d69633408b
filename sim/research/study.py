"""A `Study`: a sky with its link policy over a span of time, opened as `meshd route` opens it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TypeAlias

import numpy as np

from meshd.contacts import ContactPlan, LinkPolicy
from meshd.contacts.trajectory import FloatArray
from meshd.kernels.graph import ContactMultigraph
from meshd.names import fold
from meshd.offline import OfflineContext, OfflineSource
from meshd.routing.answer import links_span
from meshd.routing.graph import graph_of
from meshd.sky import GroundStation, Sky, parse_duration, parse_time
from meshd.sky.frames import latitudes_deg
from meshd.sky.places import place_in
from meshd.sky.stations import to_fixed
from protocols.errors import InputError
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant

EPOCH = "2026-01-01T12:00:00Z"
"""Where a study of a preset begins, as a scenario does: the same command has the same result."""

Advance: TypeAlias = Callable[[float], None]
"""Is told the share of the work that is done."""


@dataclass(frozen=True)
class Study:
    """An opened sky, and the span [start, end)."""

    context: OfflineContext
    start: Instant
    end: Instant

    @property
    def places(self) -> tuple[str, ...]:
        """The names of the places that it was opened for."""
        return self.context.names

    @property
    def sky(self) -> Sky:
        """Raises InputError "no-sky" for an imported plan."""
        if self.context.loaded is None:
            message = "this needs orbits, and a plan has none: give --constellation or --catalog"
            raise InputError("no-sky", message)
        return self.context.loaded.sky

    @property
    def has_orbits(self) -> bool:
        return self.context.loaded is not None

    @property
    def policy(self) -> LinkPolicy:
        assert self.context.policy is not None
        return self.context.policy

    @cached_property
    def plan(self) -> ContactPlan:
        """It goes on for what is under way at the end: a routing rule follows it to its target."""
        return self.plan_over(self.start, self.end + 5 * SECOND)

    def plan_over(self, start: Instant, end: Instant) -> ContactPlan:
        """The plan of the same sky for another span."""
        return self.context.plan(start, end)

    def site_of(self, place: str) -> int:
        """The site of a name, a city's other name or a point. Raises NotFound "unknown-site"."""
        if not self.has_orbits:
            return self.plan.index_of(place)
        found = place_in(self.sky, place)
        return found if isinstance(found, int) else self.sky.index_of(found.name)

    @property
    def graph(self) -> ContactMultigraph:
        """Of a study with orbits."""
        graph = graph_of(self.plan)
        assert graph is not None
        return graph

    def with_stations(self, stations: Sequence[GroundStation]) -> Study:
        """With more stations. One that has the name of a station of the sky is that one."""
        own = {fold(station.name) for station in self.sky.stations}
        more = [station for station in stations if fold(station.name) not in own]
        sky = self.sky.with_stations((*self.sky.stations, *more))
        assert self.context.loaded is not None
        context = replace(self.context, loaded=replace(self.context.loaded, sky=sky))
        return replace(self, context=context)

    def instants(self, step: Duration, count_max: int) -> range:
        """The start and each step after it. Raises InputError "bad-step"."""
        if step < MILLISECOND or -(-(self.end - self.start) // step) > count_max:
            message = f"a step is 1ms or more, and there are at most {count_max:,} of them"
            raise InputError("bad-step", f"{message}: give a longer one, or a shorter --for")
        return range(self.start, self.end, step)

    def fixed_positions_km(self, at: Instant) -> FloatArray:
        """Earth-fixed positions of all sites, (sites, 3)."""
        assert self.plan.trajectory is not None
        inertial = self.plan.trajectory.positions_km(at)
        return np.asarray(to_fixed(inertial[None], np.array([at], dtype=np.int64))[0])

    def map_points(self, at: Instant) -> FloatArray:
        """Longitude and geocentric latitude of all sites in degrees, (sites, 2)."""
        fixed = self.fixed_positions_km(at)
        longitudes = np.degrees(np.arctan2(fixed[:, 1], fixed[:, 0]))
        return np.column_stack([longitudes, latitudes_deg(fixed)])


def open_study(
    source: OfflineSource, places: Sequence[str] = (), at: str | None = None, duration: str = "1s"
) -> Study:
    """Load a sky with stations at these places, and warn of what is doubtful in it.

    Without `at` a catalogue begins at its newest elements. Raises what `OfflineSource.open` does.
    """
    length = links_span(duration)
    context = source.open(places)
    start = _first_instant(context)
    start = parse_time(at, start) if at else start
    start += -start % MILLISECOND  # as the command that repeats it says
    context.report_source(start, length)
    return Study(context, start, context.end_of(start, length))


def _first_instant(context: OfflineContext) -> Instant:
    if context.loaded is None or context.loaded.sky.wiring is not None:
        return context.now
    epochs = context.loaded.sky.satellites.epochs()
    return parse_time(EPOCH) if epochs is None else int(epochs.max()) // MINUTE * MINUTE


def parse_step(text: str) -> Duration:
    """Raises InputError "bad-duration" or "bad-step"."""
    step = parse_duration(text)
    if step <= 0 or step % MILLISECOND:
        raise InputError("bad-step", f"a step is whole milliseconds, 1ms or more, not {text}")
    return step


def ignore_progress(share: float) -> None:
    """The `Advance` of callers that show none."""


def part_of(advance: Advance, number: int, count: int) -> Advance:
    """For one of so many equal parts of the work, counted from 0."""
    return lambda share: advance((number + share) / count)
