"""Judges a GPU's health by its readings, and sums up what the GPUs of a run have measured.

Everything here is pure. A figure that a GPU does not report is None.
"""

from collections.abc import Sequence
from typing import NamedTuple

from meshd.host.workers.gpus.devices import Gpu
from protocols.gpus import GpuUse

FOREIGN_MB_MAX = 1_024
"""Memory that other programs, such as a desktop, may hold on a GPU that counts as healthy."""

FOREIGN_SHARE_MAX = 0.05
"""Share of a GPU's memory that they may hold, if that is more than `FOREIGN_MB_MAX`."""


class GpuProcess(NamedTuple):
    """A process that holds memory on a GPU."""

    memory_mb: int
    lineage: tuple[int, ...]
    """The ids of the process and of its ancestors, or none if it has ended or cannot be seen."""


class GpuReading(NamedTuple):
    """The state of one GPU at one moment."""

    error: str = ""
    """Why the GPU cannot be read, or "" if it can."""
    used_mb: int | None = None
    processes: tuple[GpuProcess, ...] = ()
    utilization: float | None = None
    """The share of the driver's latest sample period in which a kernel ran."""
    power_w: float | None = None
    temperature_c: int | None = None
    energy_j: float | None = None
    """The energy used since the driver was loaded."""
    uncorrected_errors: int | None = None
    """The number of uncorrected memory errors (ECC) since the driver was loaded."""

    def held_by(self, pid: int | None) -> int | None:
        """Return the mebibytes of a process and its descendants, or None if none is listed."""
        sizes = [each.memory_mb for each in self.processes if pid in each.lineage]
        return sum(sizes) if sizes else None


def hardware_fault(reading: GpuReading, known_errors: int | None) -> str:
    """Return what is wrong with a GPU itself, given its previous count of errors, or ""."""
    errors = reading.uncorrected_errors
    if errors is not None and known_errors is not None and errors > known_errors:
        return f"its count of uncorrected memory errors has risen from {known_errors} to {errors}"
    return reading.error


def memory_fault(gpu: Gpu, reading: GpuReading, daemon_pid: int, *, is_in_use: bool) -> str:
    """Return a description of the memory that foreign processes hold, or "" if that is little.

    Args:
        is_in_use: Whether the daemon's own work may hold memory there. Only the ids of the
            processes can then tell whose it is.
    """
    if is_in_use:
        seen = [each for each in reading.processes if each.lineage and gpu.has_process_ids]
        held_mb = sum(each.memory_mb for each in seen if daemon_pid not in each.lineage)
    else:
        held_mb = reading.used_mb or sum(each.memory_mb for each in reading.processes)
    if held_mb <= max(FOREIGN_MB_MAX, FOREIGN_SHARE_MAX * gpu.memory_mb):
        return ""
    return f"another program holds {held_mb} MiB of its memory; nvidia-smi shows which"


class EnergyCount(NamedTuple):
    """A sum of the increases of a GPU's energy counter, which a reload of the driver resets."""

    total_j: float | None = None
    counter_j: float | None = None

    def after(self, reading: GpuReading) -> EnergyCount:
        """Return the sum that includes one more reading."""
        if reading.energy_j is None:
            return self
        added_j = 0.0 if self.counter_j is None else max(0.0, reading.energy_j - self.counter_j)
        return EnergyCount((self.total_j or 0.0) + added_j, reading.energy_j)


class GpuMeter:
    """Sums up the readings of one run's GPUs.

    Args:
        first: The reading of each GPU from before the run, by the GPU's index in the node.
        share: The run's share of its GPU's memory, or None if it has whole GPUs.
    """

    def __init__(self, first: dict[int, GpuReading], share: float | None) -> None:
        self._energies = {device: EnergyCount().after(each) for device, each in first.items()}
        self._share = share
        self._memory_mb: int | None = None
        self._temperature_c: int | None = None
        self._busy = 0.0
        self._samples = 0

    def add(self, device: int, reading: GpuReading, pid: int | None) -> None:
        """Count a reading from during the run or just after it, whose first process is `pid`."""
        self._energies[device] = self._energies[device].after(reading)
        held_mb = reading.held_by(pid)
        if held_mb is None and self._share is None:
            held_mb = reading.used_mb or None
        self._memory_mb = _highest((self._memory_mb, held_mb))
        self._temperature_c = _highest((self._temperature_c, reading.temperature_c))
        if reading.utilization is not None:
            self._busy += reading.utilization
            self._samples += 1

    def use(self) -> GpuUse:
        """Return what has been measured so far."""
        utilization = self._busy / self._samples if self._samples else None
        gpus = len(self._energies)
        totals = [each.total_j for each in self._energies.values() if each.total_j is not None]
        energy_j = sum(totals) * (self._share or 1.0) if len(totals) == gpus else None
        return GpuUse(gpus, energy_j, self._memory_mb, utilization, self._temperature_c)


def _highest(values: Sequence[int | None]) -> int | None:
    return max((value for value in values if value is not None), default=None)
