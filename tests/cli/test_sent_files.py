"""The warning of a retry about local files that have changed since the submission."""

import os
from types import SimpleNamespace

import pytest

from meshd.client import sent_files
from meshd.host.jobfiles.content import BlobSet, Content

DAEMON = SimpleNamespace(post=lambda path: {"job": "cut", "warnings": []})


@pytest.fixture
def blobs(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "cut.py").write_text("old")
    blobs = BlobSet()
    blobs.add(Content.of(tmp_path / "cut.py"))
    return blobs


@pytest.mark.parametrize(("text", "count"), [("old", 0), ("new", 1), ("longer", 1)])
def test_a_retry_names_a_file_whose_content_has_changed(tmp_path, blobs, text, count):
    sent_files.remember_files({"job": "cut"}, blobs)
    (tmp_path / "cut.py").write_text(text)
    os.utime(tmp_path / "cut.py", (1, 1))
    warnings = sent_files.request_retry(DAEMON, "cut")["warnings"]
    assert ["cut.py" in each and "--reuse cut" in each for each in warnings] == [True] * count


def test_an_unwritable_cache_stops_neither_a_submission_nor_a_retry(tmp_path, blobs):
    (tmp_path / "cache").touch()
    sent_files.remember_files({"job": "cut"}, blobs)
    assert sent_files.request_retry(DAEMON, "cut")["warnings"] == []


def test_the_number_of_records_is_bounded(tmp_path, blobs, monkeypatch):
    monkeypatch.setattr(sent_files, "RECORDS_MAX", 3)
    for job in "abcdefg":
        sent_files.remember_files({"job": job}, blobs)
    assert len(list(tmp_path.glob("cache/meshd/sent/*"))) == 3
