"""Tests that a daemon's plan grows on demand, within its limits, and keeps its links."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from meshd.core import LetterPosted
from meshd.daemon import planner as planning
from meshd.daemon.daemon import Daemon
from meshd.daemon.handlers.job_start import plan_start
from meshd.daemon.plan_horizon import prepare_regions
from meshd.daemon.planner import ContactPlanner, PlanSource, plan_source_of
from meshd.host.config import Config
from meshd.orbits.contacts import ContactPlan, plan_builder, policy_for
from meshd.orbits.sky.timescale import DAY
from protocols.jobspec import JobSpec, RegionSpec, ShardSpec
from protocols.types import HOUR, MINUTE, Instant, PacketId
from sim.drivers.clocks import SimClock, SimMissionClock
from tests.daemon.conftest import open_daemons, until
from tests.orbits.contacts.skies import NOON, irregular_elements, sky_of

SPARSE = Config(constellation="S:550:97.6:2/1/0", isl="none", epoch="2025-09-23T12:00:00Z")
"""Two satellites without lasers, of which the second passes over Singapore every 12 hours."""


def sparse_source() -> PlanSource:
    source = plan_source_of(replace(SPARSE, stations=("Singapore",)))
    assert source is not None
    return source


async def plans_when(
    sim_clock: SimClock, source: PlanSource, wanted: Instant, hours: int = 1
) -> list[ContactPlan]:
    """Return the plans of some hours from noon, if one that reaches `wanted` is soon requested."""
    plans: list[ContactPlan] = []

    async def follow() -> None:
        async for plan in ContactPlanner().ahead(source, SimMissionClock(sim_clock, NOON)):
            plans.append(plan)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await trio.sleep(25 * 60)
        source.updates.extend(wanted)
        await trio.sleep(hours * 3_600)
        nursery.cancel_scope.cancel()
    return plans


def ends_h(plans: list[ContactPlan]) -> list[int]:
    return [(plan.end - NOON) // HOUR for plan in plans]


def contacts_within(plan: ContactPlan, start: Instant, end: Instant) -> set[tuple[int, ...]]:
    rows = plan.all_contacts()
    return {(a, b, max(t, start), min(u, end)) for a, b, t, u, _ in rows if t < end and start < u}


@pytest.mark.long
async def test_a_plan_grows_to_a_week_at_most(sim_clock: SimClock) -> None:
    assert ends_h(await plans_when(sim_clock, sparse_source(), NOON + 30 * DAY)) == [4, 7 * 24 + 4]


async def test_a_long_plan_lasts_until_its_demand_has_passed(sim_clock: SimClock) -> None:
    plans = await plans_when(sim_clock, sparse_source(), NOON + 30 * HOUR, hours=33)
    assert ends_h(plans) == [4, 34, 34, 36]


async def test_the_states_of_a_plan_are_bounded(sim_clock: SimClock, monkeypatch) -> None:
    monkeypatch.setattr(planning, "STATES_MAX", 3 * 120 * 10)  # three sites for ten hours
    assert ends_h(await plans_when(sim_clock, sparse_source(), NOON + DAY)) == [4, 10]


async def test_a_plan_with_too_many_contacts_is_shortened(sim_clock: SimClock, monkeypatch) -> None:
    monkeypatch.setattr(plan_builder, "CONTACTS_MAX", 12)
    plans = await plans_when(sim_clock, sparse_source(), NOON + 7 * DAY)
    assert 4 < ends_h(plans)[-1] < 4 * 24


@pytest.mark.long
async def test_a_long_plan_has_the_links_of_a_neighbours_short_one(sim_clock: SimClock) -> None:
    """Release 0.3.0 builds only the short plans, and selects the lasers of a catalogue by time."""
    sky = sky_of(irregular_elements()[:60])
    source = PlanSource(sky, policy_for(sky))
    _, long = await plans_when(sim_clock, source, NOON + 8 * HOUR)
    for at in (NOON + 30 * MINUTE, NOON + 7 * HOUR):
        short = await ContactPlanner().at(source, at)
        assert (short.sky_digest, short.policy_code) == (long.sky_digest, long.policy_code)
        window = (short.start, short.end)
        assert contacts_within(short, *window) == contacts_within(long, *window) != set()


@asynccontextmanager
async def in_a_long_gap(folder: Path) -> AsyncIterator[tuple[Daemon, Daemon]]:
    """Start a station and a satellite that know each other, and have no pass in their plan."""
    source = sparse_source()
    async with open_daemons(SPARSE, folder) as fleet:
        ground = await fleet.start("ground", replace(SPARSE, city="Singapore"), source)
        name = source.sky.names[1]
        satellite = await fleet.start("satellite", replace(SPARSE, satellite=name), source)
        fleet.load_presences()
        await until(lambda: len(ground.node.cluster.directory.members) == 2)
        assert ground.node.router.round_trip(satellite.context.me, NOON + MINUTE) is None
        yield ground, satellite


@pytest.mark.long
async def test_a_letter_gets_a_plan_that_shows_its_pass(tmp_path: Path) -> None:
    async with in_a_long_gap(tmp_path) as (ground, satellite):
        ground.driver.post(LetterPosted(PacketId("l"), satellite.context.me, "inbox", b"hi", DAY))
        await until(lambda: bool(ground.node.forwarder.view()))
        (held,) = ground.node.forwarder.view()
        assert NOON + 4 * HOUR < held.wake_at < NOON + DAY
        assert satellite.node.router.plan_end == NOON + 4 * HOUR


@pytest.mark.long
async def test_a_job_is_planned_to_its_deadline_only_in_a_mesh_with_gaps(tmp_path: Path) -> None:
    job = JobSpec(
        name="j", kind="command", shards=(ShardSpec(command=("true",)),), deadline_s=2 * 86_400
    )
    async with in_a_long_gap(tmp_path / "gap") as (ground, _):
        await plan_start(ground.context, job)
        assert (ground.node.router.plan_end or 0) > NOON + 2 * DAY
        await prepare_regions(ground.context, [region := RegionSpec(50, 10, 1_000)])
        assert (
            ground.node.router.plan and (region, None) in ground.node.router.plan.cache["coverage"]
        )
    async with open_daemons(SPARSE, tmp_path / "alone") as fleet:
        alone = await fleet.start("ground", replace(SPARSE, city="Singapore"), sparse_source())
        await plan_start(alone.context, job)
        assert alone.node.router.plan_end == NOON + 4 * HOUR
