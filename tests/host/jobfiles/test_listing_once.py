"""Tests that a job's folder is listed once, and that no file is cut to an outdated size."""

from pathlib import Path

import pytest

from meshd.host.jobfiles import named_files
from meshd.host.jobfiles.build import build
from meshd.host.jobfiles.read import read_job
from protocols.errors import InputError


@pytest.fixture
def job(tmp_path: Path) -> Path:
    (tmp_path / "lib/empty").mkdir(parents=True)
    (tmp_path / "lib/data").write_text("data")
    (tmp_path / "job.toml").write_text('command = ["true"]\nfiles = ["lib"]\n')
    return tmp_path / "job.toml"


def test_one_listing_serves_the_check_the_warnings_and_the_build(job: Path, monkeypatch) -> None:
    calls = []
    collect = named_files.collect_files
    monkeypatch.setattr(named_files, "collect_files", lambda *it: calls.append(it) or collect(*it))
    parsed = read_job(job)
    assert not parsed.warnings
    first = build(parsed).spec["files"]
    assert len(calls) == 1
    (job.parent / "lib/more").touch()
    assert build(read_job(job)).spec["files"] != first


def test_a_file_that_has_grown_since_its_listing_is_refused(job: Path) -> None:
    parsed = read_job(job)
    (job.parent / "lib/data").write_text("data and more")
    with pytest.raises(InputError, match="'lib/data' has just changed"):
        build(parsed)
