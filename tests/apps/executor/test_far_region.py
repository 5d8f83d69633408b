"""An executor whose region is beyond the reach of gossip, on real daemons in a lattice."""

from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.apps.executor import pool as pools
from meshd.apps.executor import pool_driver
from meshd.base.waits import Backoff
from meshd.client import Job, Mesh
from meshd.client.connection import Client
from protocols.errors import MeshError
from protocols.types import SECOND
from tests.apps.executor.far_ring import NAMES, RING, node_of_a_call, place_below, start_in_a_row
from tests.daemon.conftest import open_daemons, until

pytestmark = pytest.mark.long


@pytest.mark.extended
async def test_an_executor_finds_a_far_worker_or_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_daemons(RING, tmp_path) as fleet:
        await start_in_a_row(fleet, NAMES)
        mesh = Mesh(fleet.home(NAMES[0]))
        assert NAMES[-1] not in [row["name"] for row in await trio.to_thread.run_sync(mesh.nodes)]
        call = partial(trio.to_thread.run_sync, node_of_a_call, mesh)
        assert await call(place_below(fleet, 6)) == NAMES[-1]

        monkeypatch.setattr(pool_driver, "SCOUT_S", 0.5)
        with pytest.raises(MeshError, match="no far satellite that could has answered"):
            await call(place_below(fleet, 9))


@pytest.mark.extended
async def test_a_worker_leaves_a_far_node_that_turns_out_to_be_busy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pools, "UNHEARD_BACKOFF", Backoff(8 * SECOND))
    async with open_daemons(RING, tmp_path) as fleet:
        await start_in_a_row(fleet, NAMES)
        busy = Mesh(fleet.home(NAMES[5]))
        job = Job(command=["sleep", "300"], placement={"nodes": [NAMES[5]]}, guardians=1)
        await trio.to_thread.run_sync(busy.submit, job)
        await until(lambda: bool(fleet.daemons[NAMES[5]].node.scheduler.runner.held))
        region = {"place": place_below(fleet, 5, 6), "radius_km": 2_500}
        mesh = Mesh(fleet.home(NAMES[0]))
        # Otherwise the executor's search may find the idle node first.
        client = Client(fleet.home(NAMES[0]))
        await trio.to_thread.run_sync(partial(client.post, "/v1/ping", node=NAMES[5]))
        assert await trio.to_thread.run_sync(node_of_a_call, mesh, region) == NAMES[6]
        assert len(fleet.daemons[NAMES[0]].node.scheduler.catalogue.jobs()) > 1
