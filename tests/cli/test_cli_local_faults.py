"""Tests of the faults of `meshd local`, on a diamond of real daemons. None of them needs root."""

import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshd.cli.output import NO_DAEMON
from meshd.client import Job, Mesh
from meshd.client.connection import Client
from meshd.client.local_mesh import FOLDER, node_home
from tests.cli.conftest import MESHD, WITHIN_S, meshd, up
from tests.patience import until

pytestmark = [pytest.mark.long, pytest.mark.extended]

DIAMOND = """\
members = ["a", "b", "c", "d"]
cables = [
  { between = ["a", "b"] }, { between = ["a", "c"] },
  { between = ["b", "d"] }, { between = ["c", "d"] },
]
hardware = [{ nodes = "a", slots = 0 }]
"""


class Diamond:
    """Runs the commands of one local mesh."""

    def __init__(self, parent: Path) -> None:
        self.parent = parent
        self.homes = {name: node_home(parent / FOLDER, n) for n, name in enumerate("abcd", 1)}

    def __call__(self, *words: str) -> Any:
        run = meshd("local", *words, "--json", home=self.parent)
        assert run.code == 0, run.err
        return run.json

    def refusal(self, *words: str) -> str:
        run = meshd("local", *words, home=self.parent)
        assert run.code != 0
        return run.err

    def links_up(self) -> list[str]:
        return ["".join(link["between"]) for link in self("ls")["links"] if link["state"] == "up"]

    def peers(self, name: str) -> list[str]:
        return [row["name"] for row in Client(self.homes[name]).get("/v1/peers") if row["ready"]]


@pytest.fixture
def local(tmp_path: Path) -> Iterator[Diamond]:
    (tmp_path / "lab.toml").write_text(DIAMOND)
    (tmp_path / "marks").mkdir()
    diamond = Diamond(tmp_path)
    try:
        diamond("up", str(tmp_path / "lab.toml"), "--share", f"{tmp_path}/marks:rw")
        yield diamond
    finally:
        removed = diamond("down")["removed"]
    assert removed == ["a", "b", "c", "d"]


def test_running_job_survives_a_cut_and_a_kill(local: Diamond, tmp_path: Path) -> None:
    marks = tmp_path / "marks"
    script = f"touch {marks}/at-{{shard}}; until [ -e {marks}/go ]; do sleep 0.2; done"
    command = ["sh", "-c", script + "; echo {shard}"]
    job = Mesh(local.homes["a"]).submit(Job(kind="command", command=command, shards=6))
    until(lambda: len(list(marks.glob("at-*"))) == 3, WITHIN_S)
    local("cut", "a", "b")
    until(lambda: local.peers("a") == ["c"], WITHIN_S)
    assert local("kill", "b")["changed"] == ["b"]
    (marks / "go").touch()
    assert meshd("job", "watch", job, home=local.homes["a"]).code == 0
    assert meshd("job", "result", job, home=local.homes["a"]).out.split() == list("012345")


def test_links_and_faults_outlive_a_restart_and_a_lost_disk(local: Diamond) -> None:
    local("kill", "b", "c")
    local("cut", "b", "a")
    local("slow", "c", "d", "--delay", "50ms")
    shutil.rmtree(local.homes["c"])
    assert local("start", "*")["changed"] == ["b", "c"]
    assert local.links_up() == ["ac", "bd", "cd"]
    assert local.peers("b") == ["d"]
    (ping,) = Client(local.homes["c"]).post("/v1/ping", node="d", count=1)["pings"]
    assert ping["measured_rtt_ms"] >= 100
    assert meshd("disconnect", "b", home=local.homes["d"]).code == 0
    assert local("heal")["healed"] == [["a", "b"], ["c", "d"]]
    assert local.links_up() == ["ab", "ac", "cd"]


def test_commands_pause_nodes_admit_guests_and_refuse_the_impossible(
    local: Diamond, tmp_path: Path
) -> None:
    assert "[no-such-link]" in local.refusal("cut", "a", "d")
    assert "[unknown-node]" in local.refusal("kill", "a", "e")
    assert "other members" in local.refusal("up", "4")
    script = 'echo "$MESHD_HOME"; exit 9'
    command = [*MESHD, "local", "exec", "c", "--home", tmp_path, "--", "sh", "-c", script]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (run.returncode, run.stdout) == (9, f"{local.homes['c']}\n")
    local("pause", "c", "d")
    assert "meshd local resume d" in local.refusal("start", "d")
    until(lambda: local.peers("a") == ["b"], WITHIN_S)
    local("resume", "c")
    assert local.links_up() == ["ab", "ac"]
    Client(local.homes["a"]).post("/v1/faults", nodes=["b"], failed=True)
    assert "all links of a or b are cut" in local.refusal("heal", "a", "b")
    assert local("heal")["healed"] == [["b"]]
    nodes = local("ls")["nodes"]
    assert [node["state"] for node in nodes] == ["running", "running", "running", "paused"]
    up(tmp_path / "guest", "--name", "guest")
    try:
        assert meshd("connect", nodes[0]["addresses"][0], home=tmp_path / "guest").code == 0
        until(lambda: "guest" in local.peers("a"), WITHIN_S)
        assert "not slowed" in local.refusal("slow", "a", "guest", "--delay", "1ms")
        assert local("cut", "a", "guest")["state"] == "down"
    finally:
        meshd("down", home=tmp_path / "guest")


def test_job_sees_no_control_socket_through_which_it_could_inject_faults(local: Diamond) -> None:
    if Client(local.homes["b"]).get("/v1/status")["sandbox"]["commands"] != "strict":
        pytest.skip("this machine cannot confine commands")
    script = f"{shlex.join(MESHD)} status --home {local.homes['a']}; echo $?"
    run = meshd("job", "run", "--", "sh", "-c", script, MESHD_HOME=str(local.parent))
    assert run.out == f"{NO_DAEMON}\n"
