"""Fixtures that provide a pool with one real worker process, and an executor that uses it."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
from worker_harness import WorkerHarness

from meshd.host.workers.pool import WorkerPool


@pytest.fixture
async def pool(tmp_path: Path, nursery: trio.Nursery) -> WorkerPool:
    pool = WorkerPool(1, queue_max=8, scratch=tmp_path)
    await nursery.start(pool.run)
    return pool


@pytest.fixture
async def harness(tmp_path: Path, pool: WorkerPool) -> AsyncIterator[WorkerHarness]:
    harness = WorkerHarness(pool, tmp_path / "blobs", allow_commands=True)
    yield harness
    runs = [event.run for event in harness.posted]
    assert len(runs) == len(set(runs))
    assert not list((harness.blobs.folder / "partial").glob("*"))
