"""The helper process that keeps NVIDIA's management library (NVML) open for a daemon.

It answers each line of stdin with one line of JSON: an empty line with its `Inventory`, and a GPU's
index and UUID with a `GpuReading`. It never resets a GPU or changes a setting.
"""

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pynvml

from meshd.host.workers.gpus.devices import Gpu
from meshd.host.workers.gpus.readings import GpuProcess, GpuReading

_HUNG_S = 120
"""Time after which a call that hangs ends this process, even if its daemon has died meanwhile."""

_FIRST_PID_NAMESPACE = 0xEFFFFFFC
"""The inode of the machine's own PID namespace, whose ids the driver uses (linux/proc_ns.h)."""

_SENSOR_MAX_C = 200
"""Temperature above which a reading comes from a broken sensor."""

_UNAVAILABLE = (
    pynvml.NVML_ERROR_NOT_SUPPORTED,
    pynvml.NVML_ERROR_NO_PERMISSION,
    pynvml.NVML_ERROR_FUNCTION_NOT_FOUND,
    pynvml.NVML_ERROR_ARGUMENT_VERSION_MISMATCH,
)
"""The errors with which a healthy GPU, or an old driver, declines to report a figure."""

_FATAL = (pynvml.NVML_ERROR_GPU_IS_LOST, pynvml.NVML_ERROR_RESET_REQUIRED)
"""The errors that are a fault of the GPU, whichever call returns them."""


def main() -> None:
    """Answer each line of stdin until that is closed."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    for line in sys.stdin:
        signal.alarm(_HUNG_S)
        reply = _read_named(*line.split()) if line.strip() else _inventory()
        signal.alarm(0)
        sys.stdout.buffer.write(msgspec.json.encode(reply) + b"\n")
        sys.stdout.buffer.flush()


def _inventory() -> tuple[list[Gpu], list[str]]:
    """Return the GPUs that can be used, and the reasons for which others cannot."""
    try:
        pynvml.nvmlInit()
        count = pynvml.nvmlDeviceGetCount()
    except pynvml.NVMLError as error:
        return [], [f"NVML does not start: {error}"]
    gpus = []
    obstacles = []
    for number in range(count):
        try:
            handle = pynvml.nvmlDeviceGetHandleByIndex(number)
            if (_optional(pynvml.nvmlDeviceGetMigMode, handle) or [0])[0]:
                obstacles.append(f"GPU {number} is divided by MIG, which meshd does not support")
            else:
                gpus.append(_describe(number, handle))
        except pynvml.NVMLError as error:
            obstacles.append(f"NVML cannot read GPU {number}: {error}")
    return gpus, obstacles


def _describe(number: int, handle: Any) -> Gpu:
    minor = _optional(pynvml.nvmlDeviceGetMinorNumber, handle)
    lists = _optional(pynvml.nvmlDeviceGetComputeRunningProcesses, handle) is not None
    return Gpu(
        number,
        pynvml.nvmlDeviceGetUUID(handle),
        pynvml.nvmlDeviceGetName(handle),
        (_memory(handle) or psutil.virtual_memory()).total >> 20,  # A Jetson uses the machine's.
        "" if minor is None else f"nvidia{minor}",
        _library_folder(),
        lists and Path("/proc/self/ns/pid").stat().st_ino == _FIRST_PID_NAMESPACE,
    )


def _read_named(number: str, uuid: str) -> GpuReading:
    try:
        return _read(_handle(int(number), uuid))
    except pynvml.NVMLError as error:
        return GpuReading(f"NVML reports: {error}")


@cache
def _handle(number: int, uuid: str) -> Any:
    """Open one GPU, without touching the others, which may hang. Its index may have changed."""
    pynvml.nvmlInit()
    with suppress(pynvml.NVMLError_InvalidArgument):
        handle = pynvml.nvmlDeviceGetHandleByIndex(number)
        if pynvml.nvmlDeviceGetUUID(handle) == uuid:
            return handle
    return pynvml.nvmlDeviceGetHandleByUUID(uuid)


def _library_folder() -> str:
    """Return the folder from which this process has loaded NVML."""
    lines = os.fsdecode(Path("/proc/self/maps").read_bytes()).splitlines()
    mapped = next(line for line in lines if "/libnvidia-ml.so" in line)
    return str(Path(mapped[mapped.index("/") :]).parent)


def _read(handle: Any) -> GpuReading:
    memory = _memory(handle)
    processes = _optional(pynvml.nvmlDeviceGetComputeRunningProcesses, handle) or ()
    rates = _optional(pynvml.nvmlDeviceGetUtilizationRates, handle)
    power_mw = _optional(pynvml.nvmlDeviceGetPowerUsage, handle)
    energy_mj = _optional(pynvml.nvmlDeviceGetTotalEnergyConsumption, handle)
    temperature_c = _optional(pynvml.nvmlDeviceGetTemperature, handle, pynvml.NVML_TEMPERATURE_GPU)
    counter = (pynvml.NVML_MEMORY_ERROR_TYPE_UNCORRECTED, pynvml.NVML_VOLATILE_ECC)
    return GpuReading(
        used_mb=None if memory is None else memory.used >> 20,
        processes=tuple(
            GpuProcess((each.usedGpuMemory or 0) >> 20, _lineage(each.pid)) for each in processes
        ),
        utilization=None if rates is None else min(1.0, rates.gpu / 100),
        power_w=None if power_mw is None else power_mw / 1e3,
        temperature_c=temperature_c if (temperature_c or 0) <= _SENSOR_MAX_C else None,
        energy_j=None if energy_mj is None else energy_mj / 1e3,
        uncorrected_errors=_optional(pynvml.nvmlDeviceGetTotalEccErrors, handle, *counter),
    )


def _memory(handle: Any) -> Any:
    """Return a GPU's memory figures, or None. Only version 2 leaves out the driver's own use."""
    for version in (pynvml.nvmlMemory_v2, None):
        try:
            return pynvml.nvmlDeviceGetMemoryInfo(handle, version)
        except pynvml.NVMLError as error:
            if error.value not in _UNAVAILABLE:
                raise
    return None


def _optional(query: Callable[..., Any], *arguments: object) -> Any:
    """Return the result of a query, or None if it fails without showing the GPU to be broken."""
    try:
        return query(*arguments)
    except pynvml.NVMLError as error:
        if error.value in _FATAL:
            raise
        return None


def _lineage(pid: int) -> tuple[int, ...]:
    with suppress(psutil.Error):
        return (pid, *(parent.pid for parent in psutil.Process(pid).parents()))
    return ()


if __name__ == "__main__":
    main()
