"""Tests that a program may use what its limits allow, and fails by name when it uses more."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
from worker_harness import WorkerHarness

from meshd.core import RunShard
from meshd.host.workers.child import process_tree, watch
from meshd.host.workers.child.run_folder import RunFolder
from protocols.errors import MeshError
from tests.host.workers.wasm_programs import OPEN, READ, WRITE, open_call, output_of, program, run

pytestmark = pytest.mark.long

PYTHON = f"'{sys.executable}' -IS -c"
"""The start of a shell command that runs the Python program in its next argument."""

FORKS = """
import os, time
data = b"x" * (100 << 20)
for _ in range(5):
    if not os.fork():
        {child}
        time.sleep({seconds})
        os._exit(0)
print(sum(os.wait()[1] == 0 for _ in range(5)))
"""
"""A Python program that fills 100 MB and then forks five children, which share those pages."""


async def test_programs_within_their_limits_give_whole_answers(harness: WorkerHarness) -> None:
    threads = (
        "import mmap, threading, time; reserved = mmap.mmap(-1, 1 << 30, mmap.MAP_PRIVATE)\n"
        "for _ in range(100): threading.Thread(target=time.sleep, args=(0.3,)).start()\n"
        "print(100)"
    )
    descriptors = "import os; print(len([os.dup(0) for _ in range(1000)]))"
    for script, answer in (
        ("head -c 20000000 /dev/zero > rows; wc -c < rows", 20_000_000),
        ("seq 3000 | xargs touch; ls | grep -c '[0-9]'", 3000),
        (f"{PYTHON} '{threads}'", 100),
        (f"{PYTHON} '{descriptors}'", 1000),
    ):
        assert int(output_of(harness, await harness.command("sh", "-c", script))) == answer


@pytest.mark.extended
@pytest.mark.linux("the proportional set size")
async def test_forked_processes_count_shared_pages_once(harness: WorkerHarness) -> None:
    sharing = FORKS.format(child="pass", seconds=0.5)
    assert output_of(harness, await harness.command(sys.executable, "-c", sharing)) == b"5\n"
    copying = FORKS.format(child="own = data.upper()", seconds=60)
    assert (await harness.command(sys.executable, "-c", copying)).code == "memory-limit"


@pytest.mark.extended
@pytest.mark.linux("/proc, and adopting processes that leave their group")
async def test_a_limit_reached_inside_a_successful_script_fails_it(
    harness: WorkerHarness,
) -> None:
    hog = 'import time; data = b"x" * (300 << 20)'
    unnamed = "exec 3> gone; rm gone; head -c 9000000 /dev/zero >&3; sleep 60"
    opening = "import os, time\ntry: [os.dup(0) for _ in range(20000)]\nfinally: time.sleep(60)"
    for script, code, name in (
        (f"{PYTHON} '{hog}' | cat", "memory-limit", "memory_mb = 244"),
        (f"(setsid {PYTHON} '{hog}; time.sleep(60)' &); sleep 60", "memory-limit", "memory_mb"),
        ("head -c 9000000 /dev/zero > in/big; true", "scratch-limit", "scratch_mb = 8"),
        ("head -c 9000000 /dev/zero >&2; true", "scratch-limit", "scratch_mb = 8"),
        (unnamed, "scratch-limit", "scratch_mb = 8"),
        ("yes | cat; true", "output-limit", "output_mb = 3"),
        (f"{PYTHON} '{opening}' | cat", "open-files-limit", "open files"),
    ):
        finished = await harness.command("sh", "-c", script, scratch_bytes_max=8 << 20)
        assert finished.code == code and name in finished.message, (script, finished)
    assert harness.pool._command_workers[0].starts == 1


UNSAMPLED = """
import subprocess, sys
from types import SimpleNamespace
from meshd.host.workers.child import command
len(b"x" * (300 << 20))  # the high-water mark that a worker inherits from a large daemon
command.SAMPLE_S = 600
process = subprocess.Popen([sys.executable, "-ISc", "b'x' * (200 << 20)"], preexec_fn=int)
capture = SimpleNamespace(pipes=[], drain=int)
shard = SimpleNamespace(memory_bytes=150 << 20)
watches = (None, command.MemoryWatch(shard.memory_bytes), None)
command._supervise(process, capture, shard, watches, None, command.Control(print))
"""
"""A worker that takes no sample of a command, which needs more memory than its limit."""


@pytest.mark.linux("the high-water mark of a process")
def test_a_peak_between_samples_counts_however_large_the_daemon_is() -> None:
    worker = subprocess.run([sys.executable, "-c", UNSAMPLED], capture_output=True, check=False)
    assert b"more memory than its limit of memory_mb = 150" in worker.stderr


async def test_a_program_may_report_errors_that_no_limit_caused(harness: WorkerHarness) -> None:
    handling = "import os\ntry: [os.dup(0) for _ in range(99)]\nexcept OSError as e: exit(str(e))"
    for script in (
        "echo 'accept: Too many open files' >&2",
        "echo 'write: No space left on device' >&2",
        f"(ulimit -n 20; {PYTHON} '{handling}')",
    ):
        command = ("sh", "-c", f"{script}; echo whole")
        finished = await harness.command(*command, scratch_bytes_max=1 << 40)
        assert output_of(harness, finished) == b"whole\n"


@pytest.mark.linux("/proc")
@pytest.mark.parametrize("code", ["open-files-limit", "scratch-limit", "disk-full"])
def test_a_reported_error_counts_once_a_measurement_supports_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, code: str
) -> None:
    folder = RunFolder(tmp_path / "run")
    folder.work.mkdir(parents=True)
    folder.stderr.write_text("Too many open files\nNo space left on device\n")
    shard = SimpleNamespace(kind="command", output_bytes_max=1, memory_bytes=1, scratch_bytes_max=0)
    disk = SimpleNamespace(free=3 << 20, total=1 << 40 if code == "disk-full" else 4 << 20)
    monkeypatch.setattr(watch.shutil, "disk_usage", lambda path: disk)
    monkeypatch.setattr(watch, "free_bytes", lambda path: disk.free)
    files = watch.FileWatch(cast(RunShard, shard), folder, tmp_path / "stdout")
    files.finish()
    if code != "open-files-limit":
        script = "head -c 3000000 /dev/zero > rows; rm rows"
        subprocess.run(["sh", "-c", script], cwd=folder.work, check=True)
    else:
        monkeypatch.setattr(watch, "open_files", lambda _: (watch.limits.open_files_max() - 1, 0))
        files.sample()
    with pytest.raises(MeshError) as raised:
        files.finish()
    assert raised.value.code == code


@pytest.mark.extended
@pytest.mark.parametrize(
    ("report", "code"),
    [("memory allocation of 9 bytes failed", "memory-limit"), ("", "wasm-failed")],
)
async def test_a_module_that_is_refused_memory_fails_with_the_limits_name(
    harness: WorkerHarness, report: str, code: str
) -> None:
    start = f"""
      (i32.store (i32.const 0) (i32.const 512)) (i32.store (i32.const 4) (i32.const {len(report)}))
      (if (i32.eq (memory.grow (i32.const 2000)) (i32.const -1)) (then
        (drop (call $write (i32.const 2) (i32.const 0) (i32.const 1) (i32.const 8)))
        unreachable))"""
    module = program(start, f'(data (i32.const 512) "{report}")')
    finished = await run(harness, module, memory_bytes=64 << 20)
    assert finished.code == code and "memory_mb = 64" in finished.message
    assert (await run(harness, module, memory_bytes=200 << 20)).code == "ok"


async def test_a_single_input_is_a_file_that_takes_no_scratch_space(
    harness: WorkerHarness,
) -> None:
    inputs = (harness.blobs.put(b"x" * 3_000_000),)
    script = "cat in/* | wc -c"
    finished = await harness.command("sh", "-c", script, inputs=inputs, scratch_bytes_max=1 << 20)
    assert int(output_of(harness, finished)) == 3_000_000


async def test_a_module_has_scratch_space_beyond_its_output_limit(harness: WorkerHarness) -> None:
    call, name = open_call(5, "state", write=True)
    copy = f"(drop {call}) (call $copy (i32.const 0) (i32.load (i32.const 12)))"
    writer = program(copy, name, READ + WRITE + OPEN)
    data = b"x" * 3_000_000
    assert (await run(harness, writer, data, output_bytes_max=1 << 20)).code == "ok"
    assert (await run(harness, writer, data, scratch_bytes_max=1 << 20)).code == "scratch-limit"


@pytest.mark.linux("/proc")
def test_each_process_of_the_machine_is_examined_once(monkeypatch: pytest.MonkeyPatch) -> None:
    tree = process_tree.ProcessTree()
    tree.pids()
    examined: list[str] = []
    parent = process_tree._parent
    monkeypatch.setattr(process_tree, "_parent", lambda pid: examined.append(pid) or parent(pid))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert all(child.pid in tree.pids() for _ in range(5))
    assert examined.count(str(child.pid)) == 1 and str(os.getpid()) not in examined
    assert os.getppid() not in tree.pids()


async def test_a_command_that_falls_asleep_beyond_a_limit_is_ended(harness: WorkerHarness) -> None:
    script = "sleep 0.3; head -c 9000000 /dev/zero > big; exec sleep 60"
    finished = await harness.command("sh", "-c", script, scratch_bytes_max=8 << 20)
    assert finished.code == "scratch-limit"
