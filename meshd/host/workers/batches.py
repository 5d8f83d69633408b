"""Batches of tiny WebAssembly shards, which share one message to a worker and one reply.

A node starts a shard only when a slot is free, and a tiny shard takes less time than the round trip
to its worker. The shards that are queued behind it therefore run ahead of their turn (speculative
execution), and each result waits here until the node starts that shard. This is safe because a
module can change nothing outside its own run. Each shard still gets a fresh instance.

A batch yields only plain successes. A shard that fails, logs, leaves files or is slow ends the
batch, and later runs alone, so that all errors and limits take their usual path.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from itertools import chain, islice
from typing import TypeAlias

import trio

from meshd.core import RunShard, ShardFinished
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.workers.pipe import BATCH_END, BATCH_RUN_NS, Assignment
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.run_blobs import RunBlobs, program_of
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.types import Cid

QueuedBehind: TypeAlias = Callable[[str], Iterable[RunShard]]
"""A function that returns the shards of a run's job that wait only for a slot, in order."""

BATCH_RUNS_MAX = 16
"""Maximum number of shards in one message to a worker."""

BATCH_BYTES_MAX = BATCH_RUNS_MAX * PUSHED_BYTES_MAX
"""Maximum total size of a batch's inputs, which are verified on the event loop."""

EARLY_RUNS_MAX = 1_024
"""Number of shards that are remembered from their batch until their start. The oldest go first."""

BATCH_TIMEOUT_S = 2.0
"""Time after which a batch's worker is killed. Only a module that sleeps evades its time limit."""


class RunBatches:
    """Runs one daemon's tiny shards in batches, and keeps the results that are early."""

    def __init__(self, blobs: BlobStore, queued_behind: QueuedBehind) -> None:
        self._blobs = blobs
        self._queued_behind = queued_behind
        self._early: OrderedDict[str, tuple[RunShard, ShardFinished] | None] = OrderedDict()
        """The result of each run that has been in a batch, or None if it has got none there."""
        self._tiny_program: Hashable | None = None
        """The program of the latest single run, if that would have succeeded in a batch."""

    def take_result(self, shard: RunShard) -> ShardFinished | None:
        """Remove and return the early result of exactly this request, if there is one."""
        early = self._early.get(shard.run)
        if early is None:
            return None
        del self._early[shard.run]
        return early[1] if early[0] == shard else None

    def on_single_run(self, shard: RunShard, wall_ns: int, *, is_plain: bool) -> None:
        """Learn from a shard that has run alone whether the next ones are worth a batch."""
        is_tiny = is_plain and shard.kind == "wasm" and wall_ns < BATCH_RUN_NS // 2
        self._tiny_program = program_of(shard) if is_tiny else None

    async def run(self, worker: WorkerProcess, first: RunShard) -> ShardFinished | None:
        """Run a shard with those behind it. Return its result, or None if it must run alone."""
        if self._tiny_program not in worker.programs or not self._may_join(first):
            return None
        shards, cids = self._choose(first)
        if len(shards) <= 1:
            return None
        self._early.update(dict.fromkeys(shard.run for shard in shards))
        output = self._blobs.fresh_path()
        try:
            with trio.fail_after(BATCH_TIMEOUT_S):
                results = await self._exchange(worker, shards, cids, str(output))
        except MeshError, OSError, trio.TooSlowError:
            await worker.kill()
            await worker.start()
        else:
            for shard, finished in zip(shards, results, strict=False):
                self._early[shard.run] = (shard, finished)
            for unreached in shards[len(results) + 1 :]:
                self._early.pop(unreached.run, None)
        finally:
            output.unlink(missing_ok=True)  # The shard that ended the batch may have left it.
        while len(self._early) > EARLY_RUNS_MAX:
            self._early.popitem(last=False)
        return self.take_result(first)

    def _choose(self, first: RunShard) -> tuple[tuple[RunShard, ...], list[Cid]]:
        """Return the shards of a batch that begins with `first`, and the blobs that they read.

        A shard whose inputs are missing or too large is left out. If that is `first`, all are.
        """
        blobs = self._blobs
        behind = islice(self._queued_behind(first.run), 4 * BATCH_RUNS_MAX)
        shards: list[RunShard] = []
        cids: list[Cid] = []
        room = BATCH_BYTES_MAX
        for shard in chain([first], filter(self._may_join, behind)):
            added = [cid for cid in RunBlobs(blobs, shard).direct if cid not in cids]
            size = sum(blobs.size(cid) or 0 for cid in added)
            if size <= room and all(map(blobs.has, added)):
                shards.append(shard)
                cids += added
                room -= size
            if not shards or len(shards) == BATCH_RUNS_MAX:
                break
        return tuple(shards), cids

    def _may_join(self, shard: RunShard) -> bool:
        if shard.run in self._early or program_of(shard) != self._tiny_program:
            return False
        return shard.speed >= 1 and not (shard.options.publish or shard.options.live_output)

    async def _exchange(
        self, worker: WorkerProcess, shards: tuple[RunShard, ...], cids: list[Cid], output: str
    ) -> list[ShardFinished]:
        """Send a batch unless an input is damaged, and return the results of its first shards."""
        contents = {cid: data for cid in cids if (data := self._blobs.get(cid)) is not None}
        if not all(cid in contents for cid in cids):
            return []
        await worker.send(
            Assignment(shards[0], {}, output, inline=True, batch=shards, contents=contents)
        )
        results: list[ShardFinished] = []
        while (finished := await worker.receive()).code != BATCH_END:
            results.append(finished)
        return results
