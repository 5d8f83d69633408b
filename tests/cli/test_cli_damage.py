"""Tests recovery from lost files in a home folder, and the escaping of control characters."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.cli.conftest import meshd, up

pytestmark = pytest.mark.long

ODD = "n\x1b]0;x\x07\x9b2J\u202e[/b]\nfake row"
"""A name with terminal escape sequences, a bidi override, rich markup and a newline."""


def test_a_lost_store_is_made_anew_only_on_request(tmp_path: Path) -> None:
    (tmp_path / "blobs").mkdir()
    for word in ("missing", "empty"):
        refused = meshd("up", "-d", home=tmp_path)
        assert (
            refused.code == 1
            and f"store.db is {word}" in refused.err
            and "--new-store" in refused.err
        )
        assert "FAIL  store" in meshd("doctor", home=tmp_path).out
        (tmp_path / "store.db").touch()
    (tmp_path / "store.db").write_bytes(b"garbage" * 999)
    up(tmp_path, "--new-store")
    assert meshd("down", home=tmp_path).code == 0
    assert (tmp_path / "store.db.old-1").read_bytes() == b"garbage" * 999
    with closing(sqlite3.connect(tmp_path / "store.db")) as store, store:
        store.execute("INSERT INTO rows (key, value) VALUES ('guard/j/end', 'text')")
    (tmp_path / "identity.key").unlink()
    started = meshd("up", "-d", home=tmp_path)
    found = meshd("doctor", home=tmp_path)
    assert meshd("down", home=tmp_path).code == 0
    assert "gets a new id" in started.err
    assert "warn  row-set-aside" in found.out and "guard/j/end" in found.out


@pytest.mark.extended
def test_no_command_prints_control_codes_of_others_and_json_keeps_them(tmp_path: Path) -> None:
    home = tmp_path / "home"
    file = tmp_path / "job.json"
    script = ["sh", "-c", 'printf %s "$0" >&2; exit 1', ODD]
    file.write_text(
        json.dumps({"name": ODD, "kind": "command", "command": script, "range": [0, 1]})
    )
    up(home, "--name", ODD, "--label", ODD, "--allow-command")
    try:
        for words in (
            ("job", "submit", str(file), "--id", "j"),
            ("letter", "send", ODD, ODD, "--port", ODD),
            ("letter", "recv", "-c", "1", "--port", ODD),
            ("ping", ODD, "--count", "1"),
            *(("job", each, "j") for each in ("show", "logs")),
            ("job", "ls"),
            *((each,) for each in ("status", "nodes", "events", "doctor")),
        ):
            run = meshd(*words, home=home)
            text = run.out + run.err
            assert "\\x1b" in text and "\nfake" not in text, words
            assert text.replace("\n", "").isprintable(), words
        listed = meshd("job", "ls", "--json", home=home)
        assert listed.json[0]["name"] == ODD and listed.out.strip().isprintable()
    finally:
        meshd("down", home=home)
    assert (home / "daemon.log").read_text(encoding="utf-8").replace("\n", "").isprintable()
