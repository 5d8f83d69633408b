"""Tests that replaying a `meshd up --record` recording reproduces the daemon's decisions."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.host.adapters.identity import SignatureCache, load_or_create
from meshd.node.recording import read
from meshd.node.recording.stream import frame_entry
from sim.replay import replay_recording
from tests import patience
from tests.cli.conftest import CommandRun, meshd

pytestmark = pytest.mark.long

ECHO = 'kind = "command"\ncommand = ["echo", "hello"]\nshards = 3\n'
"""A job file with three shards that print "hello"."""


def meshsim(*arguments: str) -> CommandRun:
    process = subprocess.run(
        [sys.executable, "-m", "sim.cli", *arguments],
        capture_output=True,
        text=True,
        timeout=patience.HUNG_S,
        check=False,
    )
    return CommandRun(process.returncode, process.stdout, process.stderr)


@pytest.mark.extended
def test_recorded_daemons_replay_the_same_stopped_or_killed(tmp_path: Path) -> None:
    """Two daemons link, serve requests and run a job before ann is stopped and bob is killed.

    Only ann has a constellation.
    """
    ann = tmp_path / "ann"
    bob = tmp_path / "bob"
    sky = ("--constellation", "iridium", "--stations", "London", "--city", "London")
    facts = {}
    for home, flags in ((ann, sky), (bob, ("--allow-command", "--slots", "2"))):
        record = ("--record", str(home.with_suffix(".rec")))
        run = meshd("up", "-d", "--json", "--name", home.name, *record, *flags, home=home)
        assert run.code == 0, run.err
        facts[home] = run.json
    assert meshd("connect", facts[bob]["addresses"][0], home=ann).code == 0
    assert meshd("ping", "bob", "-c", "5", "-i", "0.1", home=ann).code == 0
    (tmp_path / "echo.toml").write_text(ECHO)
    job = meshd("job", "submit", str(tmp_path / "echo.toml"), home=bob)
    assert job.code == 0, job.err
    for command in ("nodes", "peers", "status", "links"):
        assert meshd(command, home=ann).code == 0
    assert meshd("ping", "ann", "-c", "5", "-i", "0.1", home=bob).code == 0
    recording = meshd("status", "--json", home=ann).json["recording"]
    assert (recording["state"], recording["events"] > 20) == ("recording", True)
    assert "ann.rec: " in meshd("status", home=ann).out
    assert meshd("status", "--json", home=bob).json["recording"]["events"] > 20
    os.kill(facts[bob]["pid"], signal.SIGKILL)
    assert meshd("down", home=ann).code == 0

    run = meshsim("replay", "--json", *(str(tmp_path / f"{name}.rec") for name in ("ann", "bob")))
    assert run.code == 0, run.out
    stopped, killed = map(json.loads, run.out.splitlines())
    assert (stopped["name"], stopped["same"], stopped["ended"]) == ("ann", True, "stopped")
    assert (killed["name"], killed["same"], killed["ended"]) == ("bob", True, "cut")
    assert min(stopped["events"], killed["events"]) > 20
    assert min(stopped["signatures"], killed["signatures"]) >= 2


def test_the_key_is_not_in_the_recording(tmp_path: Path) -> None:
    home = tmp_path / "home"
    path = tmp_path / "a.rec"
    assert meshd("up", "-d", "--record", str(path), home=home).code == 0
    assert meshd("down", home=home).code == 0
    seed = load_or_create(home / "identity.key").seed()
    plain = b"".join(map(frame_entry, read(path.read_bytes())))
    assert seed not in plain
    assert seed.hex().encode() not in plain
    assert replay_recording(path.read_bytes(), SignatureCache().verify).signatures > 0
