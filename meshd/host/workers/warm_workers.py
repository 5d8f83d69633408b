"""Keeps the workers of jobs with an initializer between their batches, and ends them in time.

An idle worker takes the slots and the memory that its last batch had. It gives way to any other run
that needs them. The `DeviceLender` ends it before other work gets its GPUs.
"""

import math
from collections.abc import Iterable
from contextlib import AsyncExitStack
from pathlib import Path

import trio
from msgspec.structs import replace

from meshd.core import RunShard
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.sandbox.policy import Sandbox

IDLE_S = 60.0
"""Time for which a worker waits for another batch, since the notice of a job's end may be lost."""


class WarmWorker(WorkerProcess):
    """A worker for commands that runs only batches like `shard`, of one job and one user."""

    def __init__(self, folder: Path, sandbox: Sandbox, shard: RunShard) -> None:
        super().__init__(folder, sandbox, for_commands=True)
        self.shard = shard
        self.lifetime = trio.CancelScope()
        """The scope whose cancellation makes the pool kill the worker."""
        self._environment = AsyncExitStack()
        self._killing = trio.Lock()

    async def hold(self, environment: AsyncExitStack) -> None:
        """Keep the process's packages from eviction until it ends, in place of an earlier hold."""
        earlier = self._environment
        self._environment = environment
        await earlier.aclose()

    async def kill(self) -> None:
        """Kill the worker. If another task is doing so, wait until its GPUs are free as well."""
        self._ready = False
        with trio.CancelScope(shield=True):
            async with self._killing:
                await super().kill()
                await self._environment.aclose()


class IdleWorkers:
    """The warm workers of one daemon that wait for a batch.

    Args:
        slots: The number of the node's slots.
        memory_mb: The memory that the node's shards may have in all, or 0 if it is unknown.
    """

    def __init__(self, slots: int, memory_mb: int) -> None:
        self._slots = slots
        self._memory_bytes = memory_mb << 20 or math.inf
        self.workers: list[WarmWorker] = []
        """The workers, of which the first has waited longest. Some may have ended meanwhile."""

    def put(self, worker: WarmWorker) -> None:
        """Let a worker whose batch has succeeded wait for another, for up to `IDLE_S`."""
        worker.lifetime.deadline = trio.current_time() + IDLE_S
        self.workers.append(worker)

    def take(self, shard: RunShard) -> WarmWorker | None:
        """Remove and return a worker whose process may run this batch, if there is one."""
        self._drop_ended()
        for worker in reversed(self.workers):
            if _process_key(worker.shard) == _process_key(shard):
                self.workers.remove(worker)
                worker.lifetime.deadline = math.inf
                return worker
        return None

    def make_room(self, running: Iterable[RunShard]) -> None:
        """End the longest idle workers until the others fit on the node beside `running`."""
        self._drop_ended()
        busy = [shard for shard in running if not shard.beside]
        while self.workers and not self._fit([*busy, *(each.shard for each in self.workers)]):
            self.workers.pop(0).lifetime.cancel()

    def end(self, job: str | None = None) -> None:
        """End the workers of one `WarmOwner.job`, or all of them."""
        for worker in self.workers:
            if worker.shard.warm and job in (None, worker.shard.warm.job):
                worker.lifetime.cancel()

    def _fit(self, shards: list[RunShard]) -> bool:
        has_slots = sum(shard.cores or 1 for shard in shards) <= self._slots
        return has_slots and sum(shard.memory_bytes for shard in shards) <= self._memory_bytes

    def _drop_ended(self) -> None:
        self.workers = [w for w in self.workers if w.alive and not w.lifetime.cancel_called]


def _process_key(shard: RunShard) -> tuple[object, ...]:
    """Return the owner of a batch, and all that is fixed when its process starts."""
    limits = (shard.memory_bytes, shard.output_bytes_max, shard.scratch_bytes_max, shard.cores)
    # A batch whose items are a large file has parts of its own.
    options = replace(shard.options, parts={})
    return shard.warm, shard.files, options, limits, shard.gpus
