"""Child jobs and zone summaries in real daemons, which are all the aggregators of a small ring."""

from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.daemon.daemon import Daemon
from meshd.host.config import Config
from meshd.orbits.sky.stations import ground_points_deg
from meshd.scheduler.jobs.coordinator import splitter
from meshd.scheduler.zones import roll_call
from protocols.errors import MeshError
from protocols.types import SECOND
from tests.daemon.blocking_calls import call
from tests.daemon.conftest import open_daemons, until

pytestmark = pytest.mark.long

RING = Config(constellation="D:20000:55:3/1/0", isl="lattice", allow_command=True, slots=1)
"""A ring of three satellites, which is so high that they see each other."""

NAMES = ("s-1-1", "s-1-2", "s-1-3")


def echoes(count: int) -> dict[str, object]:
    shards = [{"command": ["sh", "-c", f"echo {n}; echo log {n} >&2"]} for n in range(count)]
    return {"name": "echoes", "kind": "command", "shards": shards}


async def check_placement_by_region(daemon: Daemon, client: Client, mesh: Mesh) -> None:
    """Run a job and an executor over the point below the second satellite."""
    now = daemon.context.clock.now()
    position = daemon.lattice.spec.lattice.positions([1], now)
    longitude, latitude = (float(each[0]) for each in ground_points_deg(position, np.array([now])))
    placement = {"region": {"latitude_deg": latitude, "longitude_deg": longitude}}
    job = (await call(client.post, "/v1/jobs", spec=echoes(2) | {"placement": placement}))["job"]
    await call(mesh.wait, job)
    shown = await call(client.get, f"/v1/jobs/{job}")
    assert {shard["holder_name"] for shard in shown["shard_list"]} == {NAMES[1]}

    def run_in_executor() -> int:
        place = f"{abs(latitude):.2f}{'NS'[latitude < 0]},{abs(longitude):.2f}{'EW'[longitude < 0]}"
        with mesh.executor(1, region=place) as pool:
            return pool.submit(abs, -3).result()

    assert await call(run_in_executor) == 3


@pytest.mark.extended
async def test_a_split_job_is_submitted_shown_collected_and_cancelled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(splitter, "CHILD_SHARDS_MAX", 3)
    monkeypatch.setattr(roll_call, "ROUND_NS", SECOND)
    async with open_daemons(RING, tmp_path) as fleet:
        bootstrap: tuple[str, ...] = ()
        for name in NAMES:
            await fleet.start(name, replace(RING, satellite=name, bootstrap=bootstrap))
            bootstrap = fleet.daemons[name].addresses[:1]
        daemons = [fleet.daemons[name] for name in NAMES]
        tables = [daemon.node.roll_calls for daemon in daemons]
        now = daemons[0].context.clock.now
        await until(lambda: all(each.aggregator for each in tables))
        await until(
            lambda: all(
                sum(tally.satellites for tally in each.aggregator.tallies(now()).tallies) == 3
                for each in tables
            )
        )
        client = Client(fleet.home(NAMES[0]))
        mesh = Mesh(fleet.home(NAMES[0]))
        (zone,) = (await call(client.get, "/v1/zones"))["zones"]
        assert (zone["first"], zone["alive"], zone["free"]) == (NAMES[0], 3, 3)
        whole_earth = {"place": "London", "radius_km": "20040", "for": "1m"}
        region = await call(client.get, "/v1/regions/forecast", whole_earth)
        assert (region["basis"], region["capacity"]["free_slots"]) == ("zones", 3)

        job = (await call(client.post, "/v1/jobs", spec=echoes(7)))["job"]
        await call(mesh.wait, job)
        assert await call(mesh.result, job) == [b"%d\n" % n for n in range(7)]
        shown = await call(client.get, f"/v1/jobs/{job}")
        assert {shard["holder_name"] for shard in shown["shard_list"]} <= set(NAMES)
        log = daemons[0].node.scheduler.coordinator.log(job).lines
        assert sorted((line.shard, line.text) for line in log) == [
            (n, f"log {n}\n") for n in range(7)
        ]
        with pytest.raises(MeshError, match="ran in child jobs"):
            await call(client.get, f"/v1/jobs/{job}/receipt")

        await check_placement_by_region(daemons[0], client, mesh)

        failing = echoes(5) | {"keep_going": True, "retries": 0}
        failing["shards"][3] = {"command": ["false"]}
        job = (await call(client.post, "/v1/jobs", spec=failing))["job"]
        await until(lambda: daemons[0].node.scheduler.find(job).row.status == "failed")
        shown = await call(client.get, f"/v1/jobs/{job}")
        assert [shard["failed"] for shard in shown["shard_list"]] == [n == 3 for n in range(5)]
        assert shown["counts"]["delivered"] == 4
        assert shown["shard_list"][3]["holder"] and shown["shard_list"][3]["wall_ms"] > 0

        with pytest.raises(MeshError, match="more than 10,000 only without"):
            await call(client.post, "/v1/jobs", spec=echoes(10_001) | {"live_output": True})
        job = (await call(client.post, "/v1/jobs", spec=echoes(10_001)))["job"]
        assert (await call(client.post, f"/v1/jobs/{job}/cancel"))["status"] == "cancelled"
        await until(lambda: not any(daemon.node.scheduler.host.children for daemon in daemons))
