"""Tests the programs of clients on simulated nodes: their results, their time and their faults."""

import io
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import psutil
import pytest

from meshd.client import AsyncMesh, Job, Limits, MeshError, Placement
from meshd.core import RunShard
from meshd.host.workers.sandbox.shares import SandboxSettings
from protocols.types import SECOND
from sim import Simulation
from sim.drivers.programs import real_shards
from sim.drivers.programs.real_shards import RealShards, normalised
from sim.engine.program_shards import ProgramOrder
from sim.engine.repeated_bytes import UnhashedBytes, cid_of_compacted

pytestmark = pytest.mark.long

TRIANGLE = {
    "members": ["a", "b", "c"],
    "cables": [{"between": list(pair)} for pair in ("ab", "bc", "ca")],
    "duration": "1h",
}
ON_B = Placement(nodes=["b"])

PRINT_42 = r"""(module
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\10\00\00\00\02\00\00\00") (data (i32.const 16) "42")
  (func (export "_start")
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"""

FAILING_SHARDS = f"""
from meshd.client import Job
from sim import Simulation

def fail(item):
    raise ValueError(object(), set("abcdefgh"))

with Simulation({TRIANGLE | {"duration": "60s"}}, allow_commands=True) as mesh:
    mesh.run_for(5)
    client = mesh.client("a")
    for job in (
        Job(function=fail, items=[0], retries=0),
        Job(command=["sh", "-c", "yes $PWD | head -3000 | tee /dev/fd/2; exit 1"], retries=0),
        Job(command=["sh", "-c", "echo 1 >out/x"]),
    ):
        print(client.wait(client.submit(job))["status"])
    print(mesh.finish().trace_hash)
"""


@pytest.fixture(scope="module")
def shared_workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealShards]:
    shards = RealShards(settings=SandboxSettings(share=(f"{tmp_path_factory.getbasetemp()}:rw",)))
    yield shards
    shards.close()


@pytest.fixture
def mesh(shared_workers: RealShards, monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    """Yield three nodes of speed 2, and check all invariants afterwards."""
    run = shared_workers.run  # Starting a worker costs more than most of these tests.
    monkeypatch.setattr(RealShards, "run", lambda _, order: run(order))
    with Simulation(TRIANGLE | {"node": {"speed": 2}}, allow_commands=True) as mesh:
        mesh.run_for(5)
        yield mesh
        mesh.do("recover")
        mesh.run_for(60)
        mesh.do("settled")


def shell(script: str, **keys: object) -> Job:
    return Job(command=["sh", "-c", script], **({"placement": ON_B} | keys))


def test_a_command_knows_its_node_even_with_a_full_environment(mesh: Simulation) -> None:
    env = {f"V{number}": "" for number in range(64)}
    for name in "bc":
        job = shell("printf $MESHD_WORKER_NODE", env=env, placement=Placement(nodes=[name]))
        assert mesh.client("a").run(job) == [name.encode()]


def test_a_simulated_node_runs_the_initializer_for_each_batch(mesh: Simulation) -> None:
    calls: list[int] = []

    def count(item: int) -> list[int]:
        calls.append(item)
        return calls

    keys = {"initializer": lambda first: calls.append(first), "initargs": [0], "placement": ON_B}
    assert mesh.client("a").run(Job(function=count, items=[1, 2], **keys)) == [[0, 1], [0, 2]]


def test_a_long_log_ends_with_its_last_lines_whole(mesh: Simulation) -> None:
    client = mesh.client("a")
    client.run(shell("seq -f '温度 %g' 20000 >&2"), "long")
    lines = [line for row in client.logs("long") for line in row["text"].splitlines()]
    assert lines[-5_000:] == [f"温度 {number}" for number in range(15_001, 20_001)]


def test_a_shard_takes_its_estimate_divided_by_its_nodes_speed(mesh: Simulation) -> None:
    assert mesh.client("a").run(shell("expr 6 '*' 7", estimate_s=100)) == [b"42\n"]
    assert 55 < mesh.now_s < 57


@pytest.mark.extended
def test_a_shard_waits_for_power_as_a_modelled_one_does() -> None:
    def finished_s(charge: float, *, is_real: bool) -> float:
        node = {"slots": 1, "craft": "cubesat", "start_charge": charge}
        scenario = {"constellation": "D:550:53:1/1/0", "node": node, "duration": "6h"}
        with Simulation(scenario, allow_commands=True) as mesh:
            mesh.run_for(5)
            [name] = mesh.names
            if is_real:
                job = Job(command=["echo", "done"], estimate_s=30, deadline_s=20_000)
                assert mesh.client(name).run(job) == [b"done\n"]
                return mesh.now_s
            job = mesh.submit(name, name, shards=1, estimate_s=30, deadline_s=20_000)
            while mesh.job(job).status != "completed" and mesh.now_s < 20_000:
                mesh.run_for(5)
            return mesh.now_s

    drained_s = finished_s(0.65, is_real=True)
    assert drained_s == pytest.approx(finished_s(0.65, is_real=False), abs=6)
    assert drained_s > finished_s(1.0, is_real=False) + 60


def test_a_job_says_which_input_it_awaits_behind_a_rebooting_relay() -> None:
    line = TRIANGLE | {"cables": TRIANGLE["cables"][:2]}
    with Simulation(line, allow_commands=True) as mesh:
        mesh.run_for(5)
        client = mesh.client("a")
        mesh.client("c").publish("raw/1", b"pixels")
        job = shell("cat", published="raw/*", placement=Placement(nodes=["a"]), retries=0)
        mesh.run_for(5)
        client.files("raw")
        mesh.do("kill", nodes="b", lasting=240)
        name = client.submit(job)
        mesh.run_for(150)
        assert "could not be fetched from c" in client.job(name)["message"]
        assert client.wait(name)["status"] == "completed"


def test_wall_s_limits_simulated_time(mesh: Simulation) -> None:
    with pytest.raises(MeshError, match="wall-limit"):
        mesh.client("a").run(shell("true", estimate_s=200, retries=0))
    assert 65 < mesh.now_s < 67
    assert "its estimate of 200 s" in str(mesh.warnings)


def test_a_crash_makes_a_shard_start_over(mesh: Simulation, tmp_path: Path) -> None:
    mesh.do("kill", nodes="b", at=20)
    mesh.do("restart", nodes="b", at=30)
    job = shell(f"echo run >>{tmp_path}/runs; cat {tmp_path}/runs", estimate_s=100)
    assert mesh.client("a").run(job) == [b"run\n"]
    assert mesh.now_s > 80


def test_a_shard_that_is_cancelled_never_runs(mesh: Simulation, tmp_path: Path) -> None:
    client = mesh.client("a")
    job = client.submit(shell(f"touch {tmp_path}/ran", estimate_s=20))
    mesh.run_for(5)
    client.cancel(job)
    mesh.run_for(20)
    assert not (tmp_path / "ran").exists()


def test_a_lying_node_flips_a_bit_and_is_outvoted(mesh: Simulation) -> None:
    mesh.do("falsify", nodes="b")
    [wrong] = mesh.client("a").run(shell("printf A"))
    assert (wrong[0] ^ ord("A")).bit_count() == 1
    assert mesh.client("a").run(Job(command=["printf", "A"], verify="vote:3")) == [b"A"]


def test_logs_and_files_come_back(mesh: Simulation, tmp_path: Path) -> None:
    client = mesh.client("a")
    job = client.submit(shell("pwd >&2; echo $PYTHONHASHSEED >out/x"))
    client.wait(job)
    assert "/scratch/0/run" in str(list(client.logs(job)))
    assert client.outputs(job, tmp_path)[0].read_text() == "0\n"


def test_a_follower_names_a_dead_node_once_and_a_new_one_at_once(mesh: Simulation) -> None:
    client = mesh.client("a")
    client.start_standing("copy", Job(command=["cat"]), "in/*", ["b"])
    mesh.run_for(5)
    mesh.do({"do": "kill", "nodes": ["b"], "at": "20s", "for": "10m"})
    warned = []

    def follow(client):
        return next(client.follow("copy", warn=warned.append))["data"]

    followers = [mesh.spawn("a", follow)]
    mesh.run_for("5m")
    assert [text.startswith("b: it has left or has been declared dead") for text in warned] == [
        True
    ]
    followers.append(mesh.spawn("a", follow))
    mesh.run_for(1)
    assert len(warned) == 2
    mesh.run_for("10m")
    mesh.client("b").publish("in/x", b"abc")
    assert [follower.wait()["a"] for follower in followers] == [b"abc", b"abc"]
    assert len(warned) == 2


def test_published_outputs_feed_a_standing_job(mesh: Simulation) -> None:
    client = mesh.client("a")
    client.start_standing("upper", Job(command=["tr", "a-z", "A-Z"]), "made/**", ["b"])
    mesh.run_for(5)
    client.wait(client.submit(shell("printf abc", publish="made")))
    assert next(client.follow("upper"))["data"] == b"ABC"


@pytest.mark.parametrize("guardians", [1, 3])
def test_a_service_keeps_its_real_state(mesh: Simulation, guardians: int) -> None:
    add = "read sum; for each; do sum=$((sum + each)); done; echo $((sum))"
    client = mesh.client("a")
    job = Job(command=["sh", "-c", add, "ledger"])
    client.start_service("ledger", job, every_s=100, guardians=guardians)
    assert [int(client.ask_service("ledger", text)["text"]) for text in "12"] == [1, 3]


@pytest.mark.parametrize("guardians", [1, 3])
def test_a_first_state_above_the_output_limit_causes_a_warning(
    mesh: Simulation, guardians: int
) -> None:
    client = mesh.client("a")
    job = Job(command=["sh", "-c", "cat", "sh"], limits=Limits(output_mb=1))
    for name, excess in (("full", 0), ("over", 1)):
        state = bytes(2**20 + excess)
        started = client.start_service(name, job, every_s=100, guardians=guardians, state=state)
        assert sum("--output-size" in each for each in started["warnings"]) == excess
    client.update_service("over", Job(command=job.command, limits=Limits(output_mb=2)))
    assert len(client.ask_service("over", "all", whole=True)["data"]) == 2**20 + 1


@pytest.mark.extended
@pytest.mark.parametrize("guardians", [1, 3])
def test_a_turn_has_the_files_environment_and_limits_of_its_job(
    mesh: Simulation, tmp_path: Path, guardians: int
) -> None:
    (tmp_path / "turn.sh").write_text("""
        for each; do
            echo "got $each" >&2
            case $each in hang) sleep 600;; grow) head -c 300000000 /dev/zero | sort;; esac
            echo "$WORD $each"
        done >"$MESHD_ANSWERS"
    """)
    job = Job(
        command=["sh", "turn.sh"],
        files=["turn.sh"],
        env={"WORD": "hello"},
        limits=Limits(wall_s=3, memory_mb=32),
        placement=ON_B,
    )
    client = mesh.client("a")
    client.start_service("greeter", job, every_s=100, guardians=guardians, folder=tmp_path)
    assert client.ask_service("greeter", "you")["text"] == "hello you"
    for request, reason in (("grow", "memory"), ("hang", "limit of 3 s")):
        with pytest.raises(MeshError, match=reason):
            client.ask_service("greeter", request)
        assert f"got {request}" in str(client.service_logs("greeter"))


def test_a_command_may_have_the_name_of_a_modelled_one(
    mesh: Simulation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "filter").write_text("#!/bin/sh\ncat")
    client = mesh.client("a")
    job = Job(command=["filter"], files=["filter"])
    client.start_standing("copy", job, "in/*", ["b"])
    mesh.run_for(5)
    mesh.client("b").publish("in/x", b"abc")
    assert next(client.follow("copy"))["data"] == b"abc"


def test_a_full_disk_keeps_no_output(mesh: Simulation) -> None:
    mesh.do("fill-disk", nodes="b", at=6)
    mesh.do("clear-disk", nodes="b", at=30)
    assert mesh.client("a").run(shell("echo 1 >out/x; echo 2", estimate_s=10)) == [b"2\n"]
    assert mesh.now_s > 30


def test_checkpoints_bring_a_warning(mesh: Simulation) -> None:
    assert mesh.client("a").run(shell("echo 1", limits=Limits(checkpoint_s=0.1))) == [b"1\n"]
    assert "save no checkpoints" in str(mesh.warnings)


def test_commands_are_refused_without_consent() -> None:
    with Simulation(TRIANGLE) as mesh:
        mesh.run_for(5)
        with pytest.raises(MeshError, match="allow_commands=True"):
            mesh.client("a").run(shell("true"))
        with pytest.raises(MeshError, match="allow_commands=True"):
            mesh.client("a").start_standing("s", Job(command=["true"]), "in/*", ["b"])


def test_ctrl_c_ends_a_hung_program_and_leaves_no_process(tmp_path: Path) -> None:
    os.mkfifo(started := tmp_path / "started")
    before = set(psutil.Process().children(recursive=True))
    processes: set[psutil.Process] = set()

    def interrupt() -> None:
        started.read_bytes()
        processes.update(set(psutil.Process().children(recursive=True)) - before)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    threading.Thread(target=interrupt, daemon=True).start()
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with Simulation(TRIANGLE, allow_commands=True, share=[f"{tmp_path}:rw"]) as mesh:
            mesh.run_for(5)
            with pytest.raises(KeyboardInterrupt):
                mesh.client("a").run(shell(f"trap '' TERM; : >{started}; sleep 999"))
            assert "killed at its limit" not in str(mesh.warnings)
    finally:
        signal.signal(signal.SIGINT, handler)
    assert processes and not any(each.is_running() for each in processes)


@pytest.mark.extended
def test_models_and_modules_run_beside_modelled_jobs(mesh: Simulation, tmp_path: Path) -> None:
    import onnx.parser
    import wasmtime

    graph = "g (float[N] x) => (float[N] y) { y = Mul(x, x) }"
    model = onnx.parser.parse_model(f'<ir_version: 8, opset_import: ["": 17]> {graph}')
    onnx.save(model, tmp_path / "m.onnx")
    np.save(tmp_path / "x.npy", np.arange(4, dtype="f"))
    (tmp_path / "m.wasm").write_bytes(wasmtime.wat2wasm(PRINT_42))
    modelled = mesh.submit("a", "a", shards=2)
    client = mesh.client("a")
    [squares] = client.run(Job(model="m.onnx", input="x.npy"), folder=tmp_path)
    assert np.load(io.BytesIO(squares))["y"].tolist() == [0, 1, 4, 9]
    assert client.run(Job(wasm="m.wasm"), folder=tmp_path) == [b"42"]
    mesh.run_for(60)
    assert mesh.job(modelled).status == "completed"


def test_a_program_reads_a_modelled_file_whose_id_is_no_hash(shared_workers: RealShards) -> None:
    file = UnhashedBytes(b"12345678", 1 << 20)
    cid = cid_of_compacted(file)
    shard = RunShard("j/0/0", "command", None, (cid,), ("wc", "-c"), 60 * SECOND, 1 << 28, 99, 1)
    finished = shared_workers.run(ProgramOrder(shard, "a", {cid: file})).finished
    assert int(finished.data) == len(file)


def test_a_hung_program_is_named_and_ended_long_before_a_huge_wall_s(
    mesh: Simulation, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(real_shards, "PATIENCE_NS", SECOND // 2)
    monkeypatch.setattr(real_shards, "NOTICE_S", 0.1)
    job = shell("exec sleep 999", estimate_s=0.01, limits=Limits(wall_s=86_400), retries=0)
    with pytest.raises(MeshError, match="wall-limit"):
        mesh.client("a").run(job)
    assert "on b, which is killed after 0.5 s" in capsys.readouterr().err
    assert mesh.now_s > 5.5
    assert "if it does not hang, raise estimate_s" in str(mesh.warnings)


def test_a_path_is_normalised_even_if_a_tail_begins_inside_it() -> None:
    text = "exit code 1: 1y2/0/run/a\n/tmp/x1y2/0/run/b <object at 0x7f0123456789>"
    expected = "exit code 1: /scratch/0/run/a\n/scratch/0/run/b <object at 0x0>"
    assert normalised(text, "/tmp/x1y2") == expected


@pytest.mark.extended
def test_failing_shards_give_one_trace_in_two_processes() -> None:
    command = [sys.executable, "-c", FAILING_SHARDS]
    first, second = (
        subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": seed}, text=True)
        for seed in "12"
    )
    assert first == second
    assert first.split()[:3] == ["failed", "failed", "completed"]


@pytest.mark.extended
def test_a_real_job_and_a_spawned_program_run_on_the_million() -> None:
    async def echo(client: AsyncMesh) -> None:
        async for letter in client.receive():
            await client.send("Nairobi", letter.body.upper())

    scenario = {
        "constellation": "spacex-odc",
        "epoch": "2026-07-01T12:00:00Z",
        "stations": ["Nairobi"],
        "duration": "30s",
    }
    with Simulation(scenario, trace=False, allow_commands=True) as mesh:
        ground = mesh.client("Nairobi")
        mesh.run_for(2)
        job = Job(command=["expr", "6", "*", "7"], shards=4, guardians=1)
        assert ground.run(job) == [b"42\n"] * 4
        far = mesh._run.mesh.world.lattice.name_of(500_000)
        mesh.spawn(far, echo)
        ground.send(far, b"hi")
        assert next(ground.receive(wait_s=5)).body == b"HI"
