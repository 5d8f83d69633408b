"""Tests jobs with typical user programs, input files and result formats on real daemons."""

import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from wasmtime import wat2wasm

from meshd.client import Job, Mesh, Placement
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.host.jobfiles import content
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.manifest import FilePart, encode_manifest
from tests import patience
from tests.cli.conftest import MESHD, CommandRun, Homes, meshd, up


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    home = tmp_path_factory.mktemp("alone")
    up(home, "--name", "alone", "--allow-command", "--slots", "2", "--share", str(home.parent))
    yield home
    meshd("down", home=home)


def submit(home: Path, folder: Path, text: str, *flags: str) -> CommandRun:
    (folder / "job.toml").write_text(text)
    return meshd("job", "submit", str(folder / "job.toml"), *flags, home=home)


def outputs(home: Path, folder: Path, job: Job) -> list[bytes]:
    client = Mesh(home)
    state = client.wait(client.submit(job, folder=folder))
    assert state["status"] == "completed", state["message"]
    return client.result(state["job"])


@pytest.mark.long
@pytest.mark.parametrize(
    "command", ["bin/hi", "./bin/hi", "files/bin/hi", "sh bin/hi", "sh -c bin/hi", "plain"]
)
def test_a_program_is_found_by_its_own_path_and_below_files(
    alone: Path, tmp_path: Path, command: str
) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/hi").write_text('#!/bin/sh\necho "$WHO" $N')
    (tmp_path / "plain").write_text("bin/hi")
    job = Job(command=tuple(command.split()), files=("b*", "plain"), env={"WHO": "a  b", "N": 3})
    assert outputs(alone, tmp_path, job) == [b"a  b 3\n"]


@pytest.mark.long
def test_a_job_of_0_1_0_may_write_to_the_name_of_its_file(alone: Path, tmp_path: Path) -> None:
    (tmp_path / "x").write_text("b\na\n")
    job = Job(command=("sh", "-c", "sort files/x > x; test ! -x x && cat x"), files=("x",))
    assert outputs(alone, tmp_path, job) == [b"a\nb\n"]


@pytest.mark.long
def test_wildcards_and_folders_give_a_shard_for_each_file(alone: Path, tmp_path: Path) -> None:
    (tmp_path / "d[1]/deep").mkdir(parents=True)
    for name in ("b.txt", "a.txt", "d[1]/deep/c", "d[1]/.DS_Store"):
        (tmp_path / name).write_text(name)
    job = Job(command=("cat",), inputs=("*.txt", "d[1]/"))
    assert outputs(alone, tmp_path, job) == [b"a.txt", b"b.txt", b"d[1]/deep/c"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ('files = ["out"]', "would hide the folder out/"),
        ('files = ["x.sh"]', "Windows line endings"),
        ('inputs = ["*.csv"]', "no file matches"),
        ("tolerance = 0.01", "verify is none"),
        ('env = {"A=" = "b"}', "line 2: env"),
    ],
)
def test_validate_says_what_can_be_known(tmp_path: Path, keys: str, message: str) -> None:
    (tmp_path / "out").touch()
    (tmp_path / "x.sh").write_bytes(b"#!/bin/sh\r\n")
    (tmp_path / "job.toml").write_text(f'command = ["./x.sh"]\n{keys}')
    run = meshd("job", "validate", str(tmp_path / "job.toml"))
    assert run.code == 2 and message in run.err


@pytest.mark.long
def test_a_missing_program_is_a_warning_and_then_the_first_word(
    alone: Path, tmp_path: Path
) -> None:
    warning, first, *_ = submit(alone, tmp_path, 'command = ["sleeep"]').err.splitlines()
    assert "warning" in warning and "did you mean sleep?" in warning
    assert ": cannot run 'sleeep': the node has no such program" in first


@pytest.mark.long
def test_run_shows_output_while_the_program_runs(alone: Path, tmp_path: Path) -> None:
    script = f"echo $A; until test -e {tmp_path}/go; do sleep 0.1; done; seq 30000; echo e >&2"
    words = [*MESHD, "job", "run", "--home", str(alone), "-e", "A=é", "--", "sh", "-c", script]
    with subprocess.Popen(words, stdout=-1, stderr=-1, encoding="utf-8") as process:
        assert process.stdout.readline() == "é\n"
        (tmp_path / "go").touch()
        out, err = patience.communicate(process, 60)
    assert (process.returncode, err) == (0, "e\n")
    assert out.split() == list(map(str, range(1, 30001)))


@pytest.mark.long
def test_counts_and_the_partial_result_of_a_cancelled_job(alone: Path, tmp_path: Path) -> None:
    text = 'command = ["sh", "-c", "echo {shard}; test {shard} = 0 || sleep 50"]\nshards = 5'
    assert submit(alone, tmp_path, text, "-d", "--id", "part").code == 0
    patience.until(lambda: Mesh(alone).job("part")["counts"]["delivered"] == 1, 40)
    assert "2 running, 2 waiting" in meshd("job", "show", "part", home=alone).out
    Mesh(alone).cancel("part")
    assert "--partial gives 1 of 5" in meshd("job", "result", "part", home=alone).err
    run = meshd("job", "result", "part", "--partial", home=alone)
    assert (run.code, run.out) == (0, "0\n") and "4 of 5 shards are missing: 1-4" in run.err
    assert Mesh(alone).partial_result("part") == {0: b"0\n", 1: None, 2: None, 3: None, 4: None}


@pytest.mark.long
def test_what_a_command_puts_out_stays_as_it_is_at_any_sink(mesh: Homes, tmp_path: Path) -> None:
    np.savez(tmp_path / "a.npz", x=np.arange(3))
    text = 'command = ["cat"]\ninputs = ["a.npz", "a.npz"]\nguardians = 1\nsink = "bob"'
    assert submit(mesh["alice"], tmp_path, text, "--id", "raw-zip").code == 0
    for name in ("r.csv", "r.npz"):
        meshd("job", "result", "raw-zip", "-o", str(tmp_path / name), home=mesh["bob"])
        assert (tmp_path / name).read_bytes() == 2 * (tmp_path / "a.npz").read_bytes()


@pytest.mark.long
@pytest.mark.parametrize(
    ("body", "code"),
    [
        ("i32.const 0", ""),
        ("i32.const 1", "wasm-failed"),
        ("(loop br 0) i32.const 0", "fuel-limit"),
    ],
)
def test_a_component_of_wasi_preview_2_runs(
    mesh: Homes, tmp_path: Path, body: str, code: str
) -> None:
    component = f"""(component
      (core module $m (func (export "run") (result i32) {body}))
      (core instance $i (instantiate $m))
      (func $run (result (result)) (canon lift (core func $i "run")))
      (instance $cli (export "run" (func $run)))
      (export "wasi:cli/run@0.2.3" (instance $cli)))"""
    (tmp_path / "c.wasm").write_bytes(wat2wasm(component))
    run = submit(mesh["alice"], tmp_path, 'wasm = "c.wasm"\nlimits.fuel = 1000', "--json")
    assert run.json["code"] == code


@pytest.mark.long
def test_large_files_reach_a_worker_and_a_reader_in_parts(
    mesh: Homes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(content, "BLOB_BYTES_MAX", 100_000)
    monkeypatch.setattr(content, "FILE_PART_BYTES", 70_000)
    data = bytes(140_000) + np.random.default_rng(1).bytes(100_000)  # two parts are equal
    (tmp_path / "big").write_bytes(data)
    far = Placement(nodes=("carol",))
    job = Job(command=("cat", "-", "big"), input="big", files=("big",), placement=far)
    assert outputs(mesh["alice"], tmp_path, job) == [2 * data]
    blobs = content.BlobSet()
    cid = blobs.add(content.Content.of(data[:69_999:-1]))
    upload(Client(mesh["alice"]), blobs)
    for resumed in (0, 170_000):
        words = "blob", "get", cid, "--from", "alice", "--json", "-o", str(tmp_path / "got")
        facts = meshd(*words, home=mesh["carol"]).json
        assert (facts["bytes"], facts["resumed_bytes"]) == (170_000, resumed)
        assert (tmp_path / "got").read_bytes() == data[:69_999:-1]


def test_a_file_that_looks_like_a_manifest_comes_back_as_it_was(
    alone: Path, tmp_path: Path
) -> None:
    (tmp_path / "m").write_bytes(encode_manifest([FilePart(cid_of(b"x"), 1)]))
    cid = meshd("blob", "put", str(tmp_path / "m"), home=alone).out.strip()
    assert meshd("blob", "get", cid, home=alone).out == (tmp_path / "m").read_text()


def test_readers_share_a_port_and_the_letter_of_one_that_ends_goes_back(alone: Path) -> None:
    client = Mesh(alone)
    for body in (b"1", b"2", b"3"):
        client.send("alone", body, "shared")
    with closing(client.receive("shared", 30)) as second:
        with closing(client.receive("shared", 30)) as first:
            assert [next(reader).body for reader in (first, second, second)] == [b"1", b"2", b"3"]
        assert next(second).body == b"1"
    assert [letter.body for letter in client.read("shared", count=9)] == [b"1"]


@pytest.mark.long
def test_a_run_finds_nothing_of_the_one_before(alone: Path, tmp_path: Path) -> None:
    (tmp_path / "kept").touch()
    litter = f"rmdir in; ln -s {tmp_path} in; mkdir -p out/a/b; touch x ../y files/z; chmod 0 out/a"
    job = Job(command=("sh", "-c", f"find .. | sort | xargs; {litter}"), shards=8)
    clean = b".. ../work ../work/files ../work/in ../work/out\n"
    if Mesh(alone).status()["sandbox"]["commands"] == "off":  # a sandbox hides the worker's files
        clean = clean.replace(b".. ", b".. ../stdin ")
    assert Mesh(alone).run(job) == 8 * [clean]
    assert (tmp_path / "kept").exists()


@pytest.mark.long
@pytest.mark.extended
def test_many_tiny_shards_have_their_own_results_and_no_lines_in_the_log(
    mesh: Homes, tmp_path: Path
) -> None:
    lines = [b"%d\n" % number for number in range(300)]
    (tmp_path / "lines").write_bytes(b"".join(lines))
    job = Job(command=("cat",), input="lines", shards=300)
    assert Mesh(mesh["alice"]).run(job, "many", tmp_path) == lines
    assert len(Client(mesh["alice"]).get("/v1/jobs/many/receipt")["receipts"]) == 300
    assert "what=delivered" in meshd("events", home=mesh["alice"]).out
    logged = "".join(log.read_text() for log in mesh["alice"].glob("*.log"))
    assert "job=many" in logged and "what=delivered" not in logged
    with pytest.raises(MeshError, match="command-failed"):
        Mesh(mesh["alice"]).run(Job(command=("false",)))
