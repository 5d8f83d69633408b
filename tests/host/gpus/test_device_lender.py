"""Finding GPUs, lending them to a pool's runs, and their faults, with an imitated driver."""

import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import numpy as np
import psutil
import pytest
import trio

from meshd.core import GpuProbed
from meshd.core.gpus import GpuGrant
from meshd.host.workers import checkpoint_watcher
from meshd.host.workers.gpus import devices, lender, nvml
from meshd.host.workers.gpus.lender import DeviceLender
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox import policy
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.support import kernel_support
from protocols.bounds import ENV_SIZE
from protocols.jobspec import RunOptions
from tests import patience
from tests.host.gpus.imitated_gpus import MEMORY_MB, ImitatedGpus, hold
from tests.host.images.image_builder import needs
from tests.host.workers.image_harness import ImageHarness, busybox
from tests.host.workers.small_models import NEGATE, npy
from tests.host.workers.warm_batches import WarmBatches, kept_processes

pytestmark = [pytest.mark.long, pytest.mark.linux("NVIDIA's driver")]

FIRST = GpuGrant((0,))
SECOND = GpuGrant((1,))

LOOK = """
for file; do if test -e $file && (: >>$file) 2>/dev/null; then echo "${file##*/}"; fi; done
echo "[$CUDA_VISIBLE_DEVICES]"
"""
"""A script that names those of its arguments that it may write to, and the GPUs that it sees."""


@pytest.fixture(autouse=True)
def _patched(machine: ImitatedGpus, monkeypatch: pytest.MonkeyPatch) -> None:
    machine.patch(monkeypatch)
    monkeypatch.setattr(lender, "SETTLE_S", 0.2)
    monkeypatch.setattr(lender, "WHOLE_SAMPLE_S", 0.05)


class GpuHarness(ImageHarness):
    """A harness whose runs can have GPUs, and which records the reports on them."""

    def __init__(self, pool: WorkerPool, folder: Path, gpus: DeviceLender) -> None:
        super().__init__(pool, folder)
        self.gpus = self.workers.gpus = gpus
        self.probed: list[GpuProbed] = []
        gpus.post = self.probed.append

    async def probe(self, device: int) -> str:
        self.probed.clear()
        await self.gpus.probe(device)
        (answer,) = self.probed
        return answer.fault

    async def holding(self, grant: GpuGrant, memory_mb: int = 2_000) -> str:
        """Start a run that keeps some memory of its GPU, and wait until it has that."""
        self.logged.clear()
        run = self.order(kind="command", command=hold(memory_mb, patience.HUNG_S), gpus=grant)
        await self.logs("holding")
        return run


@asynccontextmanager
async def lending(folder: Path, level="off", *shares: str) -> AsyncIterator[GpuHarness]:
    gpus = DeviceLender()
    async with gpus.opened("all"), trio.open_nursery() as nursery:
        pool = WorkerPool(3, sandbox=Sandbox(level, shares))
        await nursery.start(pool.run)
        harness = GpuHarness(pool, folder, gpus)
        gpus.start_watching(nursery)
        yield harness
        nursery.cancel_scope.cancel()


def helpers() -> list[psutil.Process]:
    children = psutil.Process().children()
    return [
        each
        for each in children
        if each.status() != "zombie" and "nvml_helper" in each.cmdline()[-1]
    ]


async def test_a_machine_without_a_driver_starts_no_process(monkeypatch) -> None:
    monkeypatch.setattr(devices, "_DRIVER_SIGNS", ())
    monkeypatch.setattr(trio.lowlevel, "open_process", None)
    assert await nvml.NvmlClient().find_gpus("all") == ((), ())


async def test_the_setting_and_the_variable_narrow_the_gpus(machine, monkeypatch) -> None:
    client = nvml.NvmlClient()
    (gpu,), obstacles = await client.find_gpus(machine.uuids[1])
    assert (gpu.number, gpu.device, gpu.memory_mb, obstacles) == (1, "nvidia1", MEMORY_MB, ())
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    machine.set(0, "mig")
    gpus, (mig, unseen) = await client.find_gpus("1")
    assert not gpus and "GPU 0 is divided by MIG" in mig and "--gpus names 1" in unseen
    assert not helpers()


async def test_a_search_that_hangs_finds_no_gpu(machine, monkeypatch) -> None:
    monkeypatch.setattr(nvml, "START_S", 0.5)
    machine.set(1, "hung")
    gpus, (obstacle,) = await nvml.NvmlClient().find_gpus("all")
    assert not gpus and "has not answered" in obstacle and not helpers()


@pytest.mark.parametrize(
    ("level", "mechanisms"),
    [
        ("strict", "both"),
        pytest.param("basic", "namespaces", marks=pytest.mark.extended),
        ("strict", "landlock"),
        ("off", "both"),
    ],
)
async def test_a_command_reaches_only_its_own_gpu(
    machine, tmp_path, monkeypatch, level: str, mechanisms: str
) -> None:
    real = kernel_support()
    if obstacle := real.namespace_obstacle or real.landlock_obstacle:
        pytest.skip(obstacle)
    support = {
        "both": real,
        "namespaces": replace(real, namespace="user", landlock_obstacle="absent"),
        "landlock": replace(real, namespace=None, namespace_obstacle="forbidden"),
    }[mechanisms]
    monkeypatch.setattr(policy, "kernel_support", lambda: support)
    files = [*map(str, machine.devices)] if level != "off" else []
    files += ["/proc/sys/kernel/hostname"] if level != "off" and support.namespace else []
    wishful = RunOptions(env={"CUDA_VISIBLE_DEVICES": machine.uuids[0]})
    async with lending(tmp_path, level, f"{machine.devices[0]}:rw") as harness:
        if support.namespace is None:
            monkeypatch.setattr(policy, "_KERNEL_CONTROLS", (str(tmp_path),))
            refused = await harness.command("true", gpus=SECOND)
            assert refused.code == "command-not-allowed" and "/proc/sys" in refused.message
            monkeypatch.setattr(policy, "_KERNEL_CONTROLS", ())
        in_child = ("sh", "-c", '"$@" && true', "sh", *hold())
        started = await harness.command(*in_child, gpus=SECOND, given_options=wishful)
        assert started.data == f"{machine.uuids[1]}\n".encode(), started
        look = ("sh", "-c", LOOK, "sh", *files)
        seen = await harness.command(*look, gpus=SECOND, given_options=wishful)
        assert seen.data.decode().split() == [*["nvidia1"] * bool(files), f"[{machine.uuids[1]}]"]
        assert (await harness.command(*look, given_options=wishful)).data == b"[]\n"
        denied = await harness.command(*hold(), given_options=wishful)
        assert denied.code == "command-failed" and "--gpus 1" in denied.message


@needs("busybox")
async def test_an_image_gets_its_gpu_and_the_driver_read_only(machine, tmp_path) -> None:
    if obstacle := Sandbox("strict").image_obstacle:
        pytest.skip(obstacle)
    many = [f"V{number}=set" for number in range(ENV_SIZE)]
    image = busybox(Env=["CUDA_VISIBLE_DEVICES=0,1", "LD_LIBRARY_PATH=/own", "PATH=/bin", *many])
    files = [*map(str, machine.devices), "/proc/self/comm", "/proc/sys/kernel/hostname"]
    files += ["/meshd-driver/new", "/meshd-driver/libcuda.so.1"]
    look = ("sh", "-c", f"{LOOK} echo $LD_LIBRARY_PATH /meshd-driver/*", "sh", *files)
    async with lending(tmp_path, "strict") as harness:
        seen = await harness.output(image, *look, gpus=FIRST)
        assert seen.split() == [
            *("nvidia3", "comm", f"[{machine.uuids[0]}]", "/meshd-driver:/own"),
            *("/meshd-driver/libcuda.so.1", "/meshd-driver/libnvidia-ml.so.1"),
        ]
        assert not harness.logged
        assert (await harness.output(image, *look)).split() == ["[]", "/own", "/meshd-driver/*"]


async def test_a_job_with_the_most_variables_still_gets_that_of_the_gpus(machine, tmp_path) -> None:
    full = RunOptions(env={f"V{number}": "set" for number in range(ENV_SIZE)})
    show = ("sh", "-c", "echo $V63 [$CUDA_VISIBLE_DEVICES]")
    async with lending(tmp_path) as harness:
        without = await harness.command(*show, given_options=full)
        assert without.data == b"set []\n", without
        lent = await harness.command(*show, gpus=FIRST, given_options=full)
        assert lent.data == f"set [{machine.uuids[0]}]\n".encode(), lent


async def test_a_run_ends_only_once_its_gpu_is_free_and_reports_its_use(tmp_path) -> None:
    async with lending(tmp_path) as harness:
        leaves_one = (
            "sh",
            "-c",
            'setsid "$@" >held & until test -s held; do sleep 0.01; done',
            "sh",
        )
        left = await harness.command(*leaves_one, *hold(seconds=patience.HUNG_S), gpus=FIRST)
        assert left.code == "ok"
        run = await harness.holding(FIRST, MEMORY_MB)
        assert await harness.gpus.are_sound(FIRST)
        harness.workers.stop(run)
        stopped = await harness.answer(run)
        assert stopped.code == "stopped" and harness.gpus.states[0].reading.used_mb == 0
        use = stopped.gpu_use
        assert (use.gpus, use.memory_mb, use.temperature_c) == (1, MEMORY_MB, 35)
        assert use.energy_j > 0 and 0 < use.utilization < 1 and not harness.probed


async def test_a_part_is_killed_at_its_limit_and_its_neighbour_goes_on(tmp_path) -> None:
    part = GpuGrant((0,), 3_000)
    async with lending(tmp_path) as harness:
        neighbour = await harness.holding(part, 3_000)
        greedy = await harness.command(*hold(3_001, patience.HUNG_S), gpus=part)
        assert greedy.code == "gpu-memory-limit" and "gpu_memory_mb = 3000" in greedy.message
        harness.workers.stop(neighbour)
        assert (await harness.answer(neighbour)).code == "stopped" and not harness.probed


async def test_a_gpu_that_a_stranger_holds_is_refused_until_a_probe_finds_it_free(
    machine, tmp_path
) -> None:
    async with lending(tmp_path) as harness:
        with machine.held_by_stranger(0, 8_000):
            refused = await harness.command("touch", str(tmp_path / "ran"), gpus=FIRST)
            assert refused.code == "gpu-shortage" and not (tmp_path / "ran").exists()
            assert [(each.device, "8000 MiB" in each.fault) for each in harness.probed] == [(0, 1)]
            assert (await harness.command("true", gpus=SECOND)).code == "ok"
            assert await harness.probe(0)
        machine.set(0, "cuda", 214)
        assert "CUDA error 214" in await harness.probe(0)
        machine.repair()
        assert await harness.probe(0) == ""
        assert (await harness.command("true", gpus=FIRST)).code == "ok"


@pytest.mark.parametrize("fault", ["lost", pytest.param("hung", marks=pytest.mark.extended)])
async def test_a_fault_ends_a_long_run_and_spares_the_other_gpu(
    machine, tmp_path, monkeypatch, fault
) -> None:
    async with lending(tmp_path) as harness:
        run = await harness.holding(SECOND)
        monkeypatch.setattr(nvml, "READ_S", 2.0 if fault == "hung" else patience.HUNG_S)
        machine.set(1, fault)
        assert (await harness.answer(run)).code == "gpu-shortage"
        monkeypatch.setattr(nvml, "READ_S", patience.HUNG_S)
        assert (await harness.command("true", gpus=FIRST)).code == "ok"
        assert [(each.device, bool(each.fault)) for each in harness.probed] == [(1, True)]
        machine.repair()
        assert await harness.probe(1) == ""


async def test_no_result_or_checkpoint_counts_after_an_uncorrected_error(
    machine, tmp_path, monkeypatch
) -> None:
    for name in ("PART_SAMPLE_S", "WHOLE_SAMPLE_S", "IDLE_SAMPLE_S"):
        monkeypatch.setattr(lender, name, patience.HUNG_S)
    monkeypatch.setattr(checkpoint_watcher, "CHECKPOINT_PAUSE_MIN_S", 0.01)
    errors = machine.folder / "faults/errors-3"
    async with lending(tmp_path) as harness:
        harmed = await harness.command("sh", "-c", f"echo 1 >{errors}; echo 42", gpus=FIRST)
        assert (harmed.code, harmed.output, harmed.data) == ("gpu-shortage", None, None)
        assert await harness.probe(0) == ""
        saves = f"echo 2 >{errors}; echo 42 >out/state; sleep {patience.HUNG_S}"
        harmed = await harness.command("sh", "-c", saves, gpus=FIRST, checkpoint_ns=1)
        assert harmed.code == "gpu-shortage" and not harness.checkpoints


async def test_a_killed_helper_is_no_fault_of_a_gpu(tmp_path) -> None:
    async with lending(tmp_path) as harness:
        (helper,) = helpers()
        os.kill(helper.pid, signal.SIGKILL)
        assert (await harness.command("true", gpus=FIRST)).code == "ok" and not harness.probed
    assert not helpers()


async def test_a_gpu_keeps_one_warm_worker_until_other_work_gets_it(machine, tmp_path) -> None:
    async with lending(tmp_path, "strict") as harness:
        model = harness.blobs.put(NEGATE)
        inputs = (harness.blobs.put(npy(np.ones(2, np.float32))),)
        pids = set()
        for _ in range(2):
            assert (await harness.outcome(model=model, inputs=inputs, gpus=SECOND)).code == "ok"
            pids |= {worker.pid for worker in harness.gpus.states[1].warm}
        (pid,) = pids
        assert psutil.Process(pid).environ()["CUDA_VISIBLE_DEVICES"] == machine.uuids[1]
        await harness.command("true", gpus=FIRST)
        assert psutil.pid_exists(pid)
        await harness.holding(GpuGrant((1,), 3_000))
        assert not psutil.pid_exists(pid)


def loading(memory_mb: int) -> str:
    """Return the source of an initializer that takes some MiB of its first GPU."""
    allocate = f"cuda.cuMemAlloc_v2(None, ctypes.c_size_t({memory_mb} << 20))"
    return (
        f"import ctypes; cuda = ctypes.CDLL('libcuda.so.1'); cuda.cuInit(0); assert not {allocate}"
    )


@pytest.mark.parametrize(
    "grant", [SECOND, pytest.param(GpuGrant((0, 1)), marks=pytest.mark.extended)]
)
async def test_a_job_keeps_its_model_on_its_gpus_until_other_work_gets_one(tmp_path, grant) -> None:
    async with lending(tmp_path) as harness:
        job = WarmBatches(harness, loading(2_000), gpus=grant)
        assert await job.load() == await job.load()
        (kept,) = kept_processes()
        is_gone = f"! kill -0 {kept.pid}"
        assert (await harness.command("sh", "-c", is_gone, gpus=SECOND)).code == "ok"
        await job.load()
        model = harness.blobs.put(NEGATE)
        inputs = (harness.blobs.put(npy(np.ones(2, np.float32))),)
        assert (await harness.outcome(model=model, inputs=inputs, gpus=grant)).code == "ok"
        assert not kept_processes() and not harness.probed


async def test_batches_with_parts_of_one_gpu_do_not_unload_each_other(tmp_path) -> None:
    async with lending(tmp_path) as harness:
        job = WarmBatches(harness, loading(2_000), gpus=GpuGrant((0,), 3_000))
        rounds = []
        for _ in range(2):
            runs = [job.order(), job.order()]
            rounds.append({job.load_of(await harness.answer(run)) for run in runs})
        assert rounds[0] == rounds[1] and len(rounds[0]) == 2
