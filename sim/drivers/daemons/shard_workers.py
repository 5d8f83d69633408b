"""The worker port with which the daemons of an experiment run shards on real workers."""

from collections.abc import Container

from meshd.core import RunShard
from meshd.core.ports import WorkerPort
from meshd.core.shortage import KernelCounts
from meshd.host.workers.pool import ShardWorkers
from protocols.types import Cid


class MixedWorkers:
    """A `WorkerPort` that models the shards of a scenario, and really runs those of clients.

    Args:
        modelled_blobs: The scenario's synthetic files, among which are the programs of its shards.
    """

    def __init__(
        self, modelled: WorkerPort, real: ShardWorkers, modelled_blobs: Container[Cid]
    ) -> None:
        self._modelled = modelled
        self._real = real
        self._modelled_blobs = modelled_blobs

    def run(self, shard: RunShard) -> None:
        # The task of a modelled workflow has no program at all.
        lacks_model = shard.model is None or shard.model in self._modelled_blobs
        workers = self._modelled if shard.kind == "onnx" and lacks_model else self._real
        workers.run(shard)

    def stop(self, run: str) -> None:
        self._modelled.stop(run)
        self._real.stop(run)

    def set_paused(self, *, paused: bool) -> None:
        """Freeze or resume the real programs. A modelled result waits in the daemon's inbox."""
        self._real.set_paused(paused=paused)

    def tail(self, run: str) -> str:
        return self._real.tail(run)

    async def is_unharmed(self, run: str, before: KernelCounts, after: KernelCounts) -> bool:
        """Wait for the verdict on a real command, after the kernel's counters have changed."""
        return await self._real.is_unharmed(run, before, after)

    def close(self) -> None:
        self._modelled.close()
        self._real.close()
