"""A daemon on another host, and one of another Unix user, get in only with an invitation."""

import json
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from network import NEEDS_NAMESPACES, Network

from tests.cli.conftest import MESHD, WITHIN_S, CommandRun, meshd, up
from tests.cli.forks import NETWORK
from tests.host.sandbox.account import UNPRIVILEGED, Account
from tests.patience import HUNG_S, until

pytestmark = NEEDS_NAMESPACES


@pytest.fixture
def network() -> Iterator[Network]:
    hosts = Network(2)
    try:
        hosts.make()
        yield hosts
    finally:
        hosts.kill_processes()
        hosts.remove()


def check_invitation_is_needed(home: Path, stranger: Callable[..., CommandRun]) -> None:
    """Let a stranger knock at the daemon of a home, and then invite it."""
    secret = home.parent / "image"
    secret.write_text("private")
    assert meshd("file", "publish", str(secret), "--name", "camera/1", home=home).code == 0
    (address,) = meshd("id", "--json", home=home).json["addresses"]
    assert stranger("up", "--detach", "--name", "stranger").code == 0
    refused = stranger("connect", address)
    assert refused.code != 0
    assert "meshd operator invite" in refused.err and "meshd up --join" in refused.err
    assert [node["name"] for node in stranger("nodes", "--json").json] == ["stranger"]
    assert "camera/1" not in stranger("file", "ls").out
    assert stranger("down").code == 0

    command = [*MESHD, "operator", "invite", "--json", "--home", str(home)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as invitation:
        try:
            with closing(invitation.stdout):
                text = ""
                while not text.rstrip().endswith("}"):
                    text += next(invitation.stdout)
                joined = stranger("up", "--detach", "--join", json.loads(text)["token"])
        finally:
            invitation.kill()
    try:
        assert "joined the mesh" in joined.err
        until(lambda: "camera/1" in stranger("file", "ls").out, WITHIN_S)
        assert len(stranger("status", "--json").json["trust"]["operators"]) == 1
    finally:
        stranger("down")


def test_a_daemon_on_another_host_needs_an_invitation(network: Network, tmp_path: Path) -> None:
    up(tmp_path / "ours", "--listen", network.address(0), **{NETWORK: network.name(0)})
    there = {NETWORK: network.name(1), "XDG_DATA_HOME": str(tmp_path / "their-data")}
    check_invitation_is_needed(tmp_path / "ours", lambda *words: meshd(*words, **there))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_a_daemon_of_another_user_needs_an_invitation(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="account-", dir="/tmp") as folder:
        account = Account(UNPRIVILEGED, Path(folder))
        account.install()

        def stranger(*words: str) -> CommandRun:
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
            process = account.start("-m", "meshd.cli", *words, **pipes)
            out, err = process.communicate(timeout=HUNG_S)
            return CommandRun(process.returncode, out, err)

        up(tmp_path / "ours")
        try:
            check_invitation_is_needed(tmp_path / "ours", stranger)
        finally:
            stranger("down")
            meshd("down", home=tmp_path / "ours")
