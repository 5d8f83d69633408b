"""Tests that element updates are planned ahead, take effect at their tick and survive a restart."""

import json
from collections.abc import AsyncIterator
from dataclasses import asdict
from pathlib import Path

import pytest
import trio

from meshd.daemon import planner as planning
from meshd.daemon.api.schema import ElementsRequest, PlanSummary
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.element_updates import UPDATES, read_updates
from meshd.daemon.planner import PATCHED_MAX, ContactPlanner, PlanSource
from meshd.demo.fleet import open_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.sky import format_time
from meshd.orbits.sky.element_schedule import TICK_NS, ElementSchedule, ElementUpdate, first_tick
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, MINUTE, SECOND, Instant
from sim.drivers.clocks import SimClock, SimMissionClock
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.element_files import SETS, newer, omm
from tests.orbits.contacts.skies import NOON, sky_of


def apply_update(source: PlanSource, update: ElementUpdate, now: Instant) -> None:
    schedule = ElementSchedule(source.sky, source.updates.updates)
    source.updates.take(schedule.accept(update, now)[0].updates)


def rows(plan: ContactPlan) -> list[list[int]]:
    return [column.tolist() for column in (plan.begin, plan.a, plan.b, plan.finish)]


@pytest.fixture
def large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the planner treat every constellation as large, so that it uses short plan windows."""
    monkeypatch.setattr(planning, "SMALL", 0)


@pytest.mark.long
async def test_a_small_sky_is_planned_for_hours(sim_clock: SimClock) -> None:
    clock = SimMissionClock(sim_clock, NOON + MINUTE)
    sky = sky_of(SETS)
    spans: list[tuple[Instant, Instant]] = []
    async with trio.open_nursery() as nursery:

        async def follow() -> None:
            async for plan in ContactPlanner().ahead(PlanSource(sky, policy_for(sky)), clock):
                spans.append((clock.now() - NOON, plan.end - NOON))

        nursery.start_soon(follow)
        await trio.sleep(3 * 3_600)
        nursery.cancel_scope.cancel()
    assert spans == [(MINUTE, 4 * HOUR), (2 * HOUR, 6 * HOUR)]


@pytest.mark.long
@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("count", [2, PATCHED_MAX + 1])
async def test_a_plan_is_swapped_whole_at_the_tick(sim_clock: SimClock, count: int) -> None:
    """A patched or rebuilt plan equals that of a daemon started with the new elements."""
    clock = SimMissionClock(sim_clock, NOON + MINUTE)
    sky = sky_of(SETS)
    source = PlanSource(sky, policy_for(sky))
    plans = ContactPlanner()
    change = NOON + TICK_NS
    received: list[tuple[Instant, ContactPlan]] = []

    async def follow() -> None:
        async for plan in plans.ahead(source, clock):
            received.append((clock.now(), plan))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await trio.sleep(100)
        apply_update(source, ElementUpdate(change, newer(count)), clock.now())
        await trio.sleep(40 * 60)
        nursery.cancel_scope.cancel()
    instants = [at for at, _ in received]
    assert instants[:2] == [NOON + MINUTE, change]
    first, second, third = (plan for _, plan in received[:3])
    after = sky_of([*newer(count), *SETS[count:]])
    assert [p.sky_digest for p in (first, second, third)] == [sky.digest, *[after.digest] * 2]
    assert (second.start, second.end) == (first.start, first.end)
    assert rows(second) == rows(build_plan(after, source.policy, second.start, second.end))
    assert instants[2] == second.end - 20 * MINUTE
    assert rows(third) == rows(build_plan(after, source.policy, third.start, third.end))


@pytest.mark.long
@pytest.mark.usefixtures("large")
async def test_of_two_updates_each_has_its_tick(sim_clock: SimClock) -> None:
    """The later update is accepted first; the earlier waits for a plan that reaches its tick."""
    clock = SimMissionClock(sim_clock, NOON)
    sky = sky_of(SETS)
    source = PlanSource(sky, policy_for(sky))
    plans = ContactPlanner()
    received: list[tuple[int, str]] = []

    async def follow() -> None:
        async for plan in plans.ahead(source, clock):
            received.append(((clock.now() - NOON) // MINUTE, plan.sky_digest))

    apply_update(source, ElementUpdate(NOON + 5 * TICK_NS, newer(3, 2 * SECOND)), NOON)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await trio.sleep(60)
        apply_update(source, ElementUpdate(NOON + 3 * TICK_NS, newer(2)), clock.now())
        await trio.sleep(55 * 60)
        nursery.cancel_scope.cancel()
    early_digest = ElementSchedule(sky, source.updates.updates).sky_at(NOON + 3 * TICK_NS).digest
    late_digest = ElementSchedule(sky, source.updates.updates).sky_at(NOON + 5 * TICK_NS).digest
    assert len({sky.digest, early_digest, late_digest}) == 3
    assert received == [
        (0, sky.digest),
        (20, sky.digest),
        (30, early_digest),
        (40, early_digest),
        (50, late_digest),
    ]


@pytest.fixture
async def fast_group(tmp_path: Path) -> AsyncIterator[DaemonGroup]:
    """Daemons whose mission time runs 20 times as fast and starts two minutes before noon."""
    shared = DaemonEnvironment.for_config(Config(epoch=format_time(NOON - 2 * MINUTE), speed=20.0))
    async with trio.open_nursery() as nursery, open_fleet(shared, tmp_path) as fleet:
        await nursery.start(shared.pool.run)
        yield DaemonGroup(fleet)
        nursery.cancel_scope.cancel()


def plan_of(daemon: Daemon) -> PlanSummary:
    plan = daemon.api.nodes.status().plan
    assert plan is not None
    return plan


@pytest.mark.long
@pytest.mark.extended
async def test_loaded_elements_survive_a_restart(fast_group: DaemonGroup) -> None:
    file = fast_group.folder / "sky.json"
    file.write_text(omm(tuple(SETS)))
    a = await fast_group.up("a", Config(name="a", catalog=(str(file),)))
    before = plan_of(a)
    files = {"new.json": omm(newer(3))}
    tick = first_tick(fast_group.shared.clock.now() + 20 * SECOND)  # noon, after a quick start
    request = ElementsRequest(format_time(tick), files)
    answer = await a.api.elements.load(request)
    assert (answer.taken, answer.refused, answer.at) == (3, [], format_time(tick))
    status = a.api.elements.status()
    assert [(waiting.at, waiting.satellites) for waiting in status.waiting] == [(answer.at, 3)]
    assert status.sky == before.sky != answer.sky
    await until(lambda: plan_of(a).sky == answer.sky, within_s=60)
    assert fast_group.shared.clock.now() >= tick
    after = plan_of(a)
    assert after.digest != before.digest and after.start == before.start
    status = a.api.elements.status()
    assert (status.sky, status.waiting) == (answer.sky, [])
    with pytest.raises(InputError, match="none of these"):
        await a.api.elements.load(ElementsRequest(format_time(tick + 2 * TICK_NS), files))
    await fast_group.kill("a")
    again = await fast_group.up("a", Config(name="a", catalog=(str(file),)))
    assert plan_of(again).sky == answer.sky


@pytest.mark.long
async def test_stored_updates_are_complete_or_refused(fast_group: DaemonGroup) -> None:
    file = fast_group.folder / "sky.json"
    file.write_text(omm(tuple(SETS)))
    a = await fast_group.up("a", Config(name="a", catalog=(str(file),)))
    await a.api.elements.load(ElementsRequest("2025-09-23T12:10:00Z", {"n": omm(newer(2))}))
    updates = read_updates(a.home)
    assert [(u.at, len(u.elements)) for u in updates] == [(NOON + TICK_NS, 2)]
    await fast_group.kill("a")
    (a.home / UPDATES).write_text("[{")
    with pytest.raises(MeshError, match="remove it"):
        read_updates(a.home)


def test_updates_stored_by_an_earlier_release_are_read(tmp_path: Path) -> None:
    """Old rows have no author or issue time, so any later update takes precedence over them."""
    update = ElementUpdate(NOON + TICK_NS, newer(2))
    row = {"at": update.at, "elements": [asdict(e) for e in update.elements]}
    (tmp_path / UPDATES).write_text(json.dumps([row]))
    assert read_updates(tmp_path) == (update,)
    schedule = ElementSchedule(sky_of(SETS), read_updates(tmp_path))
    assert schedule.sky_at(update.at).elements[:2] == update.elements
    later, _ = schedule.accept(ElementUpdate(update.at, SETS[:1]), NOON)
    assert later.sky_at(update.at).elements[:2] == (SETS[0], update.elements[1])
