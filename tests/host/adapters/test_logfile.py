"""Checks that a daemon's log has one line per event and is rotated at its size limit."""

import json
from pathlib import Path

from meshd.host.adapters.log_file import LogFile

ROW = {"at": "T", "event": "link-down", "node": "b", "code": None, "message": "it hung up"}
"""A sample log event, with one value of None and one that needs quoting."""


def test_a_row_is_a_line_of_text_or_of_json(tmp_path: Path) -> None:
    LogFile(tmp_path, json=False).write(ROW)
    LogFile(tmp_path, json=True).write(ROW)
    text, as_json = (tmp_path / "daemon.log").read_text().splitlines()
    assert text == 'T link-down node=b message="it hung up"'
    assert json.loads(as_json) == ROW


def test_a_full_log_is_rotated(tmp_path: Path) -> None:
    log = LogFile(tmp_path, json=False, bytes_max=1_000)
    for _ in range(100):
        log.write(ROW)
    sizes = [path.stat().st_size for path in sorted(tmp_path.iterdir())]
    assert len(sizes) == 2 and min(sizes) > 0 and max(sizes) <= 1_000


def test_a_log_that_cannot_be_written_loses_only_lines(tmp_path: Path) -> None:
    LogFile(tmp_path / "none", json=False).write(ROW)
    assert list(tmp_path.iterdir()) == []
