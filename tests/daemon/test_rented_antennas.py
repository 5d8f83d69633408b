"""Tests that real daemons start with booked passes, and follow changes to them during a job."""

from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from meshd.daemon.api.schema import ElementsRequest
from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.planner import ContactPlanner, plan_source_of
from meshd.daemon.sky_health import sky_problems
from meshd.demo.fleet import HeldClock, open_working_fleet
from meshd.host.config import Config, load_config
from meshd.host.workers.pool import WorkerPool
from meshd.orbits.sky import format_time, parse_time
from protocols.errors import InputError
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MINUTE
from tests.daemon.conftest import until
from tests.daemon.daemon_jobs import can_place_on, completed, submit
from tests.daemon.daemon_peers import peers

pytestmark = pytest.mark.long

NOON = parse_time("2026-06-28T12:00:00Z")

IN_VIEW = Config(
    constellation="S:550:97.6:1/1/0",
    stations=("Oslo",),
    isl="none",
    link=("ground_range_max_km=20000",),
)
"""A station that always reaches its one satellite, so that only bookings decide on their link."""


def at(minute: int) -> str:
    return format_time(NOON + minute * MINUTE)


def table(*minutes: tuple[int, int]) -> str:
    rows = (f"Oslo,s-1-1,{at(begin)},{at(finish)}\n" for begin, finish in minutes)
    return "station,satellite,start,end\n" + "".join(rows)


def test_bookings_are_a_setting_that_needs_a_contact_plan(tmp_path: Path) -> None:
    (tmp_path / "b.csv").write_text(table((0, 5)))
    (tmp_path / "config.toml").write_text(f"bookings = '{tmp_path / 'b.csv'}'")
    with pytest.raises(InputError, match="bookings need a constellation"):
        load_config(tmp_path, {}, {})
    config = replace(IN_VIEW, bookings=load_config(tmp_path, {"constellation": "x"}, {}).bookings)
    source = plan_source_of(config)
    assert source.at(NOON).sky.booked.passes == (("Oslo", "s-1-1", NOON, NOON + 5 * MINUTE),)
    with pytest.raises(InputError, match="cannot use booked passes"):
        plan_source_of(replace(config, constellation="D:550:53:1584/72/1", isl="lattice", link=()))


@pytest.mark.extended
async def test_a_job_finishes_in_a_pass_that_was_booked_while_it_ran(tmp_path: Path) -> None:
    """The pass under way is cancelled from minute 20. Two minutes take one real second.

    The satellite hears of that, but not that its pass of minute 50 is moved to minute 60.
    """
    (tmp_path / "b.csv").write_text(table((0, 45), (50, 58)))
    config = replace(IN_VIEW, bookings=(str(tmp_path / "b.csv"),))
    script = 'cd "$0"; echo run >> runs; until [ -e end ]; do sleep 0.1; done'
    shard = ShardSpec(command=("sh", "-c", script, str(tmp_path)))
    spec = JobSpec(name="j", kind="command", shards=(shard,), estimate_s=60.0, deadline_s=30_000.0)
    clock = HeldClock(NOON, 120)
    shared = DaemonEnvironment(clock, WorkerPool(1), ContactPlanner())
    async with open_working_fleet(shared, tmp_path / "homes") as fleet:
        ground = await fleet.start("ground", replace(config, city="Oslo", slots=0))
        working = replace(config, satellite="s-1-1", allow_command=True, sandbox="off")
        satellite = await fleet.start("satellite", working)

        async def publish(minute: int, **files: str) -> None:
            texts = {option: {"new.csv": text} for option, text in files.items()}
            request = ElementsRequest(documents={}, at=at(minute), publish=True, **texts)
            assert not (await ground.api.elements.load(request)).refused

        assert [each.code for each in sky_problems(ground.context)] == ["bookings-ending"]
        await publish(20, cancel_bookings=table((0, 45)))
        fleet.load_presences()
        await clock.start_at(clock.real())
        await until(lambda: can_place_on(ground, satellite))
        submit(ground, "j", spec)
        await until((tmp_path / "runs").exists)
        await until(lambda: clock.now() > NOON + 20 * MINUTE and not peers(ground), 60)
        await publish(40, cancel_bookings=table((50, 58)), bookings=table((60, 600)))
        await trio.Path(tmp_path / "end").touch()
        assert len(satellite.api.elements.status().versions) == 1
        await until(lambda: bool(peers(ground)), 60)
        assert clock.now() >= NOON + 60 * MINUTE
        await until(lambda: completed(ground, "j"), 60)
        await until(lambda: satellite.node.router.plan_ids == ground.node.router.plan_ids)
    assert (tmp_path / "runs").read_text() == "run\n"
