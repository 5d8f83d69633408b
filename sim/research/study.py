"""The common input of all studies: a constellation and its link policy over a time span.

`open_study` loads the constellation from the same options as `meshd route`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TypeAlias

import numpy as np

from meshd.base.names import fold
from meshd.host.adapters.terminal import print_warning
from meshd.host.offline import OfflineContext, OfflineSource
from meshd.orbits.contacts import ContactPlan, LinkPolicy
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.kernels.graph import ContactMultigraph
from meshd.orbits.sky import GroundStation, Sky, parse_duration, parse_time
from meshd.orbits.sky.frames import latitudes_deg
from meshd.orbits.sky.places import place_in
from meshd.orbits.sky.stations import to_fixed
from meshd.queries.answer import links_span
from meshd.queries.interchange.imported import two_way
from meshd.routing.graph import graph_of
from protocols.errors import InputError
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant

EPOCH = "2026-01-01T12:00:00Z"
"""Default start time for studies of a preset constellation.

It is fixed, as in scenarios, so that the same command always gives the same result.
"""

Advance: TypeAlias = Callable[[float], None]
"""A progress callback, called with the fraction of the work that is done, from 0 to 1."""


@dataclass(frozen=True)
class Study:
    """A loaded constellation or imported contact plan, and the time span [start, end) to study."""

    context: OfflineContext
    start: Instant
    end: Instant

    @property
    def places(self) -> tuple[str, ...]:
        """Names of the places that were passed to `open_study`, in the same order."""
        return self.context.names

    @property
    def sky(self) -> Sky:
        """The constellation's satellites and ground stations.

        Raises:
            InputError: "no-sky" if the study uses an imported contact plan, which has no orbits.
        """
        if self.context.loaded is None:
            message = (
                "this study needs orbits, which a plan lacks: use --constellation or --catalog"
            )
            raise InputError("no-sky", message)
        return self.context.loaded.sky

    @property
    def has_orbits(self) -> bool:
        """Whether the study has a constellation, as opposed to only an imported contact plan."""
        return self.context.loaded is not None

    @property
    def policy(self) -> LinkPolicy:
        assert self.context.policy is not None
        return self.context.policy

    @cached_property
    def plan(self) -> ContactPlan:
        """The contact plan for the study's span, plus 5 s.

        The extra time lets a routing rule follow a packet that is still in flight at the end of the
        span to its destination.
        """
        return self.plan_over(self.start, self.end + 5 * SECOND)

    def plan_over(self, start: Instant, end: Instant) -> ContactPlan:
        """Return the contact plan of the same constellation for a different time span.

        Of an imported plan, only the links that work in both directions are kept.
        """
        plan = self.context.plan(start, end)
        return plan if self.has_orbits else two_way(plan)

    def site_of(self, place: str) -> int:
        """Return the site index of a place, given by name, alternative city name or coordinates.

        Raises:
            NotFound: "unknown-site" if the study has no such site.
        """
        if not self.has_orbits:
            return self.plan.index_of(place)
        found = place_in(self.sky, place)
        return found if isinstance(found, int) else self.sky.index_of(found.name)

    @property
    def graph(self) -> ContactMultigraph:
        """The contact plan in the format of the routing kernels. Requires a study with orbits."""
        graph = graph_of(self.plan)
        assert graph is not None
        return graph

    def with_stations(self, stations: Sequence[GroundStation]) -> Study:
        """Return a copy with more ground stations, skipping any whose name already exists."""
        own = {fold(station.name) for station in self.sky.stations}
        more = [station for station in stations if fold(station.name) not in own]
        sky = self.sky.with_stations((*self.sky.stations, *more))
        assert self.context.loaded is not None
        context = replace(self.context, loaded=replace(self.context.loaded, sky=sky))
        return replace(self, context=context)

    def instants(self, step: Duration, count_max: int) -> range:
        """Return the sample times of the study, `step` apart and beginning at its start.

        Raises:
            InputError: "bad-step" if `step` is below 1 ms or gives more than `count_max` samples.
        """
        if step < MILLISECOND or -(-(self.end - self.start) // step) > count_max:
            message = f"a step must be at least 1ms, and at most {count_max:,} steps are allowed"
            raise InputError("bad-step", f"{message}: use a longer step or a shorter --for")
        return range(self.start, self.end, step)

    def fixed_positions_km(self, at: Instant) -> FloatArray:
        """Return the Earth-fixed positions of all sites at time `at`, with shape (sites, 3)."""
        assert self.plan.trajectory is not None
        inertial = self.plan.trajectory.positions_km(at)
        return np.asarray(to_fixed(inertial[None], np.array([at], dtype=np.int64))[0])

    def map_points(self, at: Instant) -> FloatArray:
        """Return longitude and geocentric latitude of all sites in degrees, with shape
        (sites, 2).
        """
        fixed = self.fixed_positions_km(at)
        longitudes = np.degrees(np.arctan2(fixed[:, 1], fixed[:, 0]))
        return np.column_stack([longitudes, latitudes_deg(fixed)])


def open_study(
    source: OfflineSource,
    places: Sequence[str] = (),
    at: str | None = None,
    duration: str = "1s",
    *,
    allow_lattice: bool = False,
) -> Study:
    """Load a constellation or plan for a study, and print warnings about questionable input.

    Errors from `OfflineSource.open` are passed on.

    Args:
        places: Places at which to add ground stations.
        at: The start time. By default a preset starts at `EPOCH`, and a catalogue at the epoch of
            its newest orbital elements.
        duration: The length of the study, such as "10m".
        allow_lattice: Whether to accept the link policy `lattice`, which has no contact plan.
    """
    length = links_span(duration)
    context = source.open(places, allow_lattice=allow_lattice)
    _check_modelled(context)
    start = replace(context, now=_first_instant(context)).at(at)
    start += -start % MILLISECOND  # the recorded command has millisecond precision
    context.report_source(start, length)
    return Study(context, start, context.end_of(start, length))


def _check_modelled(context: OfflineContext) -> None:
    """Refuse a policy, or warn of a plan, with links that the models of the studies lack."""
    policy = context.policy
    if policy and (policy.terrestrial_rate_bps or policy.up_bps != policy.down_bps):
        message = (
            "studies model neither terrestrial links nor different rates up and down: "
            "set only ground_rate_bps, or run a scenario"
        )
        raise InputError("bad-policy", message)
    if context.imported and not context.imported.plan.is_symmetric:
        print_warning("a study uses only two-way links, each at the lower of its two rates")


def _first_instant(context: OfflineContext) -> Instant:
    if context.loaded is None or context.loaded.sky.wiring is not None:
        return context.now
    epochs = context.loaded.sky.satellites.epochs()
    return parse_time(EPOCH) if epochs is None else int(epochs.max()) // MINUTE * MINUTE


def parse_step(text: str) -> Duration:
    """Parse a time step such as "100ms", which must be a positive whole number of milliseconds.

    Raises:
        InputError: "bad-duration" if the text is not a duration, else "bad-step" if it is invalid.
    """
    step = parse_duration(text)
    if step <= 0 or step % MILLISECOND:
        raise InputError(
            "bad-step", f"a step must be a whole number of ms, at least 1ms, not {text}"
        )
    return step


def ignore_progress(share: float) -> None:
    """Discard a progress update. This is the default progress callback."""


def part_of(advance: Advance, number: int, count: int) -> Advance:
    """Return a progress callback for part `number` (from 0) of `count` equal parts of the work."""
    return lambda share: advance((number + share) / count)
