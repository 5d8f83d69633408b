"""An executor's pool on real daemons: its program's pins, idle workers and outages."""

import os
import time
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from meshd.client import Job, Mesh, executor_options
from meshd.client.upload import upload
from meshd.host.config import Config
from tests.apps.executor.far_ring import NAMES, RING, start_in_a_row
from tests.daemon.conftest import open_daemons
from tests.patience import HUNG_S, until

pytestmark = pytest.mark.long

ONE_SLOT = Config(name="ann", allow_command=True, slots=1)
"""A daemon on which two pieces of work cannot run at once."""


@pytest.mark.extended
async def test_an_executor_starts_although_another_releases_the_program_after_its_upload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def open_both(mesh: Mesh) -> int:
        first = mesh.executor(1)

        def upload_and_end_first(client: Any, blobs: Any) -> None:
            upload(client, blobs)
            first.shutdown(cancel_futures=True)
            until(lambda: not any(cid in node.blobs.pins for cid in blobs.blobs), HUNG_S)

        monkeypatch.setattr(executor_options, "upload", upload_and_end_first)
        with mesh.executor(1) as second:
            return second.submit(abs, -7).result(HUNG_S)

    async with open_daemons(ONE_SLOT, tmp_path) as fleet:
        node = (await fleet.start("ann", ONE_SLOT)).node
        assert await trio.to_thread.run_sync(open_both, Mesh(fleet.home("ann"))) == 7


@pytest.mark.extended
async def test_an_idle_worker_makes_way_for_a_job_and_returns_for_the_next_call(
    tmp_path: Path,
) -> None:
    def share_one_slot(mesh: Mesh) -> None:
        with mesh.executor(1) as pool:
            assert pool.submit(abs, -1).result(HUNG_S) == 1
            job = mesh.submit(Job(command=["true"], guardians=1))
            until(lambda: mesh.job(job)["status"] == "completed", HUNG_S)
            assert pool.submit(abs, -2).result(HUNG_S) == 2

    async with open_daemons(ONE_SLOT, tmp_path) as fleet:
        await fleet.start("ann", ONE_SLOT)
        await trio.to_thread.run_sync(share_one_slot, Mesh(fleet.home("ann")))


@pytest.mark.extended
async def test_a_map_keeps_its_results_through_an_outage_of_a_workers_satellite(
    tmp_path: Path,
) -> None:
    east, caller, west = NAMES[:3]

    def square(n: int) -> int:
        if os.environ["MESHD_WORKER_NODE"] == west:
            time.sleep(3_600)  # Its calls are thus unanswered when the outage begins.
        return n * n

    def map_through_outage(mesh: Mesh) -> list[int]:
        with mesh.executor(2, nodes=[east, west]) as pool:
            assert {worker.node for worker in pool.wait_for_workers(2, HUNG_S)} == {east, west}
            squares = pool.map(square, range(200), timeout=5 * HUNG_S)
            cut_off = fleet.shared.laboratory.cut_off
            trio.from_thread.run_sync(cut_off, fleet.daemons[west].context.me)
            results = list(squares)
            assert [worker.node for worker in pool.workers] == [east]
            return results

    config = replace(RING, emulate_light=True)
    async with open_daemons(config, tmp_path) as fleet:
        await start_in_a_row(fleet, NAMES[:3], config)
        results = await trio.to_thread.run_sync(map_through_outage, Mesh(fleet.home(caller)))
        assert results == [n * n for n in range(200)]
