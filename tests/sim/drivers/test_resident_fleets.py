"""Clients take nodes out of a resident program, and take it over, on simulated nodes."""

from contextlib import contextmanager

import pytest

from meshd.cli.resident_report import print_summary
from meshd.client import MeshError
from sim import Simulation

pytestmark = pytest.mark.long

PROGRAM = """
import os, trio

async def watch(client):
    with open(client.folder / "starts", "a") as starts:
        starts.write(os.environ["EDITION"])
    async for letter in client.receive("fire"):
        int(letter.body)
"""


@contextmanager
def started(tmp_path, names, on, **node):
    """Yield a fully connected mesh in which the first node has started the program."""
    (tmp_path / "fire.py").write_text(PROGRAM)
    cables = [{"between": [a, b]} for a in names for b in names if a < b]
    lab = {"members": names, "cables": cables, "duration": "3h", "node": node}
    with Simulation(lab, allow_commands=True) as mesh:
        mesh.run_for(10)
        mesh.client(names[0]).start_resident("fire", "fire:watch", on=on, **edition(tmp_path, "1"))
        mesh.run_for(30)
        yield mesh


def edition(folder, text):
    return {"folder": folder, "files": ["fire.py"], "env": {"EDITION": text}, "healthy_after_s": 10}


def starts(mesh, node):
    return (mesh.resident_folder(node, "fire") / "starts").read_text()


def test_a_held_node_that_fails_degrades_the_program(tmp_path, capsys):
    with started(tmp_path, ["g", "a", "b"], ["a", "b"]) as mesh:
        ground = mesh.client("g")
        slow = edition(tmp_path, "2") | {"healthy_after_s": 3_600}
        ground.update_resident("fire", "fire:watch", canary=["a"], **slow)
        ground.send("b", b"one", port="fire")
        mesh.run_for(20)
        shown = ground.resident("fire")
    assert shown["status"] == "degraded"
    print_summary(shown)
    text = capsys.readouterr().out
    assert "b: waiting for a to prove version 2" in text
    assert "kept failing" not in text


def test_only_its_name_puts_a_node_back_and_that_needs_no_program(tmp_path):
    with started(tmp_path, ["g", "s-1", "s-2"], ["s-*"]) as mesh:
        ground = mesh.client("g")
        for on, code in (([], "usage"), (["g"], "unknown-node"), (["g*"], "unknown-node")):
            with pytest.raises(MeshError) as refusal:
                ground.stop_resident("fire", on=on)
            assert refusal.value.code == code
        ground.stop_resident("fire", on=["s-1"])
        ground.update_resident("fire", env={"EDITION": "2"}, on=["s-*"])
        mesh.run_for(30)
        assert ground.resident("fire")["status"] == "running"
        assert (starts(mesh, "s-1"), starts(mesh, "s-2")) == ("1", "12")
        ground.update_resident("fire", on=["s-1"])
        mesh.run_for(30)
        assert (starts(mesh, "s-1")[-1], starts(mesh, "s-2")) == ("2", "12")


def test_only_a_node_of_the_same_operator_takes_a_program_over(tmp_path):
    names = ["first", "foreign", "second", "other", "sat"]  # Operators take turns at the nodes.
    with started(tmp_path, names, ["sat"], operators=2) as mesh:
        keys = {"on": ["sat"], "take_over": True, **edition(tmp_path, "2")}
        with pytest.raises(MeshError, match="foreign-operator"):
            mesh.client("foreign").start_resident("fire", "fire:watch", **keys)
        mesh.client("second").start_resident("fire", "fire:watch", **keys)
        mesh.run_for(30)
        assert starts(mesh, "sat") == "12"
        assert mesh.client("first").resident("fire")["status"] == "taken-over"


def test_a_revoked_origins_folder_passes_on_but_its_code_never_runs_again(tmp_path):
    with started(tmp_path, ["first", "second", "sat"], ["sat"], operators=1) as mesh:
        mesh.do("revoke", nodes="first")
        mesh.run_for(30)
        second = mesh.client("second")
        second.start_resident("fire", "fire:watch", on=["sat"], **edition(tmp_path, "2"))
        second.send("sat", b"one", port="fire")
        mesh.run_for(40)
        assert starts(mesh, "sat").startswith("122222")
        assert starts(mesh, "sat").count("1") == 1


def test_a_node_that_a_wiped_origin_missed_is_a_difference_that_apply_removes(tmp_path):
    table = 'program = "fire:watch"\non = ["s-*"]\nhealthy-after = "10s"\nenv = { EDITION = "2" }'
    (tmp_path / "pyproject.toml").write_text(f"[tool.meshd.resident.fire]\n{table}\n")
    with started(tmp_path, ["g", "s-1", "s-2"], ["s-*"]) as mesh:
        mesh.kill("s-2")
        mesh.do({"do": "wipe", "nodes": ["g"], "for": "1s"})
        mesh.run_for(30)
        ground = mesh.client("g")
        ground.update_resident("fire", "fire:watch", on=["s-1"], **edition(tmp_path, "2"))
        mesh.restart("s-2")
        mesh.run_for(60)
        assert ground.resident("fire")["status"] == "degraded"
        (item,) = ground.apply(tmp_path)["items"]
        assert "nodes added: s-2" in item["changes"]
        mesh.run_for(60)
        assert ground.resident("fire")["status"] == "running"
        assert starts(mesh, "s-2")[-1] == "2"
