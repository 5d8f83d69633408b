"""Tests that a job's folders, paths, lines and arrays reach its shards as their author meant."""

import io
import os
from pathlib import Path

import numpy as np
import onnx
import pytest

from meshd.base.intake.documents import ParsedDocument
from meshd.host.adapters.folder_archive import list_entries, unpack
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.schema import Job, Stage
from protocols.errors import InputError


def parsed(folder, **keys):
    return check_job(ParsedDocument(Job(**keys).to_document()), folder, "the job", "job")


def inputs_of(built):
    return [bytes(built.blobs.blobs[shard["input"]]) for shard in built.spec["shards"]]


@pytest.mark.parametrize("oddity", ["many", "a\\b", "a\nb", "empty/", "executable", "n" * 254])
def test_a_folder_that_no_file_list_can_describe_travels_as_an_archive(tmp_path, oddity):
    lib = tmp_path / "lib"
    lib.mkdir()
    (lib / "plain").write_text("echo hello")
    keys = {"command": ("true",), "files": ("lib",)}
    assert "archive" not in build(parsed(tmp_path, **keys)).spec["files"][0]
    for name in map(str, range(64)) if oddity == "many" else [oddity]:
        (lib / name).mkdir() if name.endswith("/") else (lib / name).touch()
    if oddity == "executable":
        (lib / oddity).chmod(0o755)
    built = build(parsed(tmp_path, **keys))
    (file,) = built.spec["files"]
    archive = io.BytesIO(bytes(built.blobs.blobs[file["cid"]]))
    assert unpack(archive, tmp_path / "copy", 100) == list_entries(tmp_path, ["lib"])


def test_the_refusal_of_the_jobs_own_folder_names_a_wildcard_that_works(tmp_path):
    (tmp_path / "a").touch()
    with pytest.raises(InputError, match=r"write '\*'"):
        parsed(tmp_path, command=("true",), files=(".",))
    assert parsed(tmp_path, command=("true",), files=("*",))


def test_a_path_may_stand_wherever_a_job_names_a_file(tmp_path):
    (tmp_path / "a.txt").write_text("a")
    path = tmp_path / "a.txt"
    stages = {
        "one": Stage(command=(Path("/bin/cat"), Path("a.txt")), input=path, files=[path]),
        "two": Stage(command=("cat",), inputs=[Path("a.txt")], env={"PLACE": tmp_path}),
    }
    built = build(parsed(tmp_path, stages=stages))
    assert inputs_of(built) == [b"a", b"a"]
    assert built.spec["files"][0]["path"] == "a.txt"
    assert [Path(name).name for name in built.input_names] == ["a.txt", "a.txt"]


def test_a_carriage_return_inside_a_line_does_not_split_it(tmp_path):
    (tmp_path / "log").write_bytes(b"1%\r2%\r3%\r\ndone\r")
    built = build(parsed(tmp_path, command=("cat",), input="log", shards=2))
    assert inputs_of(built) == [b"1%\r2%\r3%\r\n", b"done\r"]


def model_job(folder, shapes, shards, **arrays):
    text = (
        f'<ir_version: 8, opset_import: ["": 13]> g ({shapes}) => (float[N,K] y) {{y = Mul(x, k)}}'
    )
    onnx.save(onnx.parser.parse_model(text), folder / "m.onnx")
    np.savez(folder / "in.npz", **{k: np.ones(shape, np.float32) for k, shape in arrays.items()})
    built = build(parsed(folder, model="m.onnx", input="in.npz", shards=shards))
    return [{k: v.shape for k, v in np.load(io.BytesIO(data)).items()} for data in inputs_of(built)]


@pytest.mark.parametrize(("batch", "rows"), [("N", 4), ("N", 6), ("2", 4)])
def test_settings_go_whole_to_every_shard_and_batches_are_split(tmp_path, batch, rows):
    shards = model_job(tmp_path, f"float[{batch},4] x, float[4] k", 2, x=(rows, 4), k=(4,))
    assert shards == [{"x": (rows // 2, 4), "k": (4,)}] * 2


def test_a_single_fixed_batch_is_not_computed_twice(tmp_path):
    shapes = "float[2,4] x, float[4] k"
    assert model_job(tmp_path, shapes, 1, x=(2, 4), k=(4,)) == [{"x": (2, 4), "k": (4,)}]
    with pytest.raises(InputError):
        model_job(tmp_path, shapes, 2, x=(2, 4), k=(4,))


@pytest.mark.parametrize(
    ("keys", "warning"),
    [
        ({"command": ("true",), "range": (0, 9)}, "'range' has no effect"),
        ({"command": ("env",), "env": {"SEED": "{shard}"}}, "not in the variable SEED"),
        ({"command": ("sh", "-c", "cat texts/a|wc -l")}, "'texts/a' is in the job's folder"),
        ({"command": ("cat",), "inputs": ("texts",)}, "texts/.hidden"),
    ],
)
def test_what_would_be_ignored_gets_a_warning(tmp_path, keys, warning):
    (tmp_path / "texts").mkdir()
    (tmp_path / "texts" / "a").touch()
    (tmp_path / "texts" / ".hidden").touch()
    (line,) = parsed(tmp_path, **keys).warnings
    assert warning in line


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"command": ("sh", "-c", "echo ${shard}")}, "would become $0"),
        ({"command": ("true",), "range": (0, 9), "shards": 3}, "all shards would do the same"),
        ({"command": ("seq", "{begin}", "{end}")}, "no 'range'"),
    ],
)
def test_a_job_whose_shards_would_get_the_wrong_work_is_refused(tmp_path, keys, cause):
    with pytest.raises(InputError) as refusal:
        parsed(tmp_path, **keys)
    assert cause in refusal.value.message


def test_a_wildcard_that_reorders_the_inputs_of_a_stage_gets_a_warning(tmp_path):
    join = {"command": ["sh", "-c", "cat in/*"], "after": ["map"], "takes": "all"}
    keys = {"stages": {"map": {"command": ["echo"], "shards": 11}, "join": join}}
    (line,) = check_job(ParsedDocument(keys), tmp_path, "the job", "job").warnings
    assert "in/10 before in/2" in line


def test_an_argument_that_is_not_utf_8_is_refused(tmp_path):
    with pytest.raises(InputError, match="not valid UTF-8"):
        document = ParsedDocument({"command": ["cat", os.fsdecode(b"\xe9")]})
        check_job(document, tmp_path, "the job", "job")
