"""Tests limits with real workers: each run must end in exactly one correct `ShardFinished`."""

import io
import os
import resource
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest
import trio
from onnx import TensorProto, helper
from worker_harness import MB, WorkerHarness

from meshd.examples import DIGITS
from meshd.host.workers.pool import WorkerPool
from protocols.cid import cid_of
from protocols.types import SECOND, Cid
from tests import patience
from tests.host.workers.small_models import FLOATS, NEGATE, model_of, npy

SHAPE = helper.make_tensor_value_info("x", TensorProto.INT64, ["N"])
"""The ONNX declaration of an input `x` that is a vector of integers, used as a shape."""


FILL = model_of(helper.make_node("ConstantOfShape", ["x"], ["y"]), x=SHAPE)
"""An ONNX model that outputs zeros in the shape given as input, used to exceed limits."""


def loop_model() -> bytes:
    """Return an ONNX model that counts to `x`, so a large `x` makes it run almost forever."""
    body = helper.make_graph(
        [
            helper.make_node("Identity", ["more"], ["more_out"]),
            helper.make_node("Add", ["state", "state"], ["state_out"]),
        ],
        "body",
        [
            helper.make_tensor_value_info("i", TensorProto.INT64, []),
            helper.make_tensor_value_info("more", TensorProto.BOOL, []),
            helper.make_tensor_value_info("state", TensorProto.FLOAT, []),
        ],
        [
            helper.make_tensor_value_info("more_out", TensorProto.BOOL, []),
            helper.make_tensor_value_info("state_out", TensorProto.FLOAT, []),
        ],
    )
    yes = helper.make_tensor("yes", TensorProto.BOOL, [], [True])
    zero = helper.make_tensor("zero", TensorProto.FLOAT, [], [0.0])
    x = helper.make_tensor_value_info("x", TensorProto.INT64, [])
    node = helper.make_node("Loop", ["x", "yes", "zero"], ["y"], body=body)
    return model_of(node, x=x, initializers=[yes, zero])


def worker_processes() -> list[psutil.Process]:
    """Return the pool's worker processes, ignoring others that earlier tests may have left."""
    children = psutil.Process().children()
    return [child for child in children if "meshd.host.workers.child.main" in child.cmdline()]


@pytest.mark.long
@pytest.mark.extended
async def test_digits_give_the_same_blob_in_every_worker(harness: WorkerHarness) -> None:
    model = harness.blobs.put((DIGITS / "digits.onnx").read_bytes())
    images = np.load(DIGITS / "images.npy")
    source = harness.blobs.put(npy(images))
    first = await harness.outcome(model=model, inputs=(source,))
    assert first.code == "ok" and first.wall_ns > 0
    labels = harness.arrays(first)["label"]
    held_out = np.load(DIGITS / "held_out.npy")
    assert np.mean(labels[held_out] == np.load(DIGITS / "labels.npy")[held_out]) >= 0.95
    (worker,) = harness.pool._workers
    await worker.kill()
    assert (await harness.outcome(model=model, inputs=(source,))).output == first.output

    whole = harness.arrays(first)
    parts = [harness.blobs.put(npy(part)) for part in np.array_split(images, 24)]
    runs = []
    for part in parts:
        runs.append(harness.order(model=model, inputs=(part,)))
        if harness.pool.waiting >= 8:
            await harness.answer(runs[-1])
    split = [harness.arrays(await harness.answer(run)) for run in runs]
    for name in ("label", "probability"):
        joined = np.concatenate([part[name] for part in split])
        np.testing.assert_array_equal(joined, whole[name])


@pytest.mark.long
async def test_arrays_by_name_and_the_only_input(harness: WorkerHarness) -> None:
    model = harness.blobs.put(NEGATE)
    floats = np.array([1, -2], dtype=np.float32)
    file = io.BytesIO()
    np.savez_compressed(file, x=floats)
    for data in (npy(floats), npy(floats.astype(">f4")), file.getvalue()):
        finished = await harness.outcome(model=model, inputs=(harness.blobs.put(data),))
        assert harness.arrays(finished)["y"].tolist() == [-1, 2]


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    ("model", "data", "code"),
    [
        (b"not a model", npy(np.float32([1])), "bad-model"),
        (NEGATE[:-10], npy(np.float32([1])), "bad-model"),
        (NEGATE, b"not an array", "bad-input"),
        (NEGATE, npy(np.float64([1])), "bad-input"),
        (NEGATE, npy(np.float32([[1]])), "bad-input"),
        (NEGATE, npy(np.array(["text"])), "bad-input"),
        (FILL, npy(np.int64([-5])), "bad-input"),
        (FILL, npy(np.int64([2 * MB])), "output-limit"),
        (FILL, npy(np.int64([100 * MB])), "memory-limit"),
        (FILL, npy(np.int64([2**60])), "memory-limit"),
    ],
)
async def test_a_model_that_cannot_run_gives_its_code(
    harness: WorkerHarness, model: bytes, data: bytes, code: str
) -> None:
    cids = harness.blobs.put(model), harness.blobs.put(data)
    finished = await harness.outcome(model=cids[0], inputs=(cids[1],))
    assert (finished.code, finished.output) == (code, None), finished
    assert finished.message
    floats = harness.blobs.put(npy(np.float32([1])))
    next_run = await harness.outcome(model=harness.blobs.put(NEGATE), inputs=(floats,))
    assert next_run.code == "ok", next_run


@pytest.mark.long
async def test_a_model_reaches_no_file(harness: WorkerHarness, tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(bytes(4))
    for location in (str(tmp_path / "secret"), "../../secret", "../secret"):
        tensor = TensorProto(name="w", data_type=TensorProto.FLOAT, dims=[1])
        tensor.data_location = TensorProto.EXTERNAL
        tensor.external_data.add(key="location", value=location)
        add = helper.make_node("Add", ["x", "w"], ["y"])
        model = harness.blobs.put(model_of(add, x=FLOATS, initializers=[tensor]))
        data = harness.blobs.put(npy(np.float32([1])))
        assert (await harness.outcome(model=model, inputs=(data,))).code == "bad-model"


@pytest.mark.long
async def test_a_missing_blob_fails_the_run(harness: WorkerHarness) -> None:
    model = harness.blobs.put(NEGATE)
    finished = await harness.outcome(model=model, inputs=(cid_of(b"elsewhere"),))
    assert finished.code == "blob-missing"
    assert (await harness.outcome(model=Cid("../x"), inputs=(model,))).code == "blob-missing"


@pytest.mark.long
async def test_an_endless_model_is_killed_at_its_wall_limit(harness: WorkerHarness) -> None:
    model = harness.blobs.put(loop_model())
    data = harness.blobs.put(npy(np.int64(2**50)))
    await harness.pool.start_all()
    begun = trio.current_time()
    finished = await harness.outcome(model=model, inputs=(data,), wall_ns=SECOND // 2)
    assert finished.code == "wall-limit"
    assert 0.5 <= trio.current_time() - begun < 3
    short_input = harness.blobs.put(npy(np.int64(10)))
    assert (await harness.outcome(model=model, inputs=(short_input,))).code == "ok"


@pytest.mark.long
async def test_a_shard_of_a_hot_node_is_paused_between_periods_of_work(
    harness: WorkerHarness,
) -> None:
    model = harness.blobs.put(loop_model())
    data = harness.blobs.put(npy(np.int64(2**50)))
    run = harness.order(model=model, inputs=(data,), speed=0.4)
    await harness.pool.start_all()
    (worker,) = harness.pool._workers
    assert worker._process is not None
    process = psutil.Process(worker._process.pid)
    with patience.fail_after(20):
        for status in (psutil.STATUS_STOPPED, psutil.STATUS_RUNNING, psutil.STATUS_STOPPED):
            while process.status() != status:  # noqa: ASYNC110 - a process sets no event
                await trio.sleep(0.005)
    harness.workers.stop(run)
    assert (await harness.answer(run)).code == "stopped"


@pytest.mark.long
async def test_a_running_shard_is_stopped_and_a_waiting_one_removed(
    harness: WorkerHarness,
) -> None:
    model = harness.blobs.put(loop_model())
    data = harness.blobs.put(npy(np.int64(2**50)))
    running, waiting = (harness.order(model=model, inputs=(data,)) for _ in range(2))
    await harness.pool.start_all()
    await trio.sleep(0.2)
    assert harness.pool.waiting == 1
    harness.workers.stop(waiting)
    assert [event.run for event in harness.posted] == [waiting]
    harness.workers.stop(running)
    harness.workers.stop(running)
    assert (await harness.answer(running)).code == "stopped"
    harness.workers.stop(running)
    harness.workers.stop("never heard of")
    assert len(harness.posted) == 2


@pytest.mark.long
async def test_a_crash_is_reported_and_the_worker_replaced(harness: WorkerHarness) -> None:
    model = harness.blobs.put(loop_model())
    data = harness.blobs.put(npy(np.int64(2**50)))
    await harness.pool.start_all()
    run = harness.order(model=model, inputs=(data,))
    await trio.sleep(0.2)
    (child,) = worker_processes()
    os.kill(child.pid, signal.SIGSEGV)
    finished = await harness.answer(run)
    assert finished.code == "crashed"
    assert "signal 11" in finished.message
    short_input = harness.blobs.put(npy(np.int64(10)))
    assert (await harness.outcome(model=model, inputs=(short_input,))).code == "ok"


@pytest.mark.long
async def test_the_queue_is_bounded(harness: WorkerHarness) -> None:
    runs = [harness.order(kind="command", command=("true",)) for _ in range(10)]
    refused = [event.run for event in harness.posted]
    assert refused == runs[8:]  # no worker has started one yet
    assert {event.code for event in harness.posted} == {"executor-full"}
    assert [(await harness.answer(run)).code for run in runs[:8]] == ["ok"] * 8


@pytest.mark.long
async def test_a_command_filters_its_input(harness: WorkerHarness) -> None:
    source = harness.blobs.put(b"b\na\n")
    finished = await harness.command("sort", inputs=(source,))
    assert finished.output == cid_of(b"a\nb\n")
    nothing = await harness.command("cat")
    assert (nothing.code, nothing.output) == ("ok", cid_of(b""))


async def test_commands_are_refused_unless_allowed(pool: WorkerPool, tmp_path: Path) -> None:
    strict = WorkerHarness(pool, tmp_path / "careful")
    assert (await strict.command("true")).code == "command-not-allowed"


@pytest.mark.long
@pytest.mark.linux("/proc, and adopting processes that leave their group")
async def test_a_command_sees_no_secrets_and_leaves_nothing(
    harness: WorkerHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MESHD_SECRET", "hunter2")
    script = "env; pwd; ls -l /proc/self/fd; touch left-behind; (setsid sleep 60 &) ; echo done"
    finished = await harness.command("sh", "-c", script)
    assert finished.output is not None
    output = (harness.blobs.get(finished.output) or b"").decode()
    assert "hunter2" not in output and "PYTHONPATH" not in output
    assert "socket:" not in output
    assert output.endswith("done\n")
    assert not any("left-behind" in files for _, _, files in os.walk(tmp_path))
    (worker,) = worker_processes()
    assert worker.children(recursive=True) == []


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    ("script", "code", "message"),
    [
        ("echo no such thing >&2; exit 3", "command-failed", "exit code 3: no such thing"),
        ("kill -9 $$", "command-failed", "signal 9"),
        ("head -c 5000000 /dev/zero", "output-limit", "4000000"),
        ("head -c 5000000 /dev/zero > out/result; ls", "output-limit", "output_mb = 3"),
        ("(sleep 50 &) ; sleep 50", "wall-limit", "0.5 s"),
        pytest.param(
            "(setsid sleep 50 &) ; sleep 50",
            "wall-limit",
            "0.5 s",
            marks=pytest.mark.linux("setsid"),
        ),
        pytest.param(
            "while :; do (setsid sleep 50 &) ; sleep 0.01; done",
            "wall-limit",
            "0.5 s",
            marks=pytest.mark.linux("setsid"),
        ),
    ],
)
async def test_how_commands_end(
    harness: WorkerHarness, script: str, code: str, message: str
) -> None:
    await harness.pool.start_all()
    finished = await harness.command("sh", "-c", script, wall_ns=SECOND // 2)
    assert finished.code == code, finished
    assert message in finished.message
    children = psutil.Process().children(recursive=True)
    assert [process for process in children if process.name() in ("sleep", "sh")] == []


@pytest.mark.long
async def test_large_input_files_may_stay_or_be_moved(harness: WorkerHarness) -> None:
    files = tuple((str(size), harness.blobs.put(bytes(size))) for size in (4 * MB + 1, 5 * MB))
    assert (await harness.command("mv", f"files/{5 * MB}", "mine", files=files)).code == "ok"


@pytest.mark.long
async def test_a_missing_command_fails(harness: WorkerHarness) -> None:
    assert (await harness.command("/no/such/command")).code == "command-failed"
    assert (await harness.command("nul\0byte")).code == "command-failed"
    assert (await harness.command()).code == "bad-input"


@pytest.mark.long
async def test_a_command_takes_no_more_memory_than_allowed(harness: WorkerHarness) -> None:
    allocating = "import sys; x = b'x' * (600 << 20); print(len(x))"
    finished = await harness.command("/usr/bin/env", "python3", "-c", allocating)
    assert finished.code == "memory-limit"
    assert finished.message.endswith("memory_mb = 244")  # 256 million bytes
    shared = (
        "import mmap, time; x = mmap.mmap(-1, 600 << 20)\n"
        "for n in range(0, 600 << 20, 4096): x[n] = 1\n"
        "time.sleep(10)"
    )
    finished = await harness.command("/usr/bin/env", "python3", "-c", shared)
    assert finished.code == "memory-limit"


@pytest.mark.long
@pytest.mark.extended
async def test_blobs_stay_while_they_are_used(harness: WorkerHarness) -> None:
    source = harness.blobs.put(b"x" * 100)
    script = "echo begun >&2; sleep 2; cat; head -c 9000 /dev/zero"
    run = harness.order(kind="command", command=("sh", "-c", script), inputs=(source,))
    await harness.logs("begun")
    harness.blobs.release(source)
    room = harness.blobs.bytes_max - harness.blobs.ledger.bytes_pinned
    harness.blobs.put(bytes((room - 256) // 4096 * 4096))  # leaves less than a block
    assert harness.blobs.has(source)
    assert (await harness.answer(run)).code == "store-full"


@pytest.mark.long
async def test_daemons_share_a_pool(pool: WorkerPool, tmp_path: Path) -> None:
    harnesses = [WorkerHarness(pool, tmp_path / str(n), allow_commands=True) for n in range(6)]
    names = [harness.order(kind="command", command=("echo", "x")) for harness in harnesses]
    harnesses[0].workers.close()
    for harness, run in list(zip(harnesses, names, strict=True))[1:]:
        assert (await harness.answer(run)).code == "ok"
        assert len(harness.posted) == 1
    assert harnesses[0].posted == []


@pytest.mark.long
async def test_a_cancelled_pool_leaves_no_process(tmp_path: Path) -> None:
    before = set(psutil.Process().children(recursive=True))
    async with trio.open_nursery() as nursery:
        pool = WorkerPool(2, scratch=tmp_path / "scratch")
        (tmp_path / "scratch").mkdir()
        await nursery.start(pool.run)
        harness = WorkerHarness(pool, tmp_path / "blobs", allow_commands=True)
        await pool.start_all()
        assert pool.ready == 2
        harness.order(kind="command", command=("sleep", "60"))
        started = set()
        with patience.fail_after(20):
            while not any(process.name() == "sleep" for process in started):
                await trio.sleep(0.02)
                started = set(psutil.Process().children(recursive=True)) - before
        assert len(started) == 4  # two workers for models, one for commands, and the command
        nursery.cancel_scope.cancel()
    assert not any(psutil.pid_exists(process.pid) for process in started)
    assert list((tmp_path / "scratch").iterdir()) == []
    assert harness.posted == []


async def test_a_worker_that_cannot_start_is_reported(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    command: Callable[..., Any] = ("/bin/sh", "-c", "echo no library >&2; exit 7")  # type: ignore[assignment]
    monkeypatch.setattr("meshd.host.workers.process.worker_command", lambda *_: command)
    finished = await harness.outcome(
        model=harness.blobs.put(NEGATE), inputs=(harness.blobs.put(b""),)
    )
    assert finished.code == "crashed"
    assert "exit code 7: no library" in finished.message


@pytest.mark.long
async def test_a_machine_out_of_files_fails_a_shard_and_not_the_daemon(
    harness: WorkerHarness,
) -> None:
    """If psutil cannot open the file with a worker's memory use, the other workers continue."""
    work = {
        "model": harness.blobs.put(NEGATE),
        "inputs": (harness.blobs.put(npy(np.ones(3, "f4"))),),
    }
    assert (await harness.outcome(**work)).code == "ok"
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, before[1]))
    try:
        finished = await harness.outcome(**work)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
    assert finished.code == "store-failed" and "Too many open files" in finished.message
    assert (await harness.outcome(**work)).code == "ok"


@pytest.mark.long
@pytest.mark.extended
async def test_shards_that_run_one_after_another_share_one_worker(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    pool = WorkerPool(3, scratch=tmp_path)
    await nursery.start(pool.run)
    harness = WorkerHarness(pool, tmp_path / "blobs")
    model = harness.blobs.put(NEGATE)
    inputs = (harness.blobs.put(npy(np.ones(3, "f4"))),)
    for _ in range(3):
        assert (await harness.outcome(model=model, inputs=inputs)).code == "ok"
    assert pool.ready == 1


@pytest.mark.long
async def test_a_reply_is_read_though_every_wait_for_it_ends_within_one_turn(
    harness: WorkerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshd.host.workers.shard_run._CHECK_S", 0.0)
    data = harness.blobs.put(npy(np.float32([1])))
    finished = await harness.outcome(model=harness.blobs.put(NEGATE), inputs=(data,))
    assert finished.code == "ok"
