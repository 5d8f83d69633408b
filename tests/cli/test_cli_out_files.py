"""Tests that the files which programs write to `out/` come back through real daemons."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import trio
from wasmtime import wat2wasm

from meshd.client import AsyncMesh, Job, Mesh
from meshd.client.connection import Client
from protocols.errors import MeshError
from tests.cli.conftest import meshd, up

pytestmark = pytest.mark.long

WRITER = """(module
  (import "wasi_snapshot_preview1" "path_open"
    (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (memory (export "memory") 1) (data (i32.const 16) "made")
  (func (export "_start") (drop (call $open (i32.const 5) (i32.const 0) (i32.const 16)
    (i32.const 4) (i32.const 1) (i64.const 64) (i64.const 0) (i32.const 0) (i32.const 0)))))"""
"""A WebAssembly module that creates the empty file /out/made."""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("files")
    up(folder, "--name", "alone", "--allow-command")
    yield folder
    meshd("down", home=folder)


def contents(folder: Path) -> dict[str, bytes]:
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


def test_files_with_any_name_and_size_come_back(home: Path, tmp_path: Path) -> None:
    (tmp_path / "private").write_text("private")
    script = (
        "echo {shard} > out/result; echo s > out/state; test {shard} = 1 && exit; "
        "mkdir -p out/a/state; echo x > 'out/a/state/-é \\ \n.txt'; echo y > y; "
        f"ln -s ../y out/near; ln -s {tmp_path}/private out/far; "
        "head -c 20000000 /dev/zero > out/large"
    )
    Mesh(home).run(Job(command=["sh", "-c", script], shards=2), "odd")
    assert "--out-files DIR" in meshd("job", "result", "odd", home=home).err
    assert "'out/far' is not returned" in meshd("job", "logs", "odd", home=home).out
    for _again in range(2):
        run = meshd("job", "result", "odd", "--out-files", str(tmp_path / "got"), home=home)
        assert (run.code, run.out) == (0, "0\n1\n"), run.err
    assert contents(tmp_path / "got") == {
        "shard-0000/a/state/-é \\ \n.txt": b"x\n",
        "shard-0000/near": b"y\n",
        "shard-0000/large": bytes(20_000_000),
    }
    blocked = meshd("job", "result", "odd", "--out-files", str(tmp_path / "private"), home=home)
    assert blocked.code and "cannot write" in blocked.err


def test_a_protected_file_stops_the_download_of_its_shard(home: Path, tmp_path: Path, monkeypatch):
    Mesh(home).run(Job(command=["sh", "-c", "echo new | tee out/a out/b"]), "protected")
    first, protected = sorted(Mesh(home).outputs("protected", tmp_path))
    for path in (first, protected):
        path.write_text("edited")
    monkeypatch.setattr("os.access", lambda path, mode: path != protected)  # Root may write all.
    with pytest.raises(MeshError, match="shard-0000/b: Permission denied"):
        Mesh(home).outputs("protected", tmp_path)
    assert contents(tmp_path) == {"shard-0000/a": b"edited", "shard-0000/b": b"edited"}


def test_both_clients_download_the_files_of_a_module(home: Path, tmp_path: Path) -> None:
    (tmp_path / "writer.wasm").write_bytes(wat2wasm(WRITER))
    Mesh(home).run(Job(kind="wasm", model="writer.wasm"), "module", tmp_path)
    made = [tmp_path / "got" / "shard-0000" / "made"]
    assert Mesh(home).outputs("module", tmp_path / "got") == made
    made[0].unlink()
    assert trio.run(AsyncMesh(home).outputs, "module", tmp_path / "got") == made
    assert made[0].exists()


def test_files_beyond_their_limit_fail_the_shard(home: Path) -> None:
    sparse = "dd if=/dev/null of=out/huge bs=1048576 seek=1025"
    run = meshd("job", "run", "--", "sh", "-c", sparse, MESHD_HOME=str(home))
    assert run.code and "the limit is 1,073,741,824" in run.err


@pytest.mark.parametrize(
    ("name", "script", "logged"),
    [
        ("stray", "touch plot.png tmp1 .cache; mkdir figures", "discarded: 'figures', 'plot.png']"),
        ("many", "touch a b c d e f g", "discarded: 'a', 'b', 'c', 'd', 'e' and 2 more]"),
        ("returned", "touch scratch out/plot.png", None),
        ("result", "touch scratch out/result", None),
        ("nothing", "cat sent.txt", None),
    ],
)
def test_the_log_names_files_that_were_written_outside_out(
    home, tmp_path, monkeypatch, name, script, logged
):
    monkeypatch.chdir(tmp_path)
    Path("sent.txt").write_text("sent")
    Mesh(home).run(Job(command=["sh", "-c", script], files=["sent.txt"]), name)
    log = meshd("job", "logs", name, home=home).out
    assert logged in log if logged else "discarded" not in log


def test_a_later_stage_finds_the_files_beside_its_unchanged_inputs(home: Path, tmp_path: Path):
    make = ["sh", "-c", "echo out{shard}; test {shard} = 1 || echo file{shard} > out/x"]
    read = ["sh", "-c", "cat; ls in; grep -r . upstream-out | sort"]
    (tmp_path / "job.toml").write_text(
        f"[stages.make]\ncommand = {make}\nshards = 3\n"
        f"[stages.read]\ncommand = {read}\nafter = ['make']\ntakes = 'all'\n"
    )
    Mesh(home).run(tmp_path / "job.toml", "passing")
    assert meshd("job", "result", "passing", home=home).out.split() == [
        *("out0", "out1", "out2", "0", "1", "2"),
        *("upstream-out/shard-0000/x:file0", "upstream-out/shard-0002/x:file2"),
    ]


PASSED_READER = """(module
  (import "wasi_snapshot_preview1" "path_open"
    (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (memory (export "memory") 1) (data (i32.const 16) "shard-0000/made")
  (func (export "_start") (if (call $open (i32.const 6) (i32.const 0) (i32.const 16)
    (i32.const 15) (i32.const 0) (i64.const 2) (i64.const 0) (i32.const 0) (i32.const 0))
    (then unreachable))))"""
"""A WebAssembly module that fails unless it can open /upstream-out/shard-0000/made."""


def test_a_module_reads_the_files_of_an_earlier_module(home: Path, tmp_path: Path) -> None:
    (tmp_path / "writer.wasm").write_bytes(wat2wasm(WRITER))
    (tmp_path / "reader.wasm").write_bytes(wat2wasm(PASSED_READER))
    (tmp_path / "job.toml").write_text(
        "[stages.make]\nkind = 'wasm'\nmodel = 'writer.wasm'\n"
        "[stages.read]\nkind = 'wasm'\nmodel = 'reader.wasm'\nafter = ['make']\n"
    )
    run = meshd("job", "submit", str(tmp_path / "job.toml"), home=home)
    assert run.code == 0, run.err


def test_passed_files_do_not_count_against_the_scratch_limit(home: Path, tmp_path: Path) -> None:
    (tmp_path / "job.toml").write_text(
        "[stages.make]\ncommand = ['sh', '-c', 'head -c 700000 /dev/zero > out/x']\nshards = 2\n"
        "[stages.read]\ncommand = ['sh', '-c', 'cat upstream-out/*/x | wc -c']\nafter = ['make']\n"
        "takes = 'all'\nlimits = { scratch_mb = 1 }\n"
    )
    assert [int(each) for each in Mesh(home).run(tmp_path / "job.toml")] == [1_400_000]


@pytest.mark.parametrize("own", ["upstream-out", "upstream-out/list"])
def test_a_file_that_would_hide_those_of_earlier_stages_is_refused(home, tmp_path, own):
    (tmp_path / own).parent.mkdir(exist_ok=True)
    (tmp_path / own).write_text("own\n")
    (tmp_path / "job.toml").write_text(
        "[stages.make]\ncommand = ['sh', '-c', 'echo log > out/x']\n"
        "[stages.read]\ncommand = ['grep', '-rh', '.', 'upstream-out']\nafter = ['make']\n"
        f"files = ['{own}']\n"
    )
    run = meshd("job", "submit", str(tmp_path / "job.toml"), home=home)
    assert run.code and "would hide the folder upstream-out/" in run.err


def test_the_outputs_of_a_removed_job_are_removed_only_by_force(home: Path) -> None:
    mesh = Mesh(home)
    for name in ("old", "other"):
        mesh.run(Job(command=["echo", name], publish="left"), name)
    identity = mesh.job("old")["identity"]
    mesh.remove_job("old")
    assert "--force" in meshd("job", "rm", identity, "--outputs", home=home).err
    assert len(mesh.files("left")["files"]) == 2
    assert "on 1 node" in meshd("job", "rm", identity, "--outputs", "--force", home=home).out
    assert ["/other@" in file["name"] for file in mesh.files("left")["files"]] == [True]


def test_a_missing_or_shortened_input_name_is_a_warning(home: Path, tmp_path: Path) -> None:
    mesh = Mesh(home)
    long = f"{'d' * 200}/{'f' * 100}"
    (tmp_path / long).parent.mkdir()
    for name, variables, words in (("a", 63, ""), ("a", 64, "is not set"), (long, 0, "shortened")):
        (tmp_path / name).write_text("x")
        job = Job(command=["true"], inputs=[name], env={f"V{i}": "1" for i in range(variables)})
        warnings = mesh.wait(mesh.submit(job, folder=tmp_path))["warnings"]
        assert [words in warning for warning in warnings] == [True] * bool(words)


def test_outputs_leave_a_tenth_of_the_store_free(tmp_path: Path) -> None:
    up(tmp_path, "--allow-command", "--blobs-max-mb", "1")
    mesh = Mesh(tmp_path)
    try:
        for size, code in ((2_000_000, "blob-too-large"), (1_000_000, "files-full"), (900_000, "")):
            command = ["head", "-c", str(size), "/dev/zero"]
            job = mesh.submit(Job(command=command, publish="p", retries=0))
            with suppress(MeshError):
                mesh.wait(job)
            assert (mesh.job(job)["code"] or "") == code
        assert [job in file["name"] for file in mesh.files()["files"]] == [True]
    finally:
        meshd("down", home=tmp_path)


@pytest.mark.parametrize("key", [{"publish": "p"}, {"speculate": True}])
def test_a_service_refuses_the_keys_for_outputs(home: Path, key: dict[str, object]) -> None:
    spec = {"name": "turn", "kind": "command", "shards": [{"command": ["true"]}]} | key
    with pytest.raises(MeshError, match=r"a service cannot have '(publish|speculate)'"):
        Client(home).post("/v1/services", service="refused", spec=spec, every_s=1)


def test_two_jobs_publish_under_one_prefix_and_a_third_takes_it_all(home: Path) -> None:
    script = "test {shard} = 0 && echo said; echo file > out/é"
    for name in ("one", "two"):
        Mesh(home).run(Job(command=["sh", "-c", script], shards=2, publish="p"), name)
    table = meshd("job", "result", "one", home=home).out.splitlines()[1:]
    assert [line.split("/", 2)[2].split() for line in table] == [
        [name, "5", "B", "alone"] for name in ("shard-0000.out", "shard-0000/é", "shard-0001/é")
    ]
    taken = meshd("job", "run", "--published", "p/**", "--", "cat", MESHD_HOME=str(home))
    assert sorted(taken.out.split()) == ["file"] * 4 + ["said"] * 2


@pytest.mark.parametrize(
    ("options", "file", "code"),
    [((), "n" * 250, "bad-file-name"), (("--publish-copies", "2"), "x", "no-second-holder")],
)
def test_a_run_that_cannot_publish_everything_publishes_nothing(home: Path, options, file, code):
    command = ("sh", "-c", f"echo said; touch out/{file}")
    run = meshd("job", "run", "--publish", "none", *options, "--", *command, MESHD_HOME=str(home))
    assert run.code and code in run.err
    assert Mesh(home).files("none")["files"] == []


def test_a_run_that_publishes_prints_only_its_listing_to_a_pipe(home: Path):
    command = ("sh", "-c", "printf '%s%s' chat ter; sleep 0.5; touch out/made")
    run = meshd("job", "run", "--publish", "slow", "--", *command, MESHD_HOME=str(home))
    assert run.code == 0, run.err
    assert "made" in run.out and "chatter" not in run.out
