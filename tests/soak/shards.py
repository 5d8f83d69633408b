"""Shards: a job of thousands on the demo's 72 daemons, one of which is killed meanwhile."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgspec
import trio
from wasmtime import wat2wasm

from meshd.core import BlobStored, JobSubmitted
from meshd.daemon.daemon import Daemon
from meshd.demo.constellation import CITIES, EPOCH, start_daemons
from meshd.demo.measurements import FleetProbe
from meshd.host.config import Config
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import JobId
from tests.daemon.conftest import open_daemons

JOB = JobId("range")
HOME = "London"
WITHIN_S = 7_200.0
REPORT_EVERY_S = 30.0

# Puts out its arguments, each with a null behind it.
SAY_ARGUMENTS = """(module
  (import "wasi_snapshot_preview1" "args_sizes_get" (func $sizes (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "args_get" (func $args (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write"
    (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (func (export "_start")
    (drop (call $sizes (i32.const 0) (i32.const 4)))
    (drop (call $args (i32.const 16) (i32.const 1024)))
    (i32.store (i32.const 0) (i32.const 1024))
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"""


@dataclass(frozen=True)
class Shards:
    """The outcome of the job, and its cost."""

    wanted: int
    status: str
    right: int
    """Results at their sink that are correct."""
    holders: int
    replaced: int
    killed: str
    held: int
    """Shards that the killed daemon held."""
    seconds: float

    def summary(self) -> str:
        """The figures."""
        return (
            f"{self.right} of {self.wanted} results right, {self.status} in {self.seconds:.0f} s "
            f"on {self.holders} satellites, {1e3 * self.seconds / self.wanted:.0f} ms a shard; "
            f"{self.killed} was killed with {self.held}, {self.replaced} reassigned"
        )

    def broken(self) -> list[str]:
        """The promises that were not held."""
        return [] if self.right == self.wanted else ["results are missing, or wrong"]


def shards(count: int, folder: Path, tell: Callable[[str], None]) -> Shards:
    """Run a job of so many shards, each of which puts out its own number."""
    return trio.run(_run, count, folder, tell)


async def _run(count: int, folder: Path, tell: Callable[[str], None]) -> Shards:
    config = Config(constellation="iridium", stations=CITIES, emulate_light=True, epoch=EPOCH)
    async with open_daemons(config, folder) as fleet:
        await start_daemons(fleet, config, tell)
        mesh = FleetProbe(fleet)
        await mesh.wait_linked(tell)
        home, started = fleet.daemons[HOME], trio.current_time()
        _submit(home, count)
        killed, held, reported_at = "", 0, started
        with trio.move_on_after(WITHIN_S):
            while (job := home.node.scheduler.find(JOB)) is None or _runs(job):
                if job is not None and not killed and 10 * job.count(Phase.DELIVERED) >= count:
                    killed, held = mesh.kill_holder(job, {HOME, *mesh.gateways((HOME,))})
                if job is not None and trio.current_time() >= reported_at + REPORT_EVERY_S:
                    reported_at += REPORT_EVERY_S
                    tell(f"{job.count(Phase.DELIVERED)} of {count} results are in")
                await trio.sleep(0.5)
        assert job is not None
        holders = len({row.holder for row in job.rows if row.holder is not None})
        seconds = trio.current_time() - started
        measurements = (holders, job.replaced, killed, held, seconds)
        return Shards(count, job.row.status.value, _right(home, count), *measurements)


def _submit(home: Daemon, count: int) -> None:
    module = bytes(wat2wasm(SAY_ARGUMENTS))
    cid = home.blobs.put(module)
    home.driver.post(BlobStored(cid, len(module)))
    parts = tuple(ShardSpec(command=(str(number),)) for number in range(count))
    spec = JobSpec(JOB, "wasm", model=cid, shards=parts, deadline_s=WITHIN_S, estimate_s=0.02)
    home.driver.post(JobSubmitted(JOB, msgspec.msgpack.encode(spec)))


def _runs(job: JobView) -> bool:
    return job.row.status is JobStatus.RUNNING


def _right(home: Daemon, count: int) -> int:
    rows = home.node.scheduler.sink.view().get(JOB, {})
    outputs = ((number, home.blobs.get(row.output)) for number, row in rows.items())
    return sum(output == f"main.wasm\0{number}\0".encode() for number, output in outputs)
