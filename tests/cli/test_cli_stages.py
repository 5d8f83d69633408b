"""Tests multi-stage and WebAssembly jobs on real daemons, through the CLI and Python client."""

import re
import shutil
from collections import Counter
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from magika import Magika
from wasmtime import wat2wasm

import meshd as meshd_package
from meshd.client import Job, Mesh, Stage
from meshd.client.connection import Client
from meshd.examples import DIGITS
from meshd.examples.file_types import files_below
from protocols.errors import InputError, MeshError
from tests.cli.conftest import Homes, meshd
from tests.patience import until

pytestmark = pytest.mark.long

CAT = """
(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 2)
  (func (export "_start")
    (loop $more
      (i32.store (i32.const 0) (i32.const 1024))
      (i32.store (i32.const 4) (i32.const 4096))
      (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
      (if (i32.load (i32.const 8)) (then
        (i32.store (i32.const 4) (i32.load (i32.const 8)))
        (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
        (br $more))))))
"""
"""A WebAssembly module, in the text format, that copies stdin to stdout."""

SORTED = """
[stages.pass]
kind = "wasm"
model = "cat.wasm"
input = "words.txt"
shards = 3
estimate_s = 0.1
[stages.pass.limits]
fuel = 10_000_000

[stages.sort]
kind = "command"
command = ["sort"]
after = ["pass"]

[stages.merge]
kind = "command"
command = ["sh", "-c", "sort -m in/0 in/1 in/2"]
after = ["sort"]
takes = "all"
"""
"""A job file whose three stages copy, sort and merge the lines of words.txt."""

SPIN = '(module (func (export "_start") (loop $on (br $on))))'
"""A WebAssembly module, in the text format, that loops forever."""

WORDS = [f"word {number * 7919 % 1000:03}\n" for number in range(300)]
"""Unsorted input lines for the `SORTED` job."""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "cat.wasm").write_bytes(wat2wasm(CAT))
    (tmp_path / "words.txt").write_text("".join(WORDS))
    return tmp_path


def test_stages_sort_a_text_and_only_the_last_is_the_result(mesh: Homes, folder: Path) -> None:
    (folder / "sorted.toml").write_text(SORTED)
    run = meshd("job", "submit", str(folder / "sorted.toml"), "--json", home=mesh["bob"])
    assert (run.code, run.json["status"]) == (0, "completed"), run
    assert run.json["counts"]["delivered"] == 7
    job = run.json["job"]
    assert meshd("job", "result", job, home=mesh["bob"]).out == "".join(sorted(WORDS))
    rows = meshd("job", "show", job, "--json", home=mesh["bob"]).json["shard_list"]
    assert [row["stage"] for row in rows] == ["pass"] * 3 + ["sort"] * 3 + ["merge"]
    assert "sort" in meshd("job", "show", job, home=mesh["bob"]).out


def test_a_program_submits_waits_and_reads(mesh: Homes, folder: Path) -> None:
    bob = Mesh(mesh["bob"])
    twice = Stage(kind="command", command=("sh", "-c", "cat in/0 in/1"), after=("a", "b"))
    cat = Stage(kind="wasm", model="cat.wasm", input="words.txt", split="whole")
    job = Job(name="twice", stages={"both": twice, "a": cat, "b": cat})
    name = bob.submit(job, "twice-1", folder)
    assert bob.wait(name)["status"] == "completed"
    assert bob.result(name) == ["".join(WORDS).encode() * 2]
    assert bob.submit(job, "twice-1", folder) == name
    with pytest.raises(MeshError) as other:
        bob.submit(Job(kind="wasm", model="cat.wasm"), "twice-1", folder)
    assert other.value.code == "job-exists"
    with pytest.raises(InputError) as refused:
        bob.submit(Job(kind="wasm", command=("x",), deadline_s=-1), None, folder)
    assert refused.value.message.count("\n") == 1  # one line for each of two errors


@pytest.mark.parametrize(
    ("wat", "code"),
    [
        ('(module (func (export "_start") (loop $on (br $on))))', "fuel-limit"),
        ('(module (memory 65536) (func (export "_start")))', "memory-limit"),
    ],
)
def test_a_module_over_its_limit_fails_its_job_with_the_code(
    mesh: Homes, tmp_path: Path, wat: str, code: str
) -> None:
    (tmp_path / "m.wasm").write_bytes(wat2wasm(wat))
    (tmp_path / "m.toml").write_text('kind = "wasm"\nmodel = "m.wasm"\nlimits = {fuel = 1000000}\n')
    run = meshd("job", "submit", str(tmp_path / "m.toml"), "--json", home=mesh["bob"])
    assert (run.code, run.json["status"], run.json["code"]) == (6, "failed", code)


def test_conditions_of_placement_are_met_or_the_job_is_refused(mesh: Homes, folder: Path) -> None:
    text = 'kind = "wasm"\nmodel = "cat.wasm"\n'
    for condition in ('nodes = ["carol"]', 'labels = ["gpu", "warm"]'):
        (folder / "p.toml").write_text(f"{text}[placement]\n{condition}\n")
        run = meshd("job", "submit", str(folder / "p.toml"), "--json", home=mesh["bob"])
        assert run.code == 0, run.err
        detail = meshd("job", "show", run.json["job"], "--json", home=mesh["bob"]).json
        assert [row["holder_name"] for row in detail["shard_list"]] == ["carol"]
    (folder / "p.toml").write_text(text + '[placement]\nlabels = ["tpu"]\n')
    refused = meshd("job", "submit", str(folder / "p.toml"), home=mesh["bob"])
    assert (refused.code, "it is not labelled tpu" in refused.err) == (5, True)


def test_a_vote_of_more_nodes_than_exist_is_refused(mesh: Homes, folder: Path) -> None:
    text = 'kind = "wasm"\nmodel = "cat.wasm"\n'
    (folder / "v.toml").write_text(text + 'verify = "vote:9"\n')
    refused = meshd("job", "submit", str(folder / "v.toml"), home=mesh["bob"])
    assert (refused.code, "[no-candidates]" in refused.err) == (5, True)


def test_two_nodes_run_a_shard_whose_result_is_checked(mesh: Homes, folder: Path) -> None:
    (folder / "d.toml").write_text('kind = "wasm"\nmodel = "cat.wasm"\nverify = "dup"\n')
    run = meshd("job", "submit", str(folder / "d.toml"), "--json", home=mesh["bob"])
    assert (run.code, run.json["status"], run.json["shards"]) == (0, "completed", 1)
    detail = meshd("job", "show", run.json["job"], "--json", home=mesh["bob"]).json["shard_list"]
    assert [(shard["shard"], shard["copy"]) for shard in detail] == [(0, False), (0, True)]
    assert len({shard["holder"] for shard in detail}) == 2


def test_copies_are_marked_in_the_output(mesh: Homes, folder: Path) -> None:
    talk = 'kind = "command"\nverify = "dup"\nshards = 2\ncommand = ["sh", "-c", "echo says >&2"]\n'
    (folder / "talk.toml").write_text(talk)
    run = meshd("job", "submit", str(folder / "talk.toml"), "--json", home=mesh["bob"])
    assert run.code == 0, run
    job = run.json["job"]
    detail = meshd("job", "show", job, home=mesh["bob"]).out
    assert "\n0 (copy) " in detail and "\n1 (copy) " in detail
    logs = meshd("job", "logs", job, "--shard", "1", home=mesh["bob"]).out
    assert sorted(line.split(" shard ")[1] for line in logs.splitlines()) == [
        "1 (copy): says",
        "1: says",
    ]


def test_a_job_whose_runs_never_agree_reports_that_it_is_stalled(mesh: Homes, folder: Path) -> None:
    text = 'kind = "command"\nverify = "dup"\ncommand = ["date", "+%N"]\ndeadline_s = 8\n'
    (folder / "date.toml").write_text(text)
    run = meshd("job", "submit", str(folder / "date.toml"), home=mesh["bob"])
    reason = r"is stalled: shard 0 gave a different output in each of its (\d+) runs"
    (runs,) = re.findall(reason, run.err)  # the shard is retried meanwhile
    assert run.code == 6 and int(runs) >= 2, run


def test_a_job_file_is_validated_without_a_daemon(folder: Path) -> None:
    (folder / "sorted.toml").write_text(SORTED)
    run = meshd("job", "validate", str(folder / "sorted.toml"), "--json")
    assert run.json["stages"] == {"pass": 3, "sort": 3, "merge": 1}
    (folder / "bad.toml").write_text(SORTED + 'shards = 0\nafte = "x"\n')
    refused = meshd("job", "validate", str(folder / "bad.toml"))
    assert (refused.code, refused.err.count("\n")) == (2, 2)
    assert "line 22: unknown key 'stages.merge.afte'; did you mean after?" in refused.err


@pytest.mark.parametrize("command", ["validate", "submit"])
def test_an_input_that_does_not_fit_the_model_is_refused_without_a_daemon(
    folder: Path, command: str
) -> None:
    shutil.copy(DIGITS / "digits.onnx", folder)
    np.save(folder / "x.npy", np.zeros((4, 64), np.float32))
    (folder / "x.toml").write_text('model = "digits.onnx"\ninput = "x.npy"\n')
    run = meshd("job", command, str(folder / "x.toml"), MESHD_HOME=str(folder / "nobody"))
    assert run.code == 2
    assert "line 2: " in run.err and "'images' of the model is uint8, not float32" in run.err


def test_logs_are_followed_from_another_node(mesh: Homes, folder: Path) -> None:
    text = (
        'kind = "command"\nshards = 2\ncommand = ["sh", "-c", "echo {shard} says >&2; sleep 1"]\n'
    )
    (folder / "talk.toml").write_text(text)
    file = str(folder / "talk.toml")
    job = meshd("job", "submit", file, "--detach", "--json", home=mesh["bob"]).json["job"]
    run = meshd("job", "logs", "-f", job, home=mesh["bob"])
    assert sorted(line.split(" shard ")[1] for line in run.out.splitlines()) == [
        "0: 0 says",
        "1: 1 says",
    ]
    lines = list(Mesh(mesh["bob"]).logs(job))
    assert {line["node_name"] for line in lines} <= {"alice", "carol"}
    assert meshd("job", "logs", "nothing", home=mesh["bob"]).code == 4


@pytest.mark.extended
def test_links_are_answered_while_every_worker_spins(mesh: Homes, tmp_path: Path) -> None:
    """Daemons answer every ping while endless shards occupy all of their slots."""
    bob = mesh["bob"]
    slots = Counter({row["name"]: row["slots"] for row in Client(bob).get("/v1/nodes")})
    assert set(+slots) == {"alice", "bob", "carol"}
    shards = 2 * slots.total()
    (tmp_path / "spin.wasm").write_bytes(wat2wasm(SPIN))
    text = 'kind = "wasm"\nmodel = "spin.wasm"\nestimate_s = 9\nlimits = {wall_s = 300}\n'
    (tmp_path / "spin.toml").write_text(f"{text}shards = {shards}\n")
    file = str(tmp_path / "spin.toml")
    job = meshd("job", "submit", file, "--detach", "--json", home=bob).json["job"]

    def fills_all_slots() -> bool:
        rows = Client(bob).get(f"/v1/jobs/{job}")["shard_list"]
        held = Counter(row["holder_name"] for row in rows if row["phase"] == "held")
        return held.total() == shards and held >= slots

    until(fills_all_slots, 60.0)  # A node whose bid came late fills its slots by work stealing.
    before = meshd("job", "show", job, "--json", home=bob).json
    for name in ("alice", "carol"):
        ping = meshd("ping", name, "-c", "20", "-i", "0.4", "--json", home=bob)
        assert ping.code == 0 and ping.json["received"] == 20, ping
    after = meshd("job", "show", job, "--json", home=bob).json
    assert after["counts"]["held"] == shards
    assert after["replaced"] == before["replaced"]  # no lease has ended meanwhile
    assert meshd("job", "cancel", job, "--json", home=bob).json["status"] == "cancelled"

    def is_idle(name: str) -> bool:
        (row,) = [row for row in Client(mesh[name]).get("/v1/nodes") if row["name"] == name]
        return not row["running"] and not row["queued"]

    for name in ("alice", "bob", "carol"):  # and the cancellation reaches every shard
        until(partial(is_idle, name), 40.0)


@pytest.mark.extended
def test_magikas_model_labels_a_folder_on_the_mesh_as_the_package_does(mesh: Homes) -> None:
    folder = Path(meshd_package.__file__).parent / "examples"
    paths = files_below(folder)
    labels = [str(result.output.label) for result in Magika().identify_paths(paths)]
    for split in ("1", "2"):
        run = meshd("example", "magika", str(folder), "--split", split, "--json", home=mesh["bob"])
        assert run.code == 0, run
        assert [row["label"] for row in run.json] == labels
