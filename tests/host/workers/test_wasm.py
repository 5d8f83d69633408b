"""Tests the inputs, results and limits of WebAssembly modules that run in real workers."""

import psutil
import pytest
import trio
from wasmtime import wat2wasm
from worker_harness import WorkerHarness

from meshd.host.workers.stderr_log import STDERR_BYTES_MAX
from protocols.types import SECOND
from tests import patience
from tests.host.workers.wasm_programs import (
    CAT,
    OPEN,
    READ,
    WASI,
    WRITE,
    open_call,
    output_of,
    program,
    run,
)

EXIT = WASI.format("proc_exit", "exit", "(param i32)")
"""The WAT import of WASI's `proc_exit`."""


ARGS = WASI.format("args_get", "args", "(param i32 i32) (result i32)")
"""The WAT import of WASI's `args_get`."""


def bare(start: str, more: str = "") -> bytes:
    return bytes(wat2wasm(f'(module {more} (func (export "_start") {start}))'))


MEMORY = '(memory (export "memory") 1)'
"""The WAT declaration of an exported memory of one page."""

SPIN = bare("(loop $on (br $on))")
"""A WebAssembly module that loops forever."""


@pytest.mark.long
async def test_standard_input_goes_in_and_standard_output_comes_out(
    harness: WorkerHarness,
) -> None:
    data = bytes(range(256)) * 1_000
    assert output_of(harness, await run(harness, CAT, data)) == data


@pytest.mark.long
async def test_inputs_are_concatenated_and_each_is_a_file_too(harness: WorkerHarness) -> None:
    cids = tuple(harness.blobs.put(data) for data in (b"one ", b"two ", b"three"))
    assert output_of(harness, await run(harness, CAT, inputs=cids)) == b"one two three"
    call, name = open_call(3, "1", write=False)
    copy = f"(drop {call}) (call $copy (i32.load (i32.const 12)) (i32.const 1))"
    second = program(copy, name, READ + WRITE + OPEN)
    assert output_of(harness, await run(harness, second, inputs=cids)) == b"two "


@pytest.mark.long
async def test_files_are_read_and_a_result_is_written_as_a_file(harness: WorkerHarness) -> None:
    call, name = open_call(4, "words/en", write=False)
    copy = f"(drop {call}) (call $copy (i32.load (i32.const 12)) (i32.const 1))"
    reader = program(copy, name, READ + WRITE + OPEN)
    files = (("words/en", harness.blobs.put(b"hello")),)
    assert output_of(harness, await run(harness, reader, files=files)) == b"hello"
    call, name = open_call(5, "result", write=True)
    copy = f"(drop {call}) (call $copy (i32.const 0) (i32.load (i32.const 12)))"
    writer = program(copy, name, READ + WRITE + OPEN)
    assert output_of(harness, await run(harness, writer, b"left")) == b"left"


@pytest.mark.long
async def test_input_files_are_read_only_and_others_out_of_reach(harness: WorkerHarness) -> None:
    for path, write in (("words", True), ("../stdin", False), ("/etc/passwd", False)):
        call, name = open_call(4, path, write=write)
        module = program(f"(if (i32.eqz {call}) (then unreachable))", name, READ + WRITE + OPEN)
        files = (("words", harness.blobs.put(b"hello")),)
        assert output_of(harness, await run(harness, module, files=files)) == b""


@pytest.mark.long
async def test_arguments_follow_the_name(harness: WorkerHarness) -> None:
    start = """(drop (call $args (i32.const 64) (i32.const 1024)))
      (i32.store (i32.const 0) (i32.const 1024)) (i32.store (i32.const 4) (i32.const 19))
      (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))"""
    module = program(start, imports=READ + WRITE + ARGS)
    finished = await run(harness, module, command=("two", "words"))
    assert output_of(harness, finished) == b"main.wasm\0two\0words"


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(
    ("module", "fields", "code"),
    [
        (b"not a module", {}, "bad-module"),
        (CAT[:-20], {}, "bad-module"),
        (bytes(wat2wasm("(module)")), {}, "bad-module"),
        (bare("", '(import "env" "system" (func))'), {}, "unknown-import"),
        (bare("", '(import "wasi_snapshot_preview1" "sock_dial" (func))'), {}, "unknown-import"),
        (bare("", "(memory 65536)"), {}, "memory-limit"),
        (
            bare(
                "(if (i32.eq (memory.grow (i32.const 65535)) (i32.const -1)) (then unreachable))",
                "(memory 1)",
            ),
            {},
            "wasm-failed",
        ),
        (SPIN, {"wall_ns": SECOND // 2}, "wall-limit"),
        (SPIN, {"fuel": 1_000_000}, "fuel-limit"),
        (
            program(
                "(loop $on (call $copy (i32.const 0) (i32.const 1)) (i32.store (i32.const 0) "
                "(i32.const 1024)) (i32.store (i32.const 4) (i32.const 60000)) (if (call $write "
                "(i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)) (then unreachable)) "
                "(br $on))"
            ),
            {"output_bytes_max": 1 << 20},
            "output-limit",
        ),
        (bare("(call $exit (i32.const 3))", EXIT + MEMORY), {}, "wasm-failed"),
        (bare("unreachable"), {}, "wasm-failed"),
        (bare("(call $deep)", "(func $deep (call $deep))"), {}, "wasm-failed"),
    ],
)
async def test_a_module_that_breaks_a_limit_ends_with_a_code(
    harness: WorkerHarness, module: bytes, fields: dict[str, int], code: str
) -> None:
    finished = await run(harness, module, **fields)
    assert (finished.code, finished.output) == (code, None), finished
    assert finished.message
    (worker,) = harness.pool._workers
    pid = psutil.Process(worker._process.pid) if worker.alive else None
    assert output_of(harness, await run(harness, CAT, b"and goes on")) == b"and goes on"
    if code not in ("memory-limit", "crashed"):
        assert pid == psutil.Process(worker._process.pid)  # the worker and its cache survived


@pytest.mark.long
async def test_fuel_is_counted_the_same_in_every_run(harness: WorkerHarness) -> None:
    more = "(local.tee $n (i32.add (local.get $n) (i32.const 1)))"
    loop = bare(f"(local $n i32) (loop $on (br_if $on (i32.lt_u {more} (i32.const 10000))))")
    codes = [(await run(harness, loop, fuel=fuel)).code for fuel in (40_000, 100_000, 40_000)]
    assert codes == ["fuel-limit", "ok", "fuel-limit"]


async def test_a_module_is_stopped_while_it_runs(harness: WorkerHarness) -> None:
    spin = harness.blobs.put(SPIN)
    running = harness.order(kind="wasm", model=spin)
    waiting = harness.order(kind="wasm", model=spin)
    harness.workers.stop(waiting)
    harness.workers.stop(running)
    assert {(await harness.answer(name)).code for name in (running, waiting)} == {"stopped"}


@pytest.mark.long
async def test_a_symlink_as_result_is_ignored(harness: WorkerHarness) -> None:
    script = "ln -s /etc/hostname out/result; printf said"
    finished = await harness.command("sh", "-c", script)
    assert output_of(harness, finished) == b"said"


@pytest.mark.long
async def test_a_program_that_creates_too_many_files_is_ended(harness: WorkerHarness) -> None:
    script = "i=0; while :; do i=$((i+1)); : > f$i; done"
    finished = await harness.command("sh", "-c", script, scratch_bytes_max=1 << 20)
    assert finished.code == "scratch-limit" and "1000 files" in finished.message


@pytest.mark.long
async def test_commands_get_files_and_several_inputs(harness: WorkerHarness) -> None:
    cids = tuple(harness.blobs.put(data) for data in (b"b", b"a"))
    files = (("lib/x", harness.blobs.put(b"!")),)
    finished = await harness.command(
        "sh", "-c", "cat in/1 in/0 files/lib/x > out/result; cat", inputs=cids, files=files
    )
    assert output_of(harness, finished) == b"ab!"


@pytest.mark.long
async def test_standard_error_is_passed_on_at_once_and_up_to_a_limit(
    harness: WorkerHarness,
) -> None:
    script = "echo begun >&2; until [ -e go ]; do sleep 0.05; done; rm go; echo over >&2"
    run_ = harness.order(kind="command", command=("sh", "-c", script))
    with patience.fail_after(20):
        while not harness.logged:  # noqa: ASYNC110 - a list has no event to wait for
            await trio.sleep(0.02)
    assert (harness.logged[0].run, harness.logged[0].text) == (run_, "begun\n")
    (work,) = harness.pool._command_workers[0].folder.glob("run/work")
    (work / "go").touch()
    assert (await harness.answer(run_)).code == "ok"
    assert "".join(event.text for event in harness.logged) == "begun\nover\n"
    harness.logged.clear()
    await harness.command("sh", "-c", "head -c 200000 /dev/zero | tr '\\0' x >&2; echo end >&2")
    text = "".join(event.text for event in harness.logged)
    assert text.endswith("left out here]\n" + "end\n".rjust(STDERR_BYTES_MAX, "x"))
    assert text.count("x") < STDERR_BYTES_MAX
    harness.logged.clear()
    await harness.command("true")
    assert harness.logged == []  # the previous run's stderr is not repeated


@pytest.mark.long
async def test_a_module_that_fails_or_times_out_logs_its_own_stdout(harness: WorkerHarness) -> None:
    for code, end, limits in (
        ("wasm-failed", "unreachable", {}),
        ("wall-limit", "(loop $on (br $on))", {"wall_ns": SECOND}),
    ):
        module = program(f"(call $copy (i32.const 0) (i32.const 1)) {end}")
        finished = await run(harness, module, code.encode(), **limits)
        assert finished.code == code
        assert harness.log_of(finished.run) == f"[the end of its standard output]\n{code}\n"
    assert harness.log_of((await run(harness, b"no module")).run) == ""
