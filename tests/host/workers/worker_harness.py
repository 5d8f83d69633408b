"""A test harness that runs shards in real worker processes, with a real blob store."""

import io
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import trio

from meshd.core import Event, RunShard, ShardFinished, ShardLogged
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.workers.pool import ShardWorkers, WorkerPool
from protocols.types import SECOND
from tests import patience

MB = 1_000_000
"""The number of bytes in a decimal megabyte."""


class WorkerHarness:
    """A `ShardWorkers` with its blob store, which records the events that it posts."""

    def __init__(self, pool: WorkerPool, folder: Path, **options: Any) -> None:
        self.pool = pool
        self.blobs = BlobStore(folder, 200 * MB)
        self.posted: list[ShardFinished] = []
        self.logged: list[ShardLogged] = []
        self.workers = ShardWorkers(pool, self.blobs, self._post, **options)
        self._arrived = trio.lowlevel.ParkingLot()
        self._runs = 0

    def _post(self, event: Event) -> None:
        if isinstance(event, ShardLogged):
            self.logged.append(event)
            self._arrived.unpark_all()
            return
        assert isinstance(event, ShardFinished)
        self.posted.append(event)
        self._arrived.unpark_all()

    def order(self, **fields: Any) -> str:
        self._runs += 1
        shard = RunShard(
            run=f"run-{self._runs}",
            kind="onnx",
            model=None,
            inputs=(),
            command=(),
            wall_ns=20 * SECOND,
            memory_bytes=256 * MB,
            output_bytes_max=4 * MB,
            estimate_ns=0,
        )
        self.workers.run(replace(shard, **fields))
        return shard.run

    async def answer(self, run: str) -> ShardFinished:
        with patience.fail_after(30):
            while not (matches := [event for event in self.posted if event.run == run]):
                await self._arrived.park()
        (finished,) = matches
        return finished

    def log_of(self, run: str) -> str:
        return "".join(event.text for event in self.logged if event.run == run)

    async def logs(self, text: str) -> None:
        """Wait until some run has logged a text."""
        with patience.fail_after(30):
            while not any(text in event.text for event in self.logged):
                await self._arrived.park()

    async def outcome(self, **fields: Any) -> ShardFinished:
        return await self.answer(self.order(**fields))

    async def command(self, *argv: str, **fields: Any) -> ShardFinished:
        return await self.outcome(kind="command", command=argv, **fields)

    def arrays(self, finished: ShardFinished) -> dict[str, np.ndarray]:
        assert finished.output is not None, finished
        data = self.blobs.get(finished.output)
        assert data is not None and len(data) == finished.output_bytes
        return dict(np.load(io.BytesIO(data)))
