"""Gives runs the GPUs that the node has granted them, and reports those GPUs' faults to the node.

The node decides who gets which GPU, and when a faulty one is tried again. A GPU is checked before
each loan, during it, after it, and now and then while it is idle.
"""

import os
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio
from msgspec import UNSET, UnsetType

from meshd.core import Event, GpuProbed, ShardFinished
from meshd.core.gpus import GPU_SHORTAGE, IDLE_SAMPLE_S, WHOLE_SAMPLE_S, GpuGrant
from meshd.host.workers.child.limits import out_of_gpu_memory
from meshd.host.workers.gpus.devices import Gpu
from meshd.host.workers.gpus.nvml import NvmlClient, cuda_fault
from meshd.host.workers.gpus.readings import (
    EnergyCount,
    GpuMeter,
    GpuReading,
    hardware_fault,
    memory_fault,
)
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.warm_workers import WarmWorker
from protocols.errors import MeshError
from protocols.gpus import GPUS_MAX

PART_SAMPLE_S = 0.2
"""Interval between two readings of a GPU of which a part is lent, whose limit they enforce."""

SETTLE_S = 3.0
"""Time for which memory must stay taken to count as foreign. The driver frees it with a delay."""

WARM_S = 300.0
"""Time for which an idle worker for ONNX keeps its model on a GPU, which costs power."""


@dataclass(slots=True, eq=False)
class DeviceLoan:
    """One run's use of its GPUs. The loan of a run without a grant has none, and never fails."""

    grant: GpuGrant = field(default_factory=lambda: GpuGrant(()))
    gpus: tuple[Gpu, ...] = ()
    pid: Callable[[], int | None] = lambda: None
    """Returns the id of the process that uses the GPUs with its descendants. The run sets it."""
    on_failure: Callable[[], None] = lambda: None
    """Is called once `failure` is set. The run must then end its processes."""
    failure: MeshError | None = None
    """The error "gpu-shortage" or "gpu-memory-limit", if the run must not go on or count."""
    is_in_use: bool = False
    """Whether processes of the run may hold memory on its GPUs."""
    meter: GpuMeter | None = None

    def give_to(self, worker: WorkerProcess, on_failure: Callable[[], None]) -> None:
        """Let a worker's next run use the GPUs, and name the function that ends that run."""
        worker.gpus = self.gpus
        self.pid = lambda: worker.pid
        self.on_failure = on_failure

    def fail(self, error: MeshError) -> None:
        """Make the run end with an error, unless it has one already."""
        if self.failure is None:
            self.failure = error
            self.on_failure()

    def judge(self, finished: ShardFinished) -> ShardFinished:
        """Return the end of the run with its measurements, or the loan's failure in its place."""
        if self.failure is not None and finished.code != "stopped":
            error = self.failure
            finished = ShardFinished(
                finished.run, error.code, error.message, wall_ns=finished.wall_ns
            )
        return replace(finished, gpu_use=self.meter.use()) if self.meter else finished


@dataclass(slots=True, eq=False)
class GpuState:
    """The health, the readings and the loans of one of a daemon's GPUs."""

    gpu: Gpu
    fault: str = ""
    """A description of the GPU's fault, or "" if it works. Only a probe clears it."""
    reading: GpuReading = field(default_factory=GpuReading)
    energy: EnergyCount = field(default_factory=EnergyCount)
    known_errors: int | None = None
    """The latest count of uncorrected errors."""
    loans: list[DeviceLoan] = field(default_factory=list)
    warm: dict[WorkerProcess, tuple[GpuGrant, float]] = field(default_factory=dict)
    """The idle workers that have a model here, each with its last grant and the time of its end."""
    wakeup: trio.CancelScope = field(default_factory=trio.CancelScope)
    """The scope of the pause before the next periodic reading."""

    @property
    def is_in_use(self) -> bool:
        """Whether processes of the daemon may hold memory on the GPU."""
        return bool(self.warm) or any(loan.is_in_use for loan in self.loans)


class DeviceLender:
    """The GPUs of one daemon, by their indexes in `WorkPolicy.gpus`. It has none until `opened`."""

    def __init__(self) -> None:
        self.states: tuple[GpuState, ...] = ()
        self.obstacles: tuple[str, ...] = ()
        """The reasons for which further GPUs of the machine cannot be used."""
        self.post: Callable[[Event], None] = lambda event: None
        """Delivers `GpuProbed` to the node."""
        self._nvml = NvmlClient()
        self._is_open = False

    @asynccontextmanager
    async def opened(self, setting: str) -> AsyncIterator[None]:
        """Find the GPUs that the setting `gpus` selects, and keep NVML open during the block."""
        try:
            gpus, self.obstacles = await self._nvml.find_gpus(setting)
            fault = await cuda_fault(gpus) if gpus else ""
            self.states = tuple(GpuState(gpu, fault) for gpu in gpus[:GPUS_MAX])
            self._is_open = True
            yield
        finally:
            self._is_open = False
            await self._end_warm(range(len(self.states)))
            await self._nvml.close()

    def start_watching(self, nursery: trio.Nursery) -> None:
        """Report the faults that were found at the start, and begin the periodic readings."""
        for device, state in enumerate(self.states):
            if state.fault:
                self.post(GpuProbed(device, state.fault))
            nursery.start_soon(self._watch, device)

    async def probe(self, device: int) -> None:
        """Try a withdrawn GPU again, and post one `GpuProbed`."""
        state = self.states[device]
        fault = await self._examine(device, afresh=bool(state.reading.error))
        state.fault = fault or await cuda_fault([state.gpu], "--context")
        self.post(GpuProbed(device, state.fault))

    def take_warm(self, grant: GpuGrant) -> WorkerProcess | None:
        """Return an idle worker for ONNX that has had the same grant, to pass to `lend` at once."""
        for worker, (had, _) in self.states[grant.devices[0]].warm.items():
            if had == grant and worker.alive and not isinstance(worker, WarmWorker):
                return worker
        return None

    def forget_warm(self, worker: WorkerProcess) -> None:
        """Stop counting a worker as idle on its GPUs, because it runs again or has ended."""
        for state in self.states:
            state.warm.pop(worker, None)

    @asynccontextmanager
    async def lend(
        self, grant: GpuGrant | UnsetType | None, warm: WorkerProcess | None = None
    ) -> AsyncIterator[DeviceLoan]:
        """Check the GPUs of a grant, watch them during the block, and check them again after it.

        The block gives `loan.gpus` to its worker's sandbox and environment, and sets `loan.pid` and
        `loan.on_failure`. Its processes must have ended when it does. If `loan.failure` is set
        then, no result of the block counts.

        Args:
            warm: The block's worker, if it may outlive the block with a model on the GPUs. The
                lender ends that worker before a new process gets one of them.

        Raises:
            MeshError: "gpu-shortage" if a GPU is faulty before the block.
        """
        if grant is None or grant is UNSET:
            yield DeviceLoan()
            return
        states = [self.states[device] for device in grant.devices]
        loan = DeviceLoan(grant, tuple(state.gpu for state in states))
        loan.is_in_use = warm is not None and warm.alive
        if warm is not None:
            self.forget_warm(warm)
        try:
            await self._begin(loan, states)
            yield loan
            loan.is_in_use = warm is not None and warm.alive
            loan.on_failure = lambda: None
            await self._check(grant.devices)
            if warm and warm.alive and self._is_open and not loan.failure:
                for state in states:
                    state.warm[warm] = (grant, trio.current_time() + WARM_S)
                warm = None
        finally:
            if warm is not None:
                await warm.kill()
            for state in states:
                state.loans.remove(loan)

    async def are_sound(self, grant: GpuGrant | UnsetType | None) -> bool:
        """Check a running loan's GPUs now, and return whether what it has made so far counts."""
        if not (grant and self.states):
            return True
        await self._check(grant.devices)
        return not any(self.states[device].fault for device in grant.devices)

    async def _check(self, devices: Collection[int]) -> None:
        """Read some GPUs. Report a new fault, and then fail the loans that it has harmed."""
        for device in devices if self._is_open else ():
            state = self.states[device]
            is_unreadable = state.fault and state.reading.error  # It may hang, and delay others.
            fault = "" if is_unreadable else await self._examine(device)
            if fault and not state.fault:
                state.fault = fault
                self.post(GpuProbed(device, fault))
            for loan in state.loans if state.fault else ():
                loan.fail(
                    MeshError(GPU_SHORTAGE, f"GPU {state.gpu.number} is faulty: {state.fault}")
                )

    async def _begin(self, loan: DeviceLoan, states: list[GpuState]) -> None:
        """Register a loan, free and check its GPUs, and start its meter."""
        grant = loan.grant
        for state in states:
            state.loans.append(loan)
        if not loan.is_in_use:  # A worker that is there already has its part beside the others.
            await self._end_warm(grant.devices)
        await self._check(grant.devices)
        if loan.failure is not None:
            raise loan.failure
        first = {device: self.states[device].reading for device in grant.devices}
        share = min(1.0, grant.memory_mb / loan.gpus[0].memory_mb)
        loan.meter = GpuMeter(first, share or None)
        loan.is_in_use = True
        for state in states:
            state.wakeup.deadline = min(state.wakeup.deadline, trio.current_time() + PART_SAMPLE_S)

    async def _examine(self, device: int, *, afresh: bool = False) -> str:
        """Read a GPU, apply the reading to its loans, and return the GPU's fault or ""."""
        state = self.states[device]
        patient_until = trio.current_time() + (0.0 if state.fault else SETTLE_S)
        while True:
            reading = state.reading = await self._nvml.read(state.gpu, afresh=afresh)
            state.energy = state.energy.after(reading)
            fault = hardware_fault(reading, state.known_errors)
            if reading.uncorrected_errors is not None:
                state.known_errors = reading.uncorrected_errors
            if fault:
                return fault
            for loan in state.loans:
                _measure(loan, device, reading)
            fault = memory_fault(state.gpu, reading, os.getpid(), is_in_use=state.is_in_use)
            if not (fault and self._is_open) or trio.current_time() >= patient_until:
                return fault
            await trio.sleep(PART_SAMPLE_S)

    async def _watch(self, device: int) -> None:
        state = self.states[device]
        while True:
            await self._check([device])
            if state.fault or any(end <= trio.current_time() for _, end in state.warm.values()):
                await self._end_warm([device])
            pauses = (
                PART_SAMPLE_S if loan.grant.memory_mb else WHOLE_SAMPLE_S for loan in state.loans
            )
            with trio.move_on_after(min(pauses, default=IDLE_SAMPLE_S)) as state.wakeup:
                await trio.sleep_forever()

    async def _end_warm(self, devices: Collection[int]) -> None:
        for device in devices:
            while warm := self.states[device].warm:
                worker = next(iter(warm))
                await worker.kill()  # It stays listed meanwhile, so that other loans wait too.
                self.forget_warm(worker)


def _measure(loan: DeviceLoan, device: int, reading: GpuReading) -> None:
    """Add a reading to a loan that has begun, and fail it if it exceeds its part of the GPU."""
    if loan.meter is None:
        return
    loan.meter.add(device, reading, loan.pid())
    limit_mb = loan.grant.memory_mb
    if limit_mb and (reading.held_by(loan.pid()) or 0) > limit_mb:
        loan.fail(MeshError(*out_of_gpu_memory(limit_mb)))
