"""Runs programs in the workers of a pool, which the fixture `start` provides."""

import sys
from collections.abc import Awaitable, Callable

from meshd.core import ShardFinished
from tests.host.workers.worker_harness import WorkerHarness

Start = Callable[..., Awaitable[WorkerHarness]]


async def python(node: WorkerHarness, code: str, **fields: object) -> ShardFinished:
    return await node.command(sys.executable, "-c", code, **fields)


async def succeeding(node: WorkerHarness, *scripts: str) -> list[str]:
    return [each for each in scripts if (await node.command("sh", "-c", each)).code == "ok"]
