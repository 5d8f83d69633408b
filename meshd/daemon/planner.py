"""The sky that a configuration names, and contact plans that stay ahead of the clock."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from meshd.adapters.sky_files import load_sky, load_stations
from meshd.adapters.user_files import with_user_functions
from meshd.config import Config
from meshd.contacts import ContactPlan, LinkPolicy, build_plan, policy_with, rules_of
from meshd.contacts.plan_builder import sky_of, update_plan
from meshd.core.ports import ClockPort
from meshd.routing.own_rule import check_rule
from meshd.sky import Sky
from meshd.sky.element_schedule import TICK_NS, ElementSchedule, ElementUpdate
from meshd.sky.elements import Elements
from meshd.sky.propagate import Sgp4
from meshd.sky.rules import SKY_RULES
from meshd.sky.sources import LoadedSky, sky_from_constellation
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, Instant

WINDOW_NS = 40 * MINUTE
WINDOW_SMALL_NS = 4 * HOUR
"""A plan reaches this far from the start of its tick; half way through the next takes over."""

SMALL = 2_000
"""A sky with so many satellites and stations at most is planned for hours: it takes half a second,
and routes are found as quickly. Not with links of the user's own, which take a call for each step.
"""

PLANS_MAX = 4
SKIES_MAX = 16

MENDED_MAX = 40
"""Above so many changed satellites a plan is built anew: each costs some 50 ms of a large sky."""

LINK_RULES = (
    "isl",
    "routing",
    "terminals",
    "min_elevation_deg",
    "cross_plane_latitude_max_deg",
    "ground",
    "antennas",
)
"""Fields of a configuration by which the link policy differs from what suits the sky."""


class PendingUpdates:
    """The updates of a sky that were accepted, and a way to wait for the next."""

    def __init__(self, updates: tuple[ElementUpdate, ...] = ()) -> None:
        self.updates = updates
        self.news = trio.Event()
        """Set when updates have been accepted; then there is another."""
        self.rules_since: Instant | None = 0
        """From when the mesh plans by rules 2; None while it stays with 1 (`sky_rules.py`)."""
        self._skies: dict[tuple[str, Instant | None, Instant], Sky] = {}

    def take(self, updates: tuple[ElementUpdate, ...]) -> None:
        """From now on these are the updates."""
        self.updates = updates
        self._skies = {}
        self.wake()

    def wake(self) -> None:
        """Have the planner look again, at the updates and at the clock."""
        self.news.set()
        self.news = trio.Event()

    def sky_at(self, first: Sky, at: Instant) -> Sky:
        """What a sky has become by an instant."""
        past = max((u.at for u in self.updates if u.at <= at), default=None)
        if len(self._skies) > SKIES_MAX:
            self._skies = {}
        key = (first.digest, past, at // TICK_NS if first.history else 0)
        skies = self._skies
        if key not in skies:
            skies[key] = ElementSchedule(_of_tick(first, at), self.updates).sky_at(at)
        return skies[key]


def _of_tick(sky: Sky, at: Instant) -> Sky:
    """With one set a satellite: that of the tick, so that all nodes change over together."""
    tick = at - at % TICK_NS
    return sky.during(tick, tick + 1)


@dataclass(frozen=True, slots=True)
class PlanSource:
    """What a node predicts from: all nodes of a mesh must have the same."""

    sky: Sky
    policy: LinkPolicy
    loaded: LoadedSky | None = None
    """The same sky, with the files it was read from."""

    updates: PendingUpdates = field(default_factory=PendingUpdates)
    """What was accepted to change the sky as time passes."""

    first_rules: PlanSource | None = None
    """The same files by rules 1, where that makes a difference and the mesh may need them."""

    @property
    def ids(self) -> tuple[str, str]:
        """What neighbours compare."""
        return self.sky.digest, self.policy.code

    def _by_rules(self, at: Instant) -> PlanSource:
        since = self.updates.rules_since
        return self.first_rules or self if since is None or at < since else self

    def at(self, instant: Instant) -> PlanSource:
        """The sky and policy that count at an instant."""
        source = self._by_rules(instant)
        return PlanSource(self.updates.sky_at(source.sky, instant), source.policy)

    def over(self, start: Instant, end: Instant) -> PlanSource:
        """The same for a question about a span: with the later sets of its files too."""
        source = self._by_rules(start)
        if not source.sky.history:
            return self.at(start)
        schedule = ElementSchedule(source.sky.during(start, end), self.updates.updates)
        return PlanSource(schedule.sky_at(start), source.policy)

    def has_later_sets(self, start: Instant, end: Instant) -> bool:
        """Whether its files have elements that count in a span, and not at its first tick."""
        epochs = (e.epoch for sets in self._by_rules(start).sky.history.values() for e in sets[1:])
        return any(start - start % TICK_NS < epoch < end for epoch in epochs)

    def filed_sky(self, at: Instant) -> Sky:
        """The sky of an instant by its files alone."""
        return _of_tick(self._by_rules(at).sky, at)

    def next_change(self, at: Instant) -> Instant | None:
        """The first instant after this one at which other elements or rules count."""
        epochs = (e.epoch for sets in self.sky.history.values() for e in sets[1:])
        changes = [-(-epoch // TICK_NS) * TICK_NS for epoch in epochs]
        changes += [self.updates.rules_since or 0, *(u.at for u in self.updates.updates)]
        return min((change for change in changes if change > at), default=None)

    def warnings(self, at: Instant) -> list[str]:
        """What people should know before they believe this sky at an instant, in lines."""
        return self.loaded.during(at, (1 << 63) - 1).warnings(at) if self.loaded else []


def plan_source_of(config: Config, *, both_rules: bool = False) -> PlanSource | None:
    """The sky and link policy a configuration names; None for a node under no sky.

    Raises InputError for a file that cannot be used, NotFound for an unknown preset or city.
    """
    stations = load_stations(config.stations)
    if not (config.constellation or config.catalog):
        return None
    values = {name: getattr(config, name) for name in LINK_RULES}
    given = rules_of(config.link) | {k: v for k, v in values.items() if v not in ("", None)}
    given = with_user_functions(given)
    preset = (
        sky_from_constellation(config.constellation, stations) if config.constellation else None
    )

    def by(rules: int) -> PlanSource:
        loaded = preset or load_sky(config.catalog, stations, rules)
        return PlanSource(loaded.sky, policy_with(loaded.sky, given | {"rules": rules}), loaded)

    source = by(given.get("rules", SKY_RULES))
    with suppress(InputError):  # then no daemon of release 0.1.0 has this sky
        if both_rules and "rules" not in given and (first := by(1)).ids != source.ids:
            return replace(source, first_rules=first)
    return source


class ContactPlanner:
    """Contact plans by window, built in a thread, one for all daemons of the process."""

    def __init__(self) -> None:
        self._plans: dict[tuple[str, str, Instant], ContactPlan] = {}
        self._building = trio.Lock()

    async def ahead(
        self, source: PlanSource | None, clock: ClockPort
    ) -> AsyncGenerator[ContactPlan, None]:
        """One plan after another, each before the last runs out; none without a sky.

        Where new elements come to count inside a plan, the one that has them takes its place.
        """
        while source is not None:
            since = clock.now()
            plan = await self.at(source, since)
            yield plan
            end = plan.start + (plan.end - plan.start) // 2
            while clock.now() < end:
                news = source.updates.news
                now = clock.now()
                if await self._is_old(plan, source, now):  # what all others plan by came late
                    plan = await self.changed(plan, source, now)
                    since = now
                    yield plan
                    continue
                change = source.next_change(since)
                if change is None or change > end:
                    await _until(clock, end, news)
                    continue
                changed = await self.changed(plan, source, change)
                await _until(clock, change, news)
                if clock.now() >= change:
                    plan = changed
                    since = change
                    yield plan

    async def _is_old(self, plan: ContactPlan, source: PlanSource, now: Instant) -> bool:
        if not (source.updates.updates or source.first_rules or source.sky.history):
            return False
        return (await trio.to_thread.run_sync(source.at, now)).ids != (
            plan.sky_digest,
            plan.policy_code,
        )

    async def changed(self, plan: ContactPlan, source: PlanSource, at: Instant) -> ContactPlan:
        """The plan of the same window by the elements that count at an instant."""
        source = await trio.to_thread.run_sync(source.at, at)
        key = (source.sky.digest, source.policy.code, plan.start)
        return await self._built(key, partial(_renewed, plan, source.sky, source.policy))

    async def at(self, source: PlanSource, now: Instant) -> ContactPlan:
        """The plan whose tick `now` is in. The loop goes on while it is built."""
        source = await trio.to_thread.run_sync(source.at, now)
        start = now - now % TICK_NS
        key = (source.sky.digest, source.policy.code, start)
        # It goes on from the newest plan of the same sky: states are not made twice.
        last = next((p for k, p in reversed(self._plans.items()) if k[:2] == key[:2]), None)
        small = len(source.sky.names) <= SMALL and source.policy.links is None
        window = (start, start + (WINDOW_SMALL_NS if small else WINDOW_NS))
        return await self._built(key, partial(build_plan, source.sky, source.policy, *window, last))

    async def _built(
        self, key: tuple[str, str, Instant], build: Callable[[], ContactPlan]
    ) -> ContactPlan:
        async with self._building:
            if key not in self._plans:
                built = await trio.to_thread.run_sync(lambda: check_rule(build()))
                past = [k for k in self._plans if k[:2] == key[:2] and k[2] < key[2]]
                for each in past:  # of a large sky each takes much memory, and none is asked again
                    del self._plans[each]
                self._plans[key] = built
                while len(self._plans) > PLANS_MAX:
                    del self._plans[next(iter(self._plans))]
            return self._plans[key]


def _renewed(plan: ContactPlan, sky: Sky, policy: LinkPolicy) -> ContactPlan:
    """The plan mended where few elements are others, else built anew: the same either way."""
    alike = (plan.names, plan.policy_code) == (sky.names, policy.code)
    before = _elements(plan) if alike else None
    after = sky.elements
    changed = [site for site, e in enumerate(after) if before is None or before[site] != e]
    if not (before and isinstance(sky.satellites, Sgp4)) or len(changed) > MENDED_MAX:
        return build_plan(sky, policy, plan.start, plan.end)
    for site in changed:
        plan = update_plan(plan, site, after[site])
    assert plan.sky_digest == sky.digest and plan.trajectory is not None
    plan.trajectory.all_states()  # here, not in the loop at the first search
    return plan


def _elements(plan: ContactPlan) -> tuple[Elements, ...] | None:
    """The elements that a plan was predicted from; None where that is not known."""
    sky = sky_of(plan)
    return None if sky is None else sky.elements


async def _until(clock: ClockPort, instant: Instant, news: trio.Event) -> None:
    """Wait for a mission instant, or for news."""
    with trio.move_on_after(clock.real_seconds_until(instant)):
        await news.wait()
