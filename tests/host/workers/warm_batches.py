"""Runs the batches of a job with an initializer in a test's own pool, as a node would."""

from pathlib import Path
from typing import Any

import psutil
import trio

from meshd.base.python_version import python_version
from meshd.client import Job
from meshd.client.function_job import build_function_job, values_in
from meshd.core import ShardFinished
from meshd.core.shard_runs import WarmOwner
from protocols.jobspec import RunOptions
from protocols.warm import WARM_COMMAND
from tests import patience
from tests.host.workers.worker_harness import WorkerHarness

OWNER = WarmOwner("job/warm/node", "ann")

SCRIPT = """
import os, signal, subprocess, sys, threading, time, uuid
LOAD = None
def load(source):
    global LOAD
    LOAD = uuid.uuid4().hex
    exec(source, globals())
def run(source):
    exec(source, globals())
    return LOAD
"""
"""A script whose functions execute their arguments. A result names the load that it came from."""


class WarmBatches:
    """One job, each of whose batches is a Python statement."""

    def __init__(self, harness: WorkerHarness, setup: str = "", **fields: Any) -> None:
        self.harness = harness
        self._setup = setup
        self._fields = {"warm": OWNER} | fields
        self._script: dict[str, Any] = {"__name__": "__main__"}
        exec(SCRIPT, self._script)

    def order(self, statement: str = "", **fields: Any) -> str:
        load, run = self._script["load"], self._script["run"]
        source = SCRIPT.split("\n")[1] + "\n" + self._setup
        job = Job(function=run, items=[statement], initializer=load, initargs=[source])
        built = build_function_job(job, Path())
        for content in built.blobs.blobs.values():
            self.harness.blobs.put(b"".join(content.chunks()))
        shard = {
            "kind": "command",
            "command": WARM_COMMAND,
            "inputs": (built.spec["shards"][0]["input"],),
            "files": tuple((file["path"], file["cid"]) for file in built.spec["files"]),
            "given_options": RunOptions(python=python_version()),
        }
        return self.harness.order(**shard | self._fields | fields)

    async def run(self, statement: str = "", **fields: Any) -> ShardFinished:
        return await self.harness.answer(self.order(statement, **fields))

    def load_of(self, finished: ShardFinished) -> str:
        """Return the name of the initializer's run that a successful batch has used."""
        assert finished.output is not None, (finished, self.harness.log_of(finished.run))
        return str(values_in([self.harness.blobs.get(finished.output) or b""])[0])

    async def load(self, statement: str = "", **fields: Any) -> str:
        return self.load_of(await self.run(statement, **fields))


def kept_processes() -> list[psutil.Process]:
    """Return the living descendants of this process that run batches."""
    found = []
    for process in psutil.Process().children(recursive=True):
        try:
            if tuple(process.cmdline()[1:]) == WARM_COMMAND[1:]:
                found.append(process)
        except psutil.Error:
            continue
    return found


async def until_kept(count: int) -> None:
    """Wait until exactly `count` processes of batches are left."""
    with patience.fail_after(20):
        while len(kept_processes()) != count:  # noqa: ASYNC110
            await trio.sleep(0.02)
