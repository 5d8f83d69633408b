"""Tests that a shard ends alike whether it runs alone or in a batch."""

from dataclasses import replace

import pytest
from wasm_programs import OPEN, READ, WASI, WRITE, open_call, program
from worker_harness import MB, WorkerHarness

from meshd.core import RunShard
from meshd.host.workers import batches
from meshd.host.workers.child.run_folder import RunFolder
from meshd.host.workers.child.shard_blobs import ShardBlobs
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.sandbox.opened import DaemonFiles
from protocols.cid import cid_of
from protocols.types import SECOND

pytestmark = pytest.mark.long

CREATE, NAME = open_call(5, "made", write=True)

ACTIONS = {
    "e": "(call $copy (i32.const 0) (i32.const 2))",
    "t": "unreachable",
    "f": f"(drop {CREATE})",
    "s": "(i64.store (i32.const 152) (i64.const 700000000))"
    "(i32.store (i32.const 144) (i32.const 1))"
    "(drop (call $poll (i32.const 128) (i32.const 256) (i32.const 1) (i32.const 8)))",
}
"""What the first byte of an input makes `OBEDIENT` do: log, trap, leave a file, or sleep 0.7 s."""

OBEDIENT = program(
    "(i32.store (i32.const 0) (i32.const 64)) (i32.store (i32.const 4) (i32.const 1))"
    "(drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))"
    + "".join(
        f"(if (i32.eq (i32.load8_u (i32.const 64)) (i32.const {ord(key)})) (then {action}))"
        for key, action in ACTIONS.items()
    )
    + "(call $copy (i32.const 0) (i32.const 1))",
    NAME,
    READ
    + WRITE
    + OPEN
    + WASI.format("poll_oneoff", "poll", "(param i32 i32 i32 i32) (result i32)"),
)
"""A module that acts on the first byte of its input, and then prints the rest."""


async def outcomes(pool, folder, inputs, *, is_batched):
    queue = []
    harness = WorkerHarness(pool, folder, queued_behind=lambda run: queue * is_batched)
    model = harness.blobs.put(OBEDIENT)
    for number, data in enumerate(inputs):
        cids = (harness.blobs.put(data),)
        queue.append(RunShard(str(number), "wasm", model, cids, (), 20 * SECOND, 256 * MB, MB, 0))
    seen = []
    while queue:
        shard = queue.pop(0)
        if shard.run == "2":  # An early result must not answer another request with its id.
            shard = replace(shard, inputs=(harness.blobs.put(b".changed"),))
        harness.workers.batches.on_single_run(shard, 0, is_plain=True)
        harness.workers.run(shard)
        seen.append(
            (replace(await harness.answer(shard.run), wall_ns=0), harness.log_of(shard.run))
        )
    return seen


async def test_a_batch_changes_no_outcome(harness, tmp_path, monkeypatch):
    inputs = [b"%c%d" % (key, number) for number, key in enumerate(b"....e..t..f..s.")]
    inputs.insert(9, b"." * 20_000)
    alone = await outcomes(harness.pool, tmp_path / "alone", inputs, is_batched=False)
    assert (alone[2][0].data, alone[4][1], alone[7][0].code) == (b"changed", "4", "wasm-failed")
    assert alone[11][0].out_files

    sizes = []
    send = WorkerProcess.send

    async def counted_send(self, assignment):
        sizes.append(len(assignment.batch))
        await send(self, assignment)

    monkeypatch.setattr(WorkerProcess, "send", counted_send)
    monkeypatch.setattr(batches, "BATCH_TIMEOUT_S", 0.6)
    assert await outcomes(harness.pool, tmp_path / "batched", inputs, is_batched=True) == alone
    assert max(sizes) > 1


async def after_one_run(pool, folder, inputs, monkeypatch):
    """Return a harness with the module loaded, its queued shards, and a live list of batches."""
    queue = []
    harness = WorkerHarness(pool, folder, queued_behind=lambda run: queue)
    model = harness.blobs.put(OBEDIENT)
    first = RunShard("first", "wasm", model, (), (), 20 * SECOND, 256 * MB, MB, 0)
    harness.workers.run(first)
    assert (await harness.answer(first.run)).code == "ok"
    for number, data in enumerate(inputs):
        queue.append(replace(first, run=str(number), inputs=(harness.blobs.put(data),)))
    sent = []
    send = WorkerProcess.send

    async def recorded_send(self, assignment):
        if assignment.batch:
            assert not assignment.files  # The inputs are in the message.
            sent.append([shard.run for shard in assignment.batch])
        await send(self, assignment)

    monkeypatch.setattr(WorkerProcess, "send", recorded_send)
    return harness, queue, sent


async def run_as_tiny(harness, shard):
    harness.workers.batches.on_single_run(shard, 0, is_plain=True)
    harness.workers.run(shard)
    return await harness.answer(shard.run)


async def test_a_large_input_keeps_only_its_own_shard_from_a_batch(harness, tmp_path, monkeypatch):
    large = b"." * 300_000
    inputs = [large, b".1", large, b".3"]
    harness, queue, sent = await after_one_run(harness.pool, tmp_path / "b", inputs, monkeypatch)
    assert (await run_as_tiny(harness, queue.pop(0))).code == "ok"
    assert (await run_as_tiny(harness, queue.pop(0))).data == b"1"
    assert sent == [["1", "3"]]


def test_a_batch_runs_on_the_inputs_in_its_message(tmp_path):
    cid = cid_of(b".sent")
    shard = RunShard("0", "wasm", None, (cid,), (), 20 * SECOND, 256 * MB, MB, 0)
    folder = RunFolder(tmp_path / "run")
    folder.prepare(shard, ShardBlobs({}, {}, DaemonFiles(), {cid: b".sent"}))
    assert folder.stdin.read_bytes() == (folder.work / "in" / "0").read_bytes() == b".sent"


async def test_a_damaged_input_in_a_batch_restarts_no_worker(harness, tmp_path, monkeypatch):
    inputs = [b".0", b".1"]
    harness, queue, _ = await after_one_run(harness.pool, tmp_path / "b", inputs, monkeypatch)
    with harness.blobs.using(*queue[1].inputs) as (path,):
        path.chmod(0o600)
        path.write_bytes(b".x")
    starts = [worker.starts for worker in harness.pool._workers]
    assert (await run_as_tiny(harness, queue.pop(0))).data == b"0"
    assert (await run_as_tiny(harness, queue.pop(0))).code == "blob-damaged"
    assert [worker.starts for worker in harness.pool._workers] == starts


async def test_a_shard_that_was_stopped_starts_no_batch(harness, tmp_path, monkeypatch):
    inputs = [b".0", b".1"]
    harness, queue, sent = await after_one_run(harness.pool, tmp_path / "b", inputs, monkeypatch)
    start = WorkerProcess.start

    async def start_and_stop(self):
        await start(self)
        harness.workers.stop("0")

    monkeypatch.setattr(WorkerProcess, "start", start_and_stop)
    assert (await run_as_tiny(harness, queue.pop(0))).code == "stopped"
    assert sent == []
