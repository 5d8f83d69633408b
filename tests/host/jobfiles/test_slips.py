"""A slip in a job is explained in the job's own terms, and a `Path` works wherever a file does."""

import json
import logging
from pathlib import Path

import pytest

from meshd.base.intake.documents import ParsedDocument
from meshd.client.executor_options import worker_job
from meshd.client.function_job import build_function_job
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.schema import Job, Placement, Stage
from protocols.errors import InputError


def checked(keys, folder):
    return check_job(ParsedDocument(keys), folder, "the job", "job")


@pytest.mark.parametrize(
    ("keys", "advice"),
    [
        ({"command": "ls -l"}, "command: expected `array`"),
        ({"command": ["echo", 1], "env": {"A": "b"}}, "expected `str`"),
        ({"command": []}, "needs 'command'"),
        ({"comand": ["ls"], "env": {"A": "b"}, "split": "lines"}, "did you mean command"),
        ({"shards": 2}, "the job needs a program"),
        ({"stages": {"first": {"cmd": ["ls"]}}}, "stage 'first' needs a program"),
        ({"command": ["ls"], "verify": "dup", "tolerance": 0.001}, "remove tolerance"),
    ],
)
def test_a_slip_in_a_command_job_is_not_explained_by_onnx(tmp_path, keys, advice):
    with pytest.raises(InputError) as caught:
        build(checked(keys, tmp_path))
    assert advice in caught.value.message and "onnx" not in caught.value.message.lower()


@pytest.mark.parametrize(
    ("job", "advice"),
    [
        (Job(inputs=[b"x"]), "'inputs' names files"),
        (Job(stages={"first": Stage(input=bytearray(b"x"))}), "'input' names files"),
        (Job(command=["echo", b"x"]), "'command' takes text"),
        (Job(env={"KEY": b"x"}), "'env' takes text"),
        (Job(placement=Placement(labels=(b"gpu",))), "'labels' takes text"),
    ],
)
def test_bytes_are_refused_instead_of_becoming_base64(job, advice):
    with pytest.raises(InputError, match=advice):
        job.to_document()


def test_a_command_job_that_is_split_is_told_of_shards(tmp_path):
    with pytest.raises(InputError, match="has no model; give it shards"):
        build(checked({"command": ["ls"]}, tmp_path), 2)


@pytest.mark.parametrize("kind", [Path, str])
def test_one_path_stands_for_a_list_of_files(tmp_path, kind):
    for name in "ab":
        (tmp_path / name).write_text(name)
    job = Job(command=("cat",), inputs=kind(tmp_path), files=kind("a"))
    parsed = checked(job.to_document(), tmp_path).job
    assert len(parsed.inputs) == 2 and parsed.files == ("a",)


@pytest.mark.long
def test_every_kind_of_job_warns_about_the_file_of_its_region(tmp_path, caplog):
    box = {"type": "Polygon", "coordinates": [[[0, 0], [9, 0], [9, 9], [0, 9], [0, 0]]]}
    features = [{"type": "Feature", "geometry": geometry} for geometry in (box, None)]
    path = tmp_path / "area.geojson"
    path.write_text(json.dumps({"type": "FeatureCollection", "features": features}))
    placement = Placement(region=path)
    with caplog.at_level(logging.WARNING, "meshd"):
        worker_job({"placement": placement})
        build_function_job(Job(function=abs, items=[1], placement=placement), tmp_path)
    parsed = checked(Job(command=("true",), placement=placement).to_document(), tmp_path)
    expected = f"{path}: skipped 1 feature that has no geometry"
    # Other tests leave environment variables and seeds behind, of which a function's job warns.
    logged = [message for message in caplog.messages if "not reach the workers" not in message]
    assert [*logged, *parsed.warnings] == [expected] * 3
