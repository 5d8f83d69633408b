"""Tests that a shard ends alike whether it runs alone or in a batch."""

from __future__ import annotations

from dataclasses import replace

import pytest
from wasm_programs import OPEN, READ, WASI, WRITE, open_call, program
from worker_harness import MB, WorkerHarness

from meshd.core import RunShard
from meshd.host.workers import batches
from meshd.host.workers.process import WorkerProcess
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
