"""Tests that the job guide's examples are valid job files and that the reference has every key."""

import re
import shutil
from pathlib import Path

import msgspec
import pytest

from meshd import client
from meshd.examples import DIGITS
from meshd.host.jobfiles import read
from tests.docs.blocks import ROOT

PAGE = (ROOT / "docs/guide/jobs.md").read_text(encoding="utf-8")
"""The text of the job guide."""

EXAMPLES = re.findall(r"```toml\n(.+?)```", PAGE, re.DOTALL)
"""The TOML examples in the guide."""

REFERENCE = (ROOT / "docs/reference/job-file.md").read_text(encoding="utf-8")
"""The text of the reference page for job files."""

KEYS = REFERENCE.partition("\n## What runs\n")[2].partition("\n## Limits of a shard\n")[0]
"""The sections of the reference that document the keys of a job file."""

ROWS = re.findall(r"^\| (`.+?`) \| (.+) \|$", KEYS, re.MULTILINE)
"""The table rows in those sections, each as (keys, explanation)."""

RECORDS = (client.Job, client.Stage, client.Limits, client.Placement, client.Region)
"""The structs whose fields the reference must document."""


def test_every_example_is_a_job(tmp_path: Path) -> None:
    shutil.copy(DIGITS / "digits.onnx", tmp_path / "labels.onnx")
    shutil.copy(DIGITS / "images.npy", tmp_path / "pictures.npy")
    assert len(EXAMPLES) == 4
    for text in EXAMPLES:
        (tmp_path / "job.toml").write_text(text, encoding="utf-8")
        read.read_job(tmp_path / "job.toml")


@pytest.mark.parametrize("record", RECORDS)
def test_every_key_is_explained_and_no_other(record: type[msgspec.Struct]) -> None:
    explained = {name for keys, _ in ROWS for name in re.findall(r"`(\w+)`", keys)}
    inside = {name for _, explanation in ROWS for name in re.findall(r"`(\w+)[` ]", explanation)}
    assert set(record.__struct_fields__) - {"limits", "placement"} <= explained | inside
    known = {name for each in RECORDS for name in each.__struct_fields__}
    assert explained <= known
