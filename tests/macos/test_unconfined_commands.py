"""Whose commands run on a machine that can confine none, under the imitation of macOS."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.daemon.sandbox import shard_refusal
from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.host.workers.sandbox import policy
from meshd.host.workers.sandbox.support import KernelSupport
from tests import patience
from tests.cli.conftest import MESHD

pytestmark = pytest.mark.long

IMITATION = {"PYTHONPATH": str(Path(__file__).with_name("imitation"))}


def meshd(home: Path, *words: str) -> subprocess.CompletedProcess[str]:
    variables = os.environ | {"MESHD_HOME": str(home)}
    variables |= IMITATION if sys.platform == "linux" else {}
    return subprocess.run(
        [*MESHD, *words], env=variables, capture_output=True, text=True, timeout=patience.HUNG_S
    )


def echo(home: Path, *options: str) -> subprocess.CompletedProcess[str]:
    return meshd(home, "job", "run", "--retries=0", *options, "--", "echo", "ran")


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The home of the first daemon of a local mesh of two."""
    parent = tmp_path_factory.mktemp("mac")
    try:
        started = meshd(parent, "local", "up", "2", "--json")
        assert "your own commands run with all of your rights" in started.stderr
        yield Path(json.loads(started.stdout)["nodes"][0]["home"])
    finally:
        meshd(parent, "local", "down")


def test_a_local_mesh_runs_its_owners_commands(member: Path) -> None:
    assert echo(member, "--on", "node-2").stdout == "ran\n"


def test_another_daemon_needs_sandbox_off_and_gets_no_help_from_the_mesh(member, tmp_path) -> None:
    try:
        started = meshd(tmp_path, "up", "-d", "--name", "other", "--allow-command")
        assert "commands are refused without --sandbox off" in started.stderr
        assert "--sandbox off" in echo(tmp_path).stderr
        meshd(tmp_path, "connect", meshd(member, "id", "--address").stdout.strip())
        patience.until(lambda: "node-1" in meshd(tmp_path, "nodes").stdout, 30)
        refused = echo(tmp_path, "--on", "node-1")
        assert (refused.stdout, "cannot confine commands" in refused.stderr) == ("", True)
        meshd(tmp_path, "resident", "run", "p", "--on", "node-1", "--", "sleep", "600")
        show = ("resident", "show", "p", "--json")
        patience.until(lambda: "cannot confine commands" in meshd(tmp_path, *show).stdout, 30)
        assert echo(member, "--on", "node-2").stdout == "ran\n"
        meshd(tmp_path, "down")
        meshd(tmp_path, "up", "-d", "--sandbox", "off")
        assert echo(tmp_path, "--on", "other").stdout == "ran\n"
    finally:
        meshd(tmp_path, "down")


@pytest.mark.parametrize(
    ("job", "user", "home", "runs"),
    [
        ("mine", None, "", True),
        ("of-a-program", "resident-fire-01", "", True),
        ("of-a-token", "0123456789abcdef", "", False),
        ("taken-over", None, "foreign", False),
        ("parent+0123456789abcdef", None, "", False),
    ],
)
def test_a_member_does_not_vouch_for_others(member, monkeypatch, job, user, home, runs) -> None:
    monkeypatch.setattr(policy, "kernel_support", lambda: KernelSupport(None, "a Mac", "a Mac"))
    own, _ = LaboratoryFolder.of_home(member).read().names
    offer = SimpleNamespace(job=job, user=user, guardians=(home or own, own))
    held = SimpleNamespace(run="run", scheduler=own, offer=offer)
    node = SimpleNamespace(
        scheduler=SimpleNamespace(runner=SimpleNamespace(view=lambda: [(None, held)])),
        cluster=SimpleNamespace(directory=SimpleNamespace(members=[own, "foreign"])),
    )
    refusal = shard_refusal(member, policy.Sandbox("strict", is_local=True), node, "run")
    assert (refusal == "") == runs
