"""Loading of the configured constellation, and the rolling contact plans computed from it.

A contact plan covers a window of time that starts at a tick, a multiple of `TICK_NS` (ten minutes).
`ContactPlanner` builds the next plan halfway through the window, and replaces the current plan
whenever the constellation changes. On demand (`plan_horizon.py`), a window grows to a week.
Contacts do not depend on the window, so nodes with different windows agree on their links.
A renewed plan starts one tick earlier if a pass that has just ended may still have its link.

Versions of the sky come from peers. If no sky or plan can be built with them, the last ones are set
aside until it can. Each later version is tried together with all before it, so it can repair them.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeAlias

import trio

from meshd.core.ports import ClockPort
from meshd.host.adapters.booking_files import load_bookings
from meshd.host.adapters.sky_files import load_sky, load_stations
from meshd.host.adapters.user_files import with_user_functions
from meshd.host.config import PASS_TOLERANCE_MAX_NS, Config
from meshd.orbits.contacts import (
    ContactPlan,
    LinkPolicy,
    build_plan,
    policy_for,
    policy_with,
    rules_of,
)
from meshd.orbits.contacts.coverage import coverage_of
from meshd.orbits.contacts.plan_builder import sky_of, update_plan
from meshd.orbits.contacts.trajectory import STEP_NS
from meshd.orbits.contacts.unused_settings import SettingUse
from meshd.orbits.sky import Sky
from meshd.orbits.sky.element_schedule import TICK_NS, ElementSchedule, ElementUpdate
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sources import LoadedSky, sky_from_constellation
from meshd.orbits.sky.timescale import DAY, format_time
from meshd.orbits.sky.versions import SkyVersion, sky_with_updates
from meshd.orbits.sunlight import sunlight
from meshd.routing.graph import graph_of
from meshd.routing.own_rule import check_rule
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, Duration, Instant

WINDOW_NS = 40 * MINUTE
"""Length of the time window that a contact plan covers for a large constellation.

The window starts at a ten-minute tick, and the next plan takes over halfway through it.
"""

WINDOW_SMALL_NS = 4 * HOUR
"""Length of the time window that a contact plan covers for a constellation of up to
`SMALL` sites.
"""

SMALL = 2_000
"""Maximum number of satellites and stations for which contact plans cover `WINDOW_SMALL_NS`.

Such a plan takes half a second to build and does not slow down route searches. A user-defined link
function always gets the short window, because it is called at every time step.
"""

HORIZON_MAX_NS = 7 * DAY
"""Longest time ahead for which a longer plan can be requested."""

STATES_MAX = 5_000_000
"""Maximum number of orbit states in an extended plan, which take 48 bytes each.

That is seven days for 240 sites, one day for 1,700, and four hours for 10,000.
"""

ROLL_MAX_NS = DAY
"""Age at which an extended plan is replaced, because its past contacts slow searches down."""

PLANS_MAX = 4
"""Maximum number of contact plans that the planner caches."""

SKIES_MAX = 16
"""Number of cached versions of a constellation above which the cache is cleared."""

PATCHED_MAX = 40
"""Maximum number of changed satellites for which a plan is patched instead of rebuilt.

Patching takes about 50 ms per satellite in a large constellation.
"""

LINK_RULES = (
    "isl",
    "routing",
    "terminals",
    "min_elevation_deg",
    "cross_plane_latitude_max_deg",
    "ground",
    "antennas",
)
"""Names of the configuration fields that override the constellation's default link policy."""


_PlanKey: TypeAlias = tuple[str, str, Instant, Instant]
"""The constellation digest, link policy code, start and end of a plan."""

_VersionsKey: TypeAlias = tuple[tuple[object, int], ...]
"""The place in the order and the number of changes of each of some versions."""


class PendingUpdates:
    """The accepted element updates and the versions of a constellation, with a change signal."""

    def __init__(self, updates: tuple[ElementUpdate, ...] = ()) -> None:
        self.updates = updates
        self.versions: tuple[SkyVersion, ...] = ()
        """The published versions of the sky that the node holds, pending or in effect, in order."""
        self._failures: dict[_VersionsKey, str] = {}
        """The reason for which no plan can be built, for some leading parts of `versions`."""
        self.has_had_versions = False
        """Whether a plan may have been built from versions, even if none is held any more."""
        self.sites_named = 0
        """Number of sites that the versions name."""
        self.news = trio.Event()
        """An event that wakes the planner. `wake` sets it and replaces it with a new one."""
        self._skies: dict[tuple[str, Instant | None, Instant, int], Sky] = {}
        self.wanted_until: Instant | None = None
        """The instant that plans have to reach, or None as long as no planner follows this object.

        The planner lowers it if it cannot build so long a plan.
        """

    def extend(self, until: Instant) -> None:
        """Ask the planner for a plan that reaches an instant."""
        self.wanted_until = max(self.wanted_until or 0, until)
        self.wake()

    def take(self, updates: tuple[ElementUpdate, ...]) -> None:
        """Replace the accepted updates and wake the planner."""
        self.updates = updates
        self._skies = {}
        self.wake()

    def take_versions(self, versions: tuple[SkyVersion, ...], sites_named: int = 0) -> None:
        """Replace the versions of the sky and wake the planner."""
        self.versions = tuple(sorted(versions, key=lambda each: each.order))
        key = _key_of(self.versions)
        failures = self._failures.copy().items()  # a thread may be adding one
        self._failures = {part: reason for part, reason in failures if part == key[: len(part)]}
        self.has_had_versions |= bool(versions)
        self.sites_named = sites_named
        self.take(self.updates)

    def in_use(self, at: Instant) -> list[SkyVersion]:
        """Return the versions that are due at an instant, without those that are set aside."""
        used = [each for each in self.versions if each.at <= at]
        while self._failures and _key_of(used) in self._failures:
            used.pop()
        return used

    def set_aside(self, used: Sequence[SkyVersion], error: Exception) -> None:
        """Note that a result of `in_use` cannot be planned, which leaves its last version out."""
        self._failures[_key_of(used)] = _reason(error)

    def applied(self, schedule: ElementSchedule, at: Instant) -> Sky:
        """Return the constellation of an instant, with the versions with which it can be built."""
        while used := self.in_use(at):
            try:
                return _check_growth(schedule.sky, sky_with_updates(schedule, used, at))
            except Exception as error:  # noqa: BLE001 - nothing that a peer sends may end a daemon
                self.set_aside(used, error)
        return schedule.sky_at(at)

    def warnings(self, now: Instant) -> list[str]:
        """Return a warning for each version that is set aside now, or will be in its time."""
        failures = self._failures.copy()
        count = len(self.in_use(now))
        key = _key_of(self.versions)
        return [
            f"no plan can be built with version {version.number} of the sky, so the sky before it "
            f"stays in use after {format_time(version.at)} ({failures[key[:end]]}); withdraw it, "
            "or publish a version that repairs it"
            for end, version in enumerate(self.versions, 1)
            if end > count and key[:end] in failures
        ]

    @property
    def instants(self) -> set[Instant]:
        """The instants at which an update or a version takes effect."""
        return {each.at for each in self.updates} | {each.at for each in self.versions}

    def wake(self) -> None:
        """Wake the planner so that it rechecks the updates and the clock."""
        self.news.set()
        self.news = trio.Event()

    def sky_at(self, first: Sky, at: Instant) -> Sky:
        """Return the constellation `first` with all updates applied that are in effect at `at`."""
        if len(self._skies) > SKIES_MAX:
            self._skies = {}
        skies = self._skies  # read first, so that a thread never caches an outdated sky
        past = max((instant for instant in self.instants if instant <= at), default=None)
        key = (first.digest, past, at // TICK_NS if first.history else 0, len(self.in_use(at)))
        if key not in skies:
            schedule = ElementSchedule(_of_tick(first, at), self.updates)
            skies[key] = self.applied(schedule, at)
        return skies[key]


def _key_of(versions: Sequence[SkyVersion]) -> _VersionsKey:
    return tuple((each.order, len(each.changes)) for each in versions)


def _reason(error: Exception) -> str:
    return error.message if isinstance(error, InputError) else repr(error)


def _check_growth(first: Sky, sky: Sky) -> Sky:
    """Return `sky`, or raise "plan-too-large" if its added sites could exhaust the memory."""
    added_max = STATES_MAX * STEP_NS // WINDOW_NS
    if sky.n_sites > first.n_sites + added_max:
        raise InputError("plan-too-large", f"versions may add at most {added_max:,} sites")
    return sky


def _of_tick(sky: Sky, at: Instant) -> Sky:
    """Reduce each satellite's element history to the set in effect at the last tick up to `at`.

    Rounding down to a tick makes all nodes switch element sets at the same instant.
    """
    return sky.during(_tick_of(at), _tick_of(at) + 1)


@dataclass(frozen=True, slots=True)
class PlanSource:
    """The constellation and link policy from which a node computes its contact plans.

    All nodes of a mesh must use the same ones.
    """

    sky: Sky
    policy: LinkPolicy
    loaded: LoadedSky | None = None
    """The constellation together with details of the files that it was read from, if known."""

    updates: PendingUpdates = field(default_factory=PendingUpdates)
    """The element updates and versions that have been accepted since the files were loaded."""

    @property
    def size(self) -> int:
        """An estimate of the number of sites, which decides how long plans are."""
        return max(self.sky.n_sites, self.updates.sites_named)

    @property
    def ids(self) -> tuple[str, str]:
        """The constellation digest and link policy code, which neighbours compare when
        they link.
        """
        return self.sky.digest, self.policy.code

    def at(self, instant: Instant) -> PlanSource:
        """Return the constellation and link policy that are in effect at an instant."""
        return PlanSource(self.updates.sky_at(self.sky, instant), self.policy)

    def over(self, start: Instant, end: Instant) -> PlanSource:
        """Return the constellation and link policy for a query about a time span.

        Unlike `at`, the result keeps the element sets from the files that take effect during the
        span.
        """
        if not self.sky.history:
            return self.at(start)
        schedule = ElementSchedule(self.sky.during(start, end), self.updates.updates)
        return PlanSource(self.updates.applied(schedule, start), self.policy)

    def has_later_sets(self, start: Instant, end: Instant) -> bool:
        """Return whether the files have element sets that take effect during a time span.

        The span is extended back to the last tick at or before `start`.
        """
        epochs = (e.epoch for sets in self.sky.history.values() for e in sets[1:])
        return any(start - start % TICK_NS < epoch < end for epoch in epochs)

    def filed_sky(self, at: Instant) -> Sky:
        """Return the constellation at an instant by its files and versions, without updates."""
        return self.updates.applied(ElementSchedule(self.schedule_at(at).sky), at)

    def schedule_at(self, at: Instant) -> ElementSchedule:
        """Return the constellation of the files at an instant, with the single element updates."""
        return ElementSchedule(_of_tick(self.sky, at), self.updates.updates)

    def next_change(self, at: Instant) -> Instant | None:
        """Return the first instant after `at` at which the sky changes, or None."""
        epochs = (e.epoch for sets in self.sky.history.values() for e in sets[1:])
        changes = [-(-epoch // TICK_NS) * TICK_NS for epoch in epochs]
        changes += self.updates.instants
        return min((change for change in changes if change > at), default=None)

    def warnings(self, at: Instant) -> list[str]:
        """Return warnings for the user about the files and the orbits at `at`, one line each."""
        if self.loaded is None:
            return []
        loaded = self.loaded.during(at, (1 << 63) - 1)
        if self.updates.instants:
            loaded = replace(loaded, sky=self.at(at).sky)
        return loaded.warnings(at)


def plan_source_of(config: Config) -> PlanSource | None:
    """Load the configured constellation and link policy, or return None if there is none.

    Raises:
        InputError: If a file is unusable.
        NotFound: If a preset or city is unknown.
    """
    stations = load_stations(config.stations)
    if not (config.constellation or config.catalog):
        return None
    values = {name: getattr(config, name) for name in LINK_RULES}
    given = rules_of(config.link) | {k: v for k, v in values.items() if v not in ("", None)}
    given = with_user_functions(given)
    rules = given.get("rules", SKY_RULES)
    if config.constellation:
        loaded = sky_from_constellation(config.constellation, stations)
    else:
        loaded = load_sky(config.catalog, stations, rules)
    policy = policy_with(loaded.sky, given | {"rules": rules})
    if config.bookings:
        loaded = load_bookings(config.bookings, loaded, policy)
    return _with_setting_warnings(PlanSource(loaded.sky, policy, loaded), given)


def _with_setting_warnings(source: PlanSource, given: Iterable[str]) -> PlanSource:
    """Add a warning for each of the given link settings that has no effect."""
    assert source.loaded is not None
    use = SettingUse(source.sky, source.policy, adds_stations=True)  # A version may add some.
    return replace(source, loaded=source.loaded.with_cautions(use.warnings(given)))


def isl_policy_of(config: Config) -> str:
    """Return the configured policy of laser links, or "" if it depends on reading a catalogue."""
    if isl := config.isl or rules_of(config.link).get("isl"):
        return str(isl)
    if not config.constellation:
        return ""
    return policy_for(sky_from_constellation(config.constellation, ()).sky).isl


class ContactPlanner:
    """A builder and cache of contact plans, shared by all daemons of a process.

    Plans are built one at a time in a worker thread, so the event loop keeps running.
    """

    def __init__(self) -> None:
        self._plans: dict[_PlanKey, ContactPlan] = {}
        self._span_max: dict[tuple[str, str], Duration] = {}
        """The longest window that may be tried for each source of which a plan has failed."""
        self._building = trio.Lock()

    async def ahead(
        self, source: PlanSource | None, clock: ClockPort
    ) -> AsyncGenerator[ContactPlan]:
        """Yield contact plans indefinitely, each halfway through the previous one's window.

        If new elements take effect within a window, an updated plan for the same window is yielded
        at that instant. A longer plan is yielded as soon as one is wanted and built. Nothing is
        yielded if `source` is None.
        """
        plan = None
        while source is not None:
            since = clock.now()
            plan = await _with_fallback(source, since, partial(self._next, source, plan, since))
            yield plan
            while clock.now() < (end := _renewal_of(plan, source)):
                news = source.updates.news
                now = clock.now()
                if self._wanted_end(source, now) > plan.end:
                    break
                if await self._is_old(plan, source, now):  # an update arrived after its time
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

    async def _next(
        self, source: PlanSource, last: ContactPlan | None, now: Instant
    ) -> ContactPlan:
        """Return the plan that follows `last`, which is extended if that is wanted and possible."""
        start = _start_after(last, now)
        while (end := self._wanted_end(source, now)) > _tick_of(now) + _window_ns(source):
            # Plan one window further than is wanted, so that the next job needs no new plan.
            end = min(_tick_of(end) + _window_ns(source), self._latest_end(source, now))
            current = await trio.to_thread.run_sync(source.at, now)
            window = (start, end)
            try:
                build = partial(_extended_plan, current, window, last)
                return await self._built((*current.ids, *window), build)
            except InputError:  # too many contacts, or a user's function fails at a later time
                self._span_max[source.ids] = (end - _tick_of(now)) // 2
        if start < _tick_of(now):
            with suppress(Exception):  # As in `changed`, only the standard window may fail.
                return await self.at(source, now, start)
        return await self.at(source, now)

    def _wanted_end(self, source: PlanSource, now: Instant) -> Instant:
        """Return the instant that a source's plan has to reach, and lower that to what it can."""
        updates = source.updates
        latest = self._latest_end(source, now) - _window_ns(source) // 2
        updates.wanted_until = min(updates.wanted_until or 0, latest)
        return updates.wanted_until

    def _latest_end(self, source: PlanSource, now: Instant) -> Instant:
        """Return the end of the longest plan that may be built now."""
        fitting_ns = STATES_MAX // source.size * STEP_NS
        span_ns = min(HORIZON_MAX_NS + _window_ns(source), fitting_ns)
        return _tick_of(now + min(span_ns, self._span_max.get(source.ids, span_ns)))

    async def _is_old(self, plan: ContactPlan, source: PlanSource, now: Instant) -> bool:
        """Return whether a plan was built from elements that are no longer in effect."""
        has_updates = source.updates.updates or source.updates.has_had_versions
        if not (has_updates or source.sky.history):
            return False
        return (await trio.to_thread.run_sync(source.at, now)).ids != (
            plan.sky_digest,
            plan.policy_code,
        )

    async def changed(self, plan: ContactPlan, source: PlanSource, at: Instant) -> ContactPlan:
        """Return a plan with the sky in effect at `at`, for the window of `plan` if possible."""
        # Any failure recurs below, unless this node's window alone causes it. Only a failure in the
        # standard window sets a version aside, so that all nodes do so alike.
        with suppress(Exception):
            current = await trio.to_thread.run_sync(source.at, at)
            key = (*current.ids, plan.start, plan.end)
            return await self._built(key, partial(_updated_plan, plan, current))
        return await _with_fallback(source, at, partial(self.at, source, at))

    async def at(
        self, source: PlanSource, now: Instant, start: Instant | None = None
    ) -> ContactPlan:
        """Return the plan for the window of the last tick up to `now`, building it if needed.

        Args:
            start: An earlier tick to which the window is extended back.
        """
        window = (_tick_of(now) if start is None else start, _tick_of(now) + _window_ns(source))
        source = await trio.to_thread.run_sync(source.at, now)
        key = (*source.ids, *window)
        # Reuse the satellite states already propagated for the newest plan of this constellation.
        last = next((p for k, p in reversed(self._plans.items()) if k[:2] == key[:2]), None)
        return await self._built(key, partial(build_plan, source.sky, source.policy, *window, last))

    async def _built(self, key: _PlanKey, build: Callable[[], ContactPlan]) -> ContactPlan:
        """Return the cached plan for `key`, or build it in a thread and evict older plans."""
        async with self._building:
            if key not in self._plans:
                built = await trio.to_thread.run_sync(  # type: ignore[call-arg]
                    lambda: check_rule(build()), abandon_on_cancel=True
                )
                past = [k for k in self._plans if k[:2] == key[:2] and k[2] < key[2]]
                for each in past:  # past plans can be large, and are never requested again
                    del self._plans[each]
                self._plans[key] = built
                while len(self._plans) > PLANS_MAX:
                    del self._plans[next(iter(self._plans))]
            return self._plans[key]


async def _with_fallback(
    source: PlanSource, at: Instant, build: Callable[[], Awaitable[ContactPlan]]
) -> ContactPlan:
    """Build the plan of an instant, and set versions of the sky aside until that succeeds."""
    while True:
        used = source.updates.in_use(at)
        try:
            return await build()
        except Exception as error:  # nothing that a peer sends may end a daemon
            if source.updates.in_use(at) != used:
                continue  # the failure may come from a version that has arrived meanwhile
            if not used:
                raise
            source.updates.set_aside(used, error)


def check_plan(source: PlanSource, sky: Sky, at: Instant) -> None:
    """Build the first plan of the sky that a new version would give, as every node will.

    Raises:
        InputError: "bad-version" if that fails.
    """
    planned = PlanSource(sky, source.at(at).policy)
    try:
        _check_growth(source.sky, sky)
        check_rule(build_plan(sky, planned.policy, at, at + _window_ns(planned)))
    except Exception as error:  # noqa: BLE001 - nodes set a version aside for any failure
        message = f"nothing is published, because no plan can be built with it: {_reason(error)}"
        raise InputError(
            "bad-version", "; ".join((message, *source.updates.warnings(at)))
        ) from None


def _renewal_of(plan: ContactPlan, source: PlanSource) -> Instant:
    """Return the instant at which the next plan takes over."""
    return min(plan.end - _window_ns(source) // 2, plan.start + ROLL_MAX_NS)


def _start_after(last: ContactPlan | None, now: Instant) -> Instant:
    """Return the start of the plan that follows `last`, which keeps every pass that may be late."""
    if last is None or not last.start <= now < last.end:
        return _tick_of(now)
    return max(last.start, _tick_of(now - PASS_TOLERANCE_MAX_NS))


def _tick_of(at: Instant) -> Instant:
    return at - at % TICK_NS


def _window_ns(source: PlanSource) -> Duration:
    """Return the length of a plan that has not been extended."""
    is_small = source.size <= SMALL and source.policy.links is None
    return WINDOW_SMALL_NS if is_small else WINDOW_NS


def _extended_plan(
    source: PlanSource, window: tuple[Instant, Instant], last: ContactPlan | None
) -> ContactPlan:
    return _prepared(build_plan(source.sky, source.policy, *window, last), last)


def _prepared(plan: ContactPlan, last: ContactPlan | None) -> ContactPlan:
    """Fill the caches of a long plan, which would stall the event loop for seconds on first use.

    These are its graph, its eclipses, and its passes over the regions that `last` was asked for.
    """
    graph_of(plan)
    for site in range(plan.n_sites):
        sunlight(plan, site)
    for region, policy in list(last.cache.get("coverage", ())) if last else ():
        coverage_of(plan, region, policy)
    return plan


def _updated_plan(plan: ContactPlan, source: PlanSource) -> ContactPlan:
    updated = _with_elements(plan, source.sky, source.policy)
    is_extended = plan.end - plan.start > _window_ns(source) + TICK_NS
    return _prepared(updated, plan) if is_extended else updated


def _with_elements(plan: ContactPlan, sky: Sky, policy: LinkPolicy) -> ContactPlan:
    """Return a plan for the same window as `plan`, with a new constellation and link policy.

    The plan is patched if only a few satellites changed, and rebuilt otherwise. Both methods give
    the same result.
    """
    changed = _patches(plan, sky) if plan.policy_code == policy.code else None
    if changed is None:
        return build_plan(sky, policy, plan.start, plan.end)
    for site, elements in changed.items():
        plan = update_plan(plan, site, elements)
    assert plan.sky_digest == sky.digest and plan.trajectory is not None
    plan.trajectory.all_states()  # propagate in this thread, not later on the event loop
    return plan


def _patches(plan: ContactPlan, sky: Sky) -> dict[int, Elements] | None:
    """Return the few element sets that turn a plan's sky into `sky`, or None if more differs."""
    before = sky_of(plan)
    if before is None or before.names != sky.names:
        return None
    if not (isinstance(before.satellites, Sgp4) and isinstance(sky.satellites, Sgp4)):
        return None
    pairs = enumerate(zip(before.elements, sky.elements, strict=False))
    changed = {site: new for site, (old, new) in pairs if old != new}
    is_patch = len(changed) <= PATCHED_MAX and before.with_newer(changed).digest == sky.digest
    return changed if is_patch else None


async def _until(clock: ClockPort, instant: Instant, news: trio.Event) -> None:
    """Sleep until a mission time, or until `news` is set if that happens first."""
    with trio.move_on_after(clock.real_seconds_until(instant)):
        await news.wait()
