"""Finding GPUs, lending them to a pool's runs, and their faults, with an imitated driver."""

import pytest

from meshd.core.gpus import GpuGrant
from meshd.host.workers.gpus.lender import GpuLender
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from tests.host.gpus.imitated_gpus import ImitatedGpus, hold
from tests.host.workers.worker_harness import WorkerHarness

pytestmark = [pytest.mark.long, pytest.mark.linux("NVIDIA's driver")]


async def test_a_run_gets_its_own_gpu(tmp_path, monkeypatch, nursery) -> None:
    machine = ImitatedGpus(tmp_path / "m")
    machine.patch(monkeypatch)
    lender = GpuLender()
    async with lender.opened("all"):
        assert len(lender.states) == 2, lender.obstacles
        pool = WorkerPool(2, sandbox=Sandbox("strict"))
        await nursery.start(pool.run)
        harness = WorkerHarness(pool, tmp_path / "blobs", allow_commands=True, gpus=lender)
        finished = await harness.command(*hold(), gpus=GpuGrant((1,)))
        assert finished.data == f"{machine.uuids[1]}\n".encode(), finished
