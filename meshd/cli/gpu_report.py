"""Checks a machine's GPUs for `meshd doctor`, which imports this only if there is a driver."""

import tempfile
from collections.abc import Mapping
from pathlib import Path

from meshd.base.child_python import python_command
from meshd.cli.finding import Finding
from meshd.core import RunShard
from meshd.core.gpus import GpuGrant
from meshd.host.adapters.timeouts import move_on_after_running
from meshd.host.config import Config
from meshd.host.workers.gpus import cuda_check
from meshd.host.workers.gpus.devices import VISIBLE_VARIABLE, Gpu
from meshd.host.workers.gpus.nvml import START_S, NvmlClient, cuda_fault
from meshd.host.workers.pipe import LISTENING, Assignment
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.sandbox.policy import Sandbox
from protocols.errors import MeshError
from protocols.types import SECOND

_TRIAL_BYTES = 1 << 30
"""The limit on the memory and the output of the command that starts CUDA."""


async def gpu_findings(config: Config, faults: Mapping[str, str] | None) -> list[Finding]:
    """List the GPUs that a daemon with these settings offers, and start CUDA on each as a job does.

    Args:
        faults: The fault of each GPU of the running daemon by its UUID, or None if it is stopped.
    """
    nvml = NvmlClient()
    try:
        gpus, obstacles = await nvml.find_gpus(config.gpus)
    finally:
        await nvml.close()
    findings = [Finding("gpu", "warning", each, "check nvidia-smi -L") for each in obstacles]
    if not (gpus or obstacles):
        found = f"none is offered, with the setting gpus = {config.gpus} and {VISIBLE_VARIABLE}"
        findings.append(Finding("gpu", "ok", found))
    findings += [await _check(gpu, config, faults) for gpu in gpus]
    if not all(gpu.has_process_ids for gpu in gpus):
        found = (
            "NVML does not list processes by this machine's ids, so nothing enforces --gpu-memory"
        )
        advice = "in Docker, add --pid host; elsewhere, give programs whole GPUs with --gpus"
        findings.append(Finding("gpu memory", "warning", found, advice))
    return findings


async def _check(gpu: Gpu, config: Config, faults: Mapping[str, str] | None) -> Finding:
    what = f"gpu {gpu.number}"
    found = f"{gpu.name} with {gpu.memory_mb} MiB, {gpu.uuid}"
    if faults is not None and gpu.uuid not in faults:
        advice = f"check the daemon's --gpus and {VISIBLE_VARIABLE}, and restart it"
        return Finding(what, "warning", f"{found}, which the daemon does not offer", advice)
    if faults and faults[gpu.uuid]:
        advice = "the daemon offers it again as soon as it works"
        return Finding(what, "failed", f"{found}, is withdrawn: {faults[gpu.uuid]}", advice)
    if fault := await cuda_fault([gpu]):
        return Finding(what, "failed", f"{found}: {fault}", "check NVIDIA's driver")
    if fault := await _sandbox_fault(gpu, Sandbox(config.sandbox, config.share)):
        found += f": CUDA does not start with --sandbox {config.sandbox}: {fault}"
        return Finding(
            what, "failed", found, "check that libcuda is installed, or try --sandbox off"
        )
    return Finding(what, "ok", f"{found}; CUDA starts with --sandbox {config.sandbox}")


async def _sandbox_fault(gpu: Gpu, sandbox: Sandbox) -> str:
    """Run `cuda_check` as a job's command, and return why it has failed, or ""."""
    command = tuple(python_command("-I", cuda_check.__file__))
    limits = (round(START_S * SECOND), _TRIAL_BYTES, _TRIAL_BYTES)
    shard = RunShard("doctor", "command", None, (), command, *limits, 0, gpus=GpuGrant((0,)))
    with tempfile.TemporaryDirectory(prefix="meshd-doctor-") as folder:
        worker = WorkerProcess(Path(folder, "0"), sandbox, for_commands=True)
        worker.gpus = (gpu,)
        try:
            await worker.start()
            await worker.send(Assignment(shard, {}, str(Path(folder, "output"))))
            with move_on_after_running(START_S) as waiting:
                while (reply := await worker.receive()).code == LISTENING:
                    pass
            return f"it hangs for {START_S:g} s" if waiting.cancelled_caught else reply.message
        except (MeshError, OSError) as error:
            return str(error)
        finally:
            await worker.kill()
