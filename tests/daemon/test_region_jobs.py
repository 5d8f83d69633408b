"""Tests how daemons admit, plan and run jobs in named regions, on a simulated network."""

from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio

from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.api.schema.outages import OutageCancellation, OutageRequest
from meshd.daemon.handlers.regions import CatalogRequest
from meshd.daemon.planner import PlanSource
from meshd.demo.fleet import open_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.contacts.coverage import coverage_of
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.regions import find_region
from meshd.orbits.sky.timescale import format_time
from meshd.queries.region import RegionQuery
from protocols.errors import MeshError
from protocols.types import HOUR, SECOND
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import SimulatedEnvironment

pytestmark = pytest.mark.long

START = parse_time("2026-01-01T00:00:00Z")
"""The mission time at which the daemon starts."""


def job(region: str, **keys: Any) -> SubmitJobRequest:
    placement = {"region": msgspec.to_builtins(find_region(region))}
    shards = [{"command": ["true"]}]
    spec = {"name": "j", "kind": "command", "shards": shards, "placement": placement}
    return SubmitJobRequest(spec | keys)


async def scenario(clock: SimClock, folder: Path) -> None:
    sky = sky_from_preset("S:780:86.4:12/3/1")
    plan = build_plan(sky, policy_for(sky), START, START + HOUR)
    stays = coverage_of(plan, find_region("europe")).stays()
    comes = next(stay for stay in stays if stay.begin > START + 120 * SECOND)
    name = sky.names[comes.site]
    environment = SimulatedEnvironment(5, clock, START, plan)
    environment.add_hosts(plan.names, ())
    async with open_fleet(environment, folder) as fleet:
        config = Config(satellite=name, allow_command=True, slots=2)
        api = (await fleet.start(name, config, PlanSource(sky, policy_for(sky)))).api
        await trio.sleep(1)
        with pytest.raises(MeshError, match=f"deadline.*when {name} is over europe") as late:
            await api.jobs.submit(job("europe", deadline_s=60))
        with pytest.raises(MeshError, match=r"longest pass over germany .* lasts 4\d\d s") as long:
            await api.jobs.submit(job("germany", estimate_s=900, deadline_s=86_400))
        assert (late.value.code, long.value.code) == ("starts-too-late", "pass-too-short")

        request = job("europe", deadline_s=7_200)
        expected = (await api.regions.plan(request)).expected_start
        assert expected is not None and parse_time(expected) == comes.begin
        assert (await api.regions.forecast(RegionQuery("europe"))).earliest_start == expected
        accepted = await api.jobs.submit(request)
        assert expected in accepted.warnings[0]
        assert (await api.regions.start(accepted.job)).expected_start == expected

        await trio.sleep((comes.begin - START) / SECOND - 10)
        assert api.jobs.get(accepted.job).status == "running"
        await trio.sleep(60)
        assert api.jobs.get(accepted.job).status == "completed"
        rows = {row.name: row for row in (await api.regions.catalog(CatalogRequest())).regions}
        assert (rows["europe"].free_slots, rows["antarctica"].slots) == (2, 0)


def test_job_starts_when_announced_and_hopeless_ones_are_refused(tmp_path: Path) -> None:
    clock = SimClock()
    trio.run(scenario, clock, tmp_path, clock=clock)


async def scenario_with_outages(clock: SimClock, folder: Path) -> None:
    sky = sky_from_preset("S:780:86.4:12/3/1")
    plan = build_plan(sky, policy_for(sky), START, START + HOUR)
    stays = coverage_of(plan, find_region("europe")).stays()
    comes = next(stay for stay in stays if stay.begin > START + 120 * SECOND)
    name = sky.names[comes.site]
    environment = SimulatedEnvironment(5, clock, START, plan)
    environment.add_hosts(plan.names, ())
    async with open_fleet(environment, folder) as fleet:
        config = Config(satellite=name, allow_command=True, slots=2)
        api = (await fleet.start(name, config, PlanSource(sky, policy_for(sky)))).api
        await trio.sleep(1)
        request = job("europe", deadline_s=3_600)
        first = (await api.jobs.submit(request)).job
        await api.jobs.cancel(first)

        await api.outages.add(OutageRequest(name, "+90s", "3d"))
        with pytest.raises(MeshError, match="outages rule out every pass") as refused:
            await api.jobs.retry(first)
        assert refused.value.code == "starts-too-late"
        forecast = await api.regions.forecast(RegionQuery("europe"))
        assert forecast.earliest_start is None
        assert not any(period.slots_max for period in forecast.forecast)
        await api.outages.cancel(OutageCancellation(name))

        await api.outages.add(OutageRequest(name, format_time(comes.begin), "1m"))
        expected = format_time(comes.begin + 62 * SECOND)
        assert (await api.regions.plan(request)).expected_start == expected
        assert (await api.regions.forecast(RegionQuery("europe"))).earliest_start == expected
        (warning,) = (await api.jobs.retry(first)).warnings
        assert expected in warning and "outage" in warning
        await trio.sleep((comes.begin - START) / SECOND + 40)
        assert api.jobs.get(first).status == "running"
        rows = {row.name: row for row in (await api.regions.catalog(CatalogRequest())).regions}
        assert rows["europe"].satellites and not rows["europe"].slots
        anywhere = await api.jobs.check(job("europe", placement={}, deadline_s=5))
        assert f"outage until {expected}, which is after its deadline" in anywhere.warnings[-1]
        await trio.sleep(60)
        assert api.jobs.get(first).status == "completed"


def test_forecasts_and_retries_take_account_of_outages(tmp_path: Path) -> None:
    clock = SimClock()
    trio.run(scenario_with_outages, clock, tmp_path, clock=clock)
