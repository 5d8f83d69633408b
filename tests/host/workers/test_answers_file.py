"""A turn of a service returns its answers and the end of its standard error."""

import pytest
from wasm_programs import OPEN, READ, WASI, WRITE, open_call, output_of, program, run

from meshd.host.workers import shard_run
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from protocols.job import ANSWERS_BYTES_MAX, TURN_STDERR_MAX, TurnFault, TurnOutput
from protocols.types import SECOND
from tests.host.images.image_builder import needs
from tests.host.workers.image_harness import ImageHarness, busybox

pytestmark = pytest.mark.long

ANSWER = 'cd /dev; echo yes >"$MESHD_ANSWERS"; echo note >&2; echo state'
"""A script that answers one request after it has left its working directory."""


async def turn(harness, script, **fields):
    return await harness.command("sh", "-c", script, is_turn=True, **fields)


async def test_only_a_successful_turn_that_writes_the_file_has_answers(harness):
    answered = await turn(harness, ANSWER)
    assert answered.turn == TurnOutput(b"yes\n", "note\n")
    assert (answered.data, answered.out_files) == (b"state\n", ())
    assert (await turn(harness, f"{ANSWER}; exit 1")).turn == TurnOutput(None, "note\n")
    assert (await turn(harness, "true")).turn == TurnOutput(None, "")
    assert (await turn(harness, "touch $MESHD_ANSWERS")).turn == TurnOutput(b"", "")
    job = await harness.command("sh", "-c", "echo $MESHD_ANSWERS; touch out/.answers")
    assert job.data == b"\n" and job.out_files and not job.turn


async def test_a_failed_turn_reports_its_signal_or_overflow_in_a_field(harness):
    faults = {
        "kill -9 $$": TurnFault(signal=9),
        "exit 143": TurnFault(signal=15),
        "exit 9": TurnFault(),
        "mkdir $MESHD_ANSWERS": TurnFault(),
        f"head -c {ANSWERS_BYTES_MAX + 1} /dev/zero >$MESHD_ANSWERS": TurnFault(is_overflow=True),
    }
    for script, fault in faults.items():
        assert (await turn(harness, script)).turn_fault == fault
    assert not (await turn(harness, "true")).turn_fault
    assert not (await harness.command("sh", "-c", "exit 143")).turn_fault


async def test_an_invalid_answers_file_fails_the_turn(harness):
    faults = {
        f"head -c {ANSWERS_BYTES_MAX + 1} /dev/zero >": "more than 16,384 bytes",
        r"printf 'a\n\377\n' >": "not UTF-8 in line 2",
        "touch out/own; ln -s own": "regular file",
        "ln -s missing": "regular file",
        "mkfifo": "regular file",
        "mkdir": "regular file",
    }
    for script, fault in faults.items():
        finished = await turn(harness, f"{script} $MESHD_ANSWERS")
        assert finished.code == "bad-answers" and fault in finished.message
    largest = await turn(harness, f"head -c {ANSWERS_BYTES_MAX} /dev/zero | tee $MESHD_ANSWERS")
    assert largest.turn.answers == bytes(ANSWERS_BYTES_MAX)


async def test_a_long_log_keeps_its_end_and_a_hung_turn_gets_no_long_grace(harness, monkeypatch):
    stderr = (await turn(harness, "seq 20000 >&2")).turn.stderr
    assert stderr.startswith("[...]") and stderr.endswith("\n20000\n")
    assert len(stderr) == TURN_STDERR_MAX
    monkeypatch.setattr(shard_run, "STOP_GRACE_S", 3_600)
    hung = await turn(harness, f"trap '' TERM; {ANSWER}; sleep 3600", wall_ns=SECOND)
    assert (hung.code, hung.turn) == ("wall-limit", TurnOutput(None, "note\n"))


@pytest.mark.extended
async def test_a_module_answers_at_the_path_in_its_environment(harness):
    call, name = open_call(5, ".answers", write=True)
    start = f"""
        (drop {call}) (call $copy (i32.const 0) (i32.load (i32.const 12)))
        (drop (call $environ (i32.const 600) (i32.const 1024)))
        (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
    """
    environ = WASI.format("environ_get", "environ", "(param i32 i32) (result i32)")
    module = program(start, name, READ + WRITE + OPEN + environ)
    finished = await run(harness, module, b"yes\n", is_turn=True)
    assert b"MESHD_ANSWERS=/out/.answers\0" in output_of(harness, finished)
    assert finished.turn == TurnOutput(b"yes\n")


@pytest.mark.extended
@pytest.mark.linux("user namespaces")
@needs("busybox")
@pytest.mark.parametrize("level", ["basic", "strict"])
async def test_a_turn_answers_in_a_sandbox_and_in_an_image(tmp_path, nursery, level):
    if obstacle := Sandbox(level).image_obstacle:
        pytest.skip(obstacle)
    pool = WorkerPool(1, scratch=tmp_path, sandbox=Sandbox(level))
    await nursery.start(pool.run)
    harness = ImageHarness(pool, tmp_path / "node")
    assert (await turn(harness, ANSWER)).turn == TurnOutput(b"yes\n", "note\n")
    for image in (busybox(), busybox(WorkingDir="/app", User="1000")):
        finished = await harness.finish(image, "sh", "-c", ANSWER, is_turn=True)
        assert finished.turn == TurnOutput(b"yes\n", "note\n")
