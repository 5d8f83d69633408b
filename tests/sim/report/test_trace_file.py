"""Tests that a trace file holds exactly the hashed bytes, and that damage to it is detected."""

import gzip
import hashlib
import json
from compression import zstd
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from protocols.errors import InputError
from sim.cli import app
from sim.engine.trace import NAME_ENTRY, Trace
from sim.report.trace_file import TRACE_FILE, TraceEntry, TraceFile, read_trace

cli = CliRunner()

TWO = """
name = "two"
question = "?"
method = "!"
expectation = "."
duration = "8s"
mode = "full"
members = ["a", "b"]
cables = [{ between = ["a", "b"] }]
[[packets]]
count = 3
at = "5s"
pairs = [["a", "b"]]
"""
"""A scenario in the mode `full` that sends three packets between two nodes."""


@pytest.fixture(params=["heap", "full"])
def run_folder(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Run a small scenario under the heap or full driver, and return its folder."""
    path = tmp_path / "two.toml"
    folder = tmp_path / "out"
    path.write_text(TWO, encoding="utf-8")
    arguments = ["run", str(path), "--driver", request.param, "--out", str(folder)]
    assert cli.invoke(app, arguments).exit_code == 0
    return folder


def _traced(bodies: list[bytes]) -> bytes:
    """Return the bytes that are hashed when a node sends each of the bodies as a frame."""
    parts: list[bytes] = []
    trace = Trace()
    trace.sink = parts.append
    trace.add_entry(0, -1, NAME_ENTRY, 1, b">SendFrame")
    for body in bodies:
        trace.add_entry(5, 0, 1, 2, body)
    assert trace.hash
    return b"".join(parts)


def test_frames_that_repeat_a_megabyte_later_are_stored_once(tmp_path: Path):
    rng = Random(1)
    frames = [rng.randbytes(10_000) for _ in range(100)] * 4
    file = TraceFile(tmp_path)
    file.add(_traced(frames))
    file.save_to(tmp_path)
    assert (tmp_path / TRACE_FILE).stat().st_size < 1_050_000
    assert [entry.body for entry in read_trace(tmp_path / TRACE_FILE)] == frames


def test_a_trace_that_is_plain_gzip_as_in_earlier_releases_is_read(tmp_path: Path):
    path = tmp_path / TRACE_FILE
    path.write_bytes(gzip.compress(_traced([b"frame"])))
    assert list(read_trace(path)) == [TraceEntry(5, 0, ">SendFrame", 2, b"frame")]


@pytest.mark.long
@pytest.mark.extended
def test_the_file_is_what_was_hashed(run_folder: Path):
    data = zstd.decompress(gzip.decompress((run_folder / TRACE_FILE).read_bytes()))
    trace_hash = json.loads((run_folder / "result.json").read_text())["trace_hash"]
    assert hashlib.blake2b(data, digest_size=16).hexdigest() == trace_hash
    instants = [entry.at for entry in read_trace(run_folder / TRACE_FILE)]
    assert instants == sorted(instants)


@pytest.mark.long
@pytest.mark.extended
def test_a_packet_can_be_followed_in_it(run_folder: Path):
    everything = cli.invoke(app, ["trace", str(run_folder)]).stdout.splitlines()
    assert sum(" >PayloadArrived " in line for line in everything) == 3
    arguments = ["trace", str(run_folder), "--node", "b", "--since", "5s", "--until", "5.05s"]
    lines = cli.invoke(app, arguments).stdout.splitlines()
    assert lines
    assert all(line.startswith("5.0") and line.split()[1] == "b" for line in lines)
    assert any("<FrameReceived link 1: Packet(" in line for line in lines)


@pytest.mark.long
def test_a_damaged_trace_is_refused_wherever_it_is_cut(run_folder: Path):
    path = run_folder / TRACE_FILE
    data = path.read_bytes()
    for size in range(0, len(data) - 1, max(1, len(data) // 40)):
        path.write_bytes(data[:size])
        try:
            list(read_trace(path))
        except InputError as error:
            assert error.code == "bad-trace"
        else:
            assert size == 0
    path.unlink()
    result = cli.invoke(app, ["trace", str(run_folder)])
    assert (result.exit_code, result.stdout) == (2, "")
    assert "no-trace" in result.stderr


@pytest.mark.long
@pytest.mark.extended
def test_a_long_run_drops_a_large_trace_and_is_repeated_for_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("sim.cli.run.LONG_TRACE_BYTES_MAX", 1)
    path = tmp_path / "two.toml"
    folder = tmp_path / "out"
    path.write_text(TWO.replace('"8s"', '"2h"').replace("= 3", "= 400"), encoding="utf-8")
    result = cli.invoke(app, ["run", str(path), "--out", str(folder), "--json"])
    assert "repeats the run" in result.stderr and not (folder / TRACE_FILE).exists()
    assert cli.invoke(app, ["trace", str(folder), "--until", "1s"]).stdout
    data = zstd.decompress(gzip.decompress((folder / TRACE_FILE).read_bytes()))
    digest = hashlib.blake2b(data, digest_size=16).hexdigest()
    assert digest == json.loads(result.stdout)["trace_hash"]
