"""Tests that a killed program resumes from its last checkpoint."""

import os
import signal
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from meshd.cli.job import _reassignments
from meshd.core import Event, RunShard, ShardCheckpointed, ShardLogged
from meshd.daemon.api.schema.jobs import ExplainRequest
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.config import Config
from meshd.host.workers.checkpoint_watcher import CheckpointWatcher
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.gpus.lender import DeviceLender
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import SECOND
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import can_place_on, commands, completed, job_of, submit

STEPS = 60
"""The number that the test program counts up to."""

COUNT = f"""
first=$(cat in/state 2>/dev/null || echo 0); step=$first
while [ $step -lt {STEPS} ]; do
  sleep 0.1; step=$((step + 1)); echo $step > out/new; mv out/new out/state
done
echo "$first $step"
"""
"""A shell script that counts to `STEPS`, checkpoints each step, and prints its first and last."""


@pytest.mark.parametrize("killed", ["worker", "daemon"])
@pytest.mark.long
@pytest.mark.extended
async def test_a_killed_program_resumes_from_its_checkpoint(
    group: DaemonGroup, killed: str
) -> None:
    a = await group.up("a", Config(name="a", slots=0))
    b = await group.up("b", commands("b"))
    c = await group.up("c", commands("c"))
    for daemon in (b, c):
        group.join(a, daemon)
        await until(lambda daemon=daemon: can_place_on(a, daemon))
    shard = ShardSpec(command=("sh", "-c", COUNT))
    limits = Limits(checkpoint_s=0.5)
    submit(a, "count", JobSpec("count", "command", (shard,), estimate_s=6.0, limits=limits))
    await until(lambda: (v := job_of(a, "count")) is not None and v.shards[0].row.saved is not None)
    view = job_of(a, "count")
    assert view is not None
    holder = next(d for d in (b, c) if d.identity.node_id == view.shards[0].row.holder)
    if killed == "daemon":
        await group.kill(holder.name)
    else:
        workers = group.shared.pool._command_workers
        (pid,) = [w._process.pid for w in workers if w._shard and w._process]
        os.kill(pid, signal.SIGKILL)
    await until(lambda: completed(a, "count"), 60)
    (output,) = a.node.scheduler.sink.view()["count"].values()  # type: ignore[index]
    first, last = map(int, a.blobs.read(output.output, 0, 100).split())  # type: ignore[union-attr]
    assert 0 < first < last == STEPS
    (shard,) = a.api.jobs.get("count").shard_list
    explained = a.api.placement.explain("count", ExplainRequest())
    assert shard.resumed_ms == explained.resumed_ms > 0
    assert "resumed after" in _reassignments(msgspec.to_builtins(shard))


async def test_only_new_state_is_copied_and_never_through_a_symlink(tmp_path: Path) -> None:
    events: list[Event] = []
    shard = RunShard("j/0/1", "command", None, (), ("x",), SECOND, 1, 100, SECOND)
    shard = replace(shard, checkpoint_ns=SECOND)
    checkpoints = CheckpointWatcher(
        shard, BlobStore(tmp_path / "blobs", 1 << 20), events.append, begun=0.0, gpus=DeviceLender()
    )
    folder = RunFolder(tmp_path / "run")
    state = folder.state
    state.parent.mkdir(parents=True)
    await checkpoints.poll(folder, 1.0)  # no state file exists yet
    state.write_bytes(b"one")
    await checkpoints.poll(folder, 1.5)  # the checkpoint interval has not elapsed
    assert events == []
    for now in (2.0, 3.0):
        await checkpoints.poll(folder, now)
    assert events == [ShardCheckpointed("j/0/1", cid_of(b"one"))]
    state.unlink()
    state.symlink_to("/etc/passwd")
    await checkpoints.poll(folder, 4.0)
    state.unlink()
    state.write_bytes(b"x" * 101)
    await checkpoints.poll(folder, 5.0)
    assert len(events) == 3 and all(isinstance(event, ShardLogged) for event in events[1:])
