"""A user's file is written as `cp` would write it, but never left half written."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.host.adapters.output_file import file_path, write_file
from protocols.errors import MeshError
from tests.cli.output_targets import OLD, TARGETS, existing

SIGNALLED = """
import signal, sys
from pathlib import Path
from meshd.host.adapters.output_file import write_file

def chunks():
    yield b"half"
    signal.raise_signal(int(sys.argv[2]))

signal.signal(int(sys.argv[2]), signal.SIG_DFL)
write_file(Path(sys.argv[1]), chunks())
"""
"""A program that gets a signal while it writes a file."""


def write_new(path: Path) -> None:
    assert write_file(path, [b"ne", b"w"]) == 3


@pytest.mark.parametrize("target", TARGETS)
def test_every_kind_of_target_gets_the_data(target, tmp_path):
    assert target(tmp_path, ".bin", write_new) == b"new"
    assert not list(tmp_path.glob(".*"))


def test_the_draft_of_a_private_file_is_private_and_a_failure_leaves_the_file(tmp_path):
    def failing():
        yield b"secret"
        assert [each.stat().st_mode & 0o777 for each in tmp_path.iterdir()] == [0o600, 0o600]
        raise MeshError("hash-mismatch", "damaged")

    with pytest.raises(MeshError, match="damaged"):
        write_file(existing(tmp_path / "out", 0o600), failing())
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [OLD]


@pytest.mark.linux
def test_a_file_keeps_its_extended_attributes(tmp_path):
    path = existing(tmp_path / "out")
    try:
        os.setxattr(path, "user.origin", b"orbit")
    except OSError:
        pytest.skip("this file system has no extended attributes")
    write_new(path)
    assert (path.read_bytes(), os.getxattr(path, "user.origin")) == (b"new", b"orbit")


def test_a_closed_folder_does_not_protect_a_file_but_its_own_mode_does(tmp_path, monkeypatch):
    writable = existing(tmp_path / "writable")
    protected = existing(tmp_path / "protected")
    monkeypatch.setattr(os, "access", lambda path, mode: path == writable)  # Root may write all.

    def chunks():
        yield b"new"
        assert not list(tmp_path.glob(".*"))

    write_file(writable, chunks())
    with pytest.raises(MeshError, match="protected: Permission denied"):
        write_new(protected)
    assert (writable.read_bytes(), protected.read_bytes()) == (b"new", OLD)


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        (".", "Is a directory"),
        ("no/out", "No such file"),
        ("loop", "Too many"),
        ("x" * 256, "long"),
    ],
)
def test_an_impossible_target_is_refused_with_its_cause(name, cause, tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(MeshError, match=cause):
        write_new(tmp_path / name)
    assert [each.name for each in tmp_path.iterdir()] == ["loop"]


@pytest.mark.long
@pytest.mark.parametrize(("name", "number"), [("old", signal.SIGTERM), ("new", signal.SIGHUP)])
def test_a_signal_ends_the_process_and_leaves_no_draft(name, number, tmp_path):
    existing(tmp_path / "old")
    command = [sys.executable, "-c", SIGNALLED, tmp_path / name, str(int(number))]
    assert subprocess.run(command, check=False).returncode == -number
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [OLD]


@pytest.mark.parametrize("name", ["missing/", "missing/.", "a/missing//"])
def test_the_name_of_a_folder_is_not_taken_for_a_file(name: str) -> None:
    with pytest.raises(MeshError, match="it names a folder"):
        file_path(name)
    assert file_path(name.rstrip("/.")) == Path(name)
