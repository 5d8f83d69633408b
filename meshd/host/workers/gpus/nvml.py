"""Asks NVIDIA's management library (NVML) through a helper process, because it can hang.

The helper lives as long as its daemon, since opening NVML can take seconds and a reading takes
milliseconds.
"""

import os
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
import trio

from meshd.base.child_python import python_command
from meshd.host.adapters.timeouts import move_on_after_running
from meshd.host.workers.gpus import cuda_check
from meshd.host.workers.gpus.devices import (
    VISIBLE_VARIABLE,
    Gpu,
    choose_gpus,
    has_driver,
    visible_environment,
)
from meshd.host.workers.gpus.readings import GpuReading

START_S = 30.0
"""Timeout for starting NVML or CUDA, which may first have to initialise every GPU."""

READ_S = 10.0
"""Timeout of one reading, after which the GPU counts as faulty."""

_DEATH_S = 2.0
"""Longest wait for a killed process, which cannot end while it hangs inside the driver."""


class Inventory(NamedTuple):
    """The result of a search for GPUs."""

    gpus: tuple[Gpu, ...] = ()
    obstacles: tuple[str, ...] = ()
    """The reasons for which further GPUs cannot be used."""


class NvmlClient:
    """The daemon's handle on the helper process, which it starts on demand."""

    def __init__(self) -> None:
        self._process: trio.Process | None = None
        self._is_usable = False
        self._lock = trio.Lock()

    async def find_gpus(self, setting: str) -> Inventory:
        """Return the GPUs that the setting `gpus` and CUDA_VISIBLE_DEVICES leave to a daemon."""
        if setting == "none" or not has_driver():
            return Inventory()
        try:
            await self._start()
            found, obstacles = await self._ask("", Inventory, START_S)
        except OSError as error:
            return Inventory((), (str(error),))
        visible = choose_gpus(found, os.environ.get(VISIBLE_VARIABLE))
        names = () if setting == "all" else setting.split(",")
        missing = [name for name in names if not choose_gpus(visible, name)]
        obstacles += tuple(f"--gpus names {name}, which this daemon cannot see" for name in missing)
        if not (gpus := choose_gpus(visible, setting)):
            await self.close()
        return Inventory(gpus, obstacles)

    async def read(self, gpu: Gpu, *, afresh: bool = False) -> GpuReading:
        """Read a GPU. A failure or a timeout is returned as the reading's `error`.

        Args:
            afresh: Whether to start NVML again first, which it needs to find a GPU that is back.
        """
        request = f"{gpu.number} {gpu.uuid}"
        async with self._lock:
            try:
                if self._is_usable and not afresh:
                    with suppress(BrokenPipeError):  # Somebody may have killed the helper.
                        return await self._ask(request, GpuReading, READ_S)
                await self._start()
                return await self._ask(request, GpuReading, START_S)
            except OSError as error:
                return GpuReading(str(error))

    async def close(self) -> None:
        """Kill the helper, if there is one."""
        self._is_usable = False
        if self._process is not None and await _end(self._process):
            self._process = None

    async def _start(self) -> None:
        await self.close()
        if self._process is not None:
            raise TimeoutError("NVML still hangs inside the driver")
        self._process = await trio.lowlevel.open_process(
            python_command("-m", "meshd.host.workers.gpus.nvml_helper"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    async def _ask[T](self, request: str, kind: type[T], within_s: float) -> T:
        """Send a request and return the reply, or raise BrokenPipeError or TimeoutError."""
        process = self._process
        assert process and process.stdin and process.stdout
        self._is_usable = False  # After a cancellation, the next reply would be the wrong one.
        line = b""
        broken = (trio.BrokenResourceError, trio.ClosedResourceError)
        with move_on_after_running(within_s) as waiting, suppress(*broken):
            await process.stdin.send_all(f"{request}\n".encode())
            while not line.endswith(b"\n") and (data := await process.stdout.receive_some()):
                line += data
        if waiting.cancelled_caught:
            await self.close()
            raise TimeoutError(f"NVML has not answered within {within_s:g} s")
        try:
            reply = msgspec.json.decode(line, type=kind)
        except msgspec.DecodeError:
            message = "the process that asks NVML has ended; is nvidia-ml-py installed?"
            raise BrokenPipeError(message) from None
        self._is_usable = True
        return reply


async def cuda_fault(gpus: Sequence[Gpu], *options: str) -> str:
    """Run `cuda_check` on some GPUs, and return why CUDA does not start, or "" if it does.

    The lack of CUDA's library is no fault, since a program may bring its own.
    """
    try:
        process = await trio.lowlevel.open_process(
            python_command("-I", cuda_check.__file__, *options),
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=os.environ | visible_environment(gpus),
            start_new_session=True,
        )
    except OSError as error:
        return f"CUDA cannot be tried: {error}"
    assert process.stderr is not None
    try:
        with move_on_after_running(START_S) as waiting:
            if await process.wait() in (0, cuda_check.NO_LIBRARY_STATUS):
                return ""
            errors = bytes(await process.stderr.receive_some()).decode(errors="replace")
        if waiting.cancelled_caught:
            return f"CUDA has not started within {START_S:g} s"
        return ": ".join(["CUDA does not start", *errors.splitlines()[-1:]])
    finally:
        await _end(process)


async def _end(process: trio.Process) -> bool:
    """Kill a process and close its pipes, and return whether it has ended."""
    process.kill()
    with trio.CancelScope(shield=True), trio.move_on_after(_DEATH_S):
        for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
            await pipe.aclose()
        await process.wait()
    return process.poll() is not None
