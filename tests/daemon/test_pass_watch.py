"""Complete daemons record passes that differ from their plan, and keep the record on disk."""

from pathlib import Path

import pytest
import trio

from meshd.daemon.api.schema.outages import OutageRequest
from meshd.daemon.api.schema.passes import PassesRequest
from meshd.daemon.pass_watch import PASSES_FILE, PassWatch
from meshd.daemon.planner import PlanSource
from meshd.demo.fleet import open_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import ContactPlan, policy_for
from meshd.orbits.contacts.plan import plan_from_contacts
from meshd.orbits.sky import find_city, format_time, parse_time
from meshd.orbits.sky.sources import sky_from_constellation
from protocols.errors import NotFound
from protocols.types import MILLISECOND, SECOND
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import EnvironmentOptions, SimulatedEnvironment

START = parse_time("2026-01-01T00:00:00Z")
SKY = sky_from_constellation("D:2000:0:2/1/0", (find_city("Quito"),)).sky
SOURCE = PlanSource(SKY, policy_for(SKY))


def plan_of(*passes_s: tuple[int, int]) -> ContactPlan:
    """Return some passes of s-1-1 over Quito, and one of s-1-2 from 100 to 160 s."""
    spans = [(1, 100, 160), *((0, *span) for span in passes_s)]
    contacts = [(site, 2, START + a * SECOND, START + b * SECOND) for site, a, b in spans]
    window = (START, START + 3_600 * SECOND)
    return plan_from_contacts(SKY.kinds, contacts, MILLISECOND, window, SKY.names)


@pytest.mark.long
async def test_station_records_what_became_of_each_pass(sim_clock: SimClock, tmp_path: Path):
    plan = plan_of((0, 60), (500, 590), (1_000, 1_090), (1_500, 1_560), (2_000, 2_060))
    truth = plan_of((0, 60), (520, 590), (1_000, 1_020), (1_050, 1_090))
    environment = SimulatedEnvironment(5, sim_clock, START, plan, EnvironmentOptions(truth=truth))
    environment.records_passes = True
    environment.add_hosts(plan.names, ())
    async with open_fleet(environment, tmp_path) as fleet:
        station = await fleet.start("Quito", Config(city="Quito"), SOURCE)
        seed = (environment.address_of("Quito"),)
        await fleet.start("s-1-1", Config(satellite="s-1-1", bootstrap=seed), SOURCE)
        await trio.sleep(30)
        outage = OutageRequest("Quito", format_time(START + 1_490 * SECOND), "80s")
        await station.api.outages.add(outage)
        await trio.sleep(2_250)
        recent = station.api.passes.recent
        answer = recent(PassesRequest())
        [vacant] = recent(PassesRequest(peer="S-1-2")).passes
        [latest] = recent(PassesRequest(span="10m")).passes
        with pytest.raises(NotFound, match="s-1-1"):
            recent(PassesRequest(peer="s-1-3"))
        metrics = station.api.metrics.text()
    _, late, broken, out, missed = answer.passes
    assert [row.outcome for row in (late, broken, out, missed, vacant)] == [
        "late",
        "interrupted",
        "outage",
        "missed",
        "no-node",
    ]
    assert (latest, answer.unlisted) == (missed, 1)
    # A node may wait for some seconds between two dials.
    assert 20 <= late.start_offset_s < 30 and abs(late.end_offset_s) <= 1
    assert broken.interruptions == 1 and 29 <= broken.interrupted_s < 40
    assert 'meshd_passes_total{outcome="missed"} 1.0' in metrics


async def test_damaged_and_unwritable_files_only_bring_warnings(
    sim_clock: SimClock, tmp_path: Path
):
    plan = plan_of()
    environment = SimulatedEnvironment(5, sim_clock, START, plan)
    environment.add_hosts(plan.names, ())
    async with open_fleet(environment, tmp_path) as fleet:
        station = await fleet.start("Quito", Config(city="Quito"), SOURCE)
        file = station.home / PASSES_FILE

        async def run_once() -> list[str]:
            watch = PassWatch(station.context)
            async with trio.open_nursery() as nursery:
                watch.start(nursery, is_saved=True)
                nursery.cancel_scope.cancel()
            return list(watch.warnings)

        file.write_text('{"site": "Quito", "since": -')
        assert await run_once() == ["restore"]
        assert await run_once() == []
        file.unlink()
        file.mkdir()
        assert await run_once() == ["restore", "save"]
