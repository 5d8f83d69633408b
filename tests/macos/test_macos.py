"""The first ten minutes on macOS: on a Mac itself, elsewhere under `imitation/sitecustomize.py`."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import psutil
import pytest
from wasmtime import wat2wasm

from meshd.client import Job, Mesh
from meshd.examples import DIGITS
from tests import patience
from tests.cli.conftest import MESHD

pytestmark = [pytest.mark.long, pytest.mark.extended]

IMITATION = {"PYTHONPATH": str(Path(__file__).with_name("imitation"))}
ENVIRONMENT = os.environ | (IMITATION if sys.platform == "linux" else {})

HELLO = """(module
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1) (data (i32.const 0) "\\08\\00\\00\\00\\05\\00\\00\\00hello")
  (func (export "_start")
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))))"""


def run(*command: str | Path, code: int = 0) -> str:
    done = subprocess.run(
        command, env=ENVIRONMENT, capture_output=True, text=True, timeout=patience.HUNG_S
    )
    assert (done.returncode, "Traceback" in done.stderr) == (code, False), done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, Path]]:
    """Two linked daemons. The socket of b has a path of 105 bytes: Linux takes it, macOS not."""
    folder = tmp_path_factory.mktemp("macos")
    a, b = folder / "a", folder / "b".ljust(105 - len(f"{folder}//api.sock"), "b")
    started = []
    try:
        for home in (a, b):
            run(*MESHD, "status", "--home", home, code=3)
            flags = ("--name", home.name[0], "--allow-command", "--sandbox", "off")
            run(*MESHD, "up", "-d", *flags, "--home", home)
            started.append(home)
        run(*MESHD, "connect", run(*MESHD, "id", "--address", "--home", b), "--home", a)
        yield a, b
    finally:
        for home in started:
            run(*MESHD, "down", "--home", home)
    assert [home for home in started if "Traceback" in (home / "daemon.log").read_text()] == []


def result_of(job: Job, home: Path, folder: Path) -> list[bytes]:
    mesh = Mesh(home)
    name = mesh.submit(job, folder=folder)
    assert mesh.wait(name)["status"] == "completed"
    return mesh.result(name)


def test_the_imitation_is_in_force() -> None:
    script = "import os, meshd.start as m; print(m.sys.platform, hasattr(os, 'fdatasync'))"
    assert run(sys.executable, "-c", script) == "darwin False"
    script = "from meshd.host.workers.child import command; print(command._PEAK_UNIT_BYTES)"
    assert run(sys.executable, "-c", script) == "1"  # a constant that is set during the import


def test_the_demo_runs_and_stays_until_ctrl_c(tmp_path: Path) -> None:
    command = [*MESHD, "demo", "--keep", "--json", "--homes", tmp_path]
    with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE) as demo:
        try:
            assert demo.stdout is not None
            job = json.loads(demo.stdout.readline())["job"]
            assert (job["completed"], job["matches_local"]) == (24, True)
            assert "Tokyo" in run(*MESHD, "route", "London", "Tokyo", "--home", tmp_path / "London")
        finally:
            demo.send_signal(signal.SIGINT)
            patience.communicate(demo, 60)
    assert demo.returncode == 0


def test_a_model_runs(homes: tuple[Path, Path]) -> None:
    job = Job(model="digits.onnx", input="images.npy", shards=4)
    assert len(result_of(job, homes[0], DIGITS)) == 4


def test_a_wasm_module_runs(homes: tuple[Path, Path], tmp_path: Path) -> None:
    (tmp_path / "hello.wasm").write_bytes(wat2wasm(HELLO))
    assert result_of(Job(kind="wasm", model="hello.wasm"), homes[0], tmp_path) == [b"hello"]


def test_a_command_finds_homebrew_and_leaves_no_process(homes: tuple[Path, Path]) -> None:
    job = Job(kind="command", command=["sh", "-c", "sleep 300 & echo $! $PATH"])
    pid, path = result_of(job, homes[0], DIGITS)[0].decode().split()
    assert "/opt/homebrew/bin" in path.split(":")
    patience.until(lambda: not psutil.pid_exists(int(pid)), 10)


def test_a_large_blob_is_fetched(homes: tuple[Path, Path], tmp_path: Path) -> None:
    """The receiver syncs its file after each 64 MiB."""
    data = Random(1).randbytes(65 << 20)
    (tmp_path / "sent").write_bytes(data)
    cid = run(*MESHD, "blob", "put", tmp_path / "sent", "--home", homes[0])
    run(*MESHD, "blob", "get", cid, "--from", "a", "-o", tmp_path / "got", "--home", homes[1])
    assert (tmp_path / "got").read_bytes() == data


def test_a_letter_arrives(homes: tuple[Path, Path]) -> None:
    run(*MESHD, "letter", "send", "b", "hello", "--home", homes[0])
    assert run(*MESHD, "letter", "recv", "--count", "1", "--raw", "--home", homes[1]) == "hello"


def test_the_doctor_knows_that_a_daemon_takes_more_than_256_files(homes: tuple[Path, Path]) -> None:
    assert "ok    open files" in run(*MESHD, "doctor", "--home", homes[0])
