"""Variables, secrets, the history and reverts of resident programs, as a client sees them."""

import hashlib
from pathlib import Path

import pytest

from meshd.cli.resident_report import print_history, print_summary
from meshd.client import Job, Placement
from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import NodeCondition
from meshd.scheduler.residents.history import VERSIONS_MAX
from protocols.errors import MeshError
from protocols.jobspec import SECRET_CHARS_MAX
from sim import Simulation
from tests.cli.openapi_responses import check

pytestmark = pytest.mark.long

KEY = "kingfisher-4471-walnut"

FIRE = """
import os, time

def watch(client):
    values = [os.environ.get(name, "-") for name in ("LIMIT", "BAND", "API_KEY")]
    (client.folder / "settings").write_text(" ".join(values))
    print("logging in with", values[2])
    time.sleep(86_400)
"""

STAR = {
    "members": ["ground", "s-1", "s-2"],
    "cables": [{"between": ["ground", "s-1"]}, {"between": ["ground", "s-2"]}],
    "duration": "1h",
}


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("fire.py").write_text(FIRE)
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.run_for(10)
        mesh.client("ground").start_resident(
            "fire",
            "fire:watch",
            on="s-*",
            files=["fire.py"],
            env={"LIMIT": "3", "BAND": "red"},
            secrets={"API_KEY": KEY},
            healthy_after_s=10,
        )
        mesh.run_for(20)
        yield mesh


def settings(mesh):
    return [(mesh.resident_folder(on, "fire") / "settings").read_text() for on in ("s-1", "s-2")]


def refusal(call, *arguments, **options):
    with pytest.raises(MeshError) as caught:
        call(*arguments, **options)
    assert KEY not in caught.value.message
    return caught.value.code


def test_variables_change_alone_and_a_revert_keeps_the_present_secret(mesh, capsys):
    ground = mesh.client("ground")
    Path("fire.py").unlink()
    changes = {"env": {"LIMIT": 7, "BAND": None}, "secrets": {"API_KEY": "rotated-key"}}
    ground.update_resident("fire", canary="s-2", **changes)
    mesh.run_for(5)
    assert settings(mesh) == [f"3 red {KEY}", "7 - rotated-key"]
    mesh.run_for(30)
    assert ground.revert_resident("fire", 1, canary="s-1")["version"] == 3
    mesh.run_for(5)
    assert settings(mesh) == ["3 red rotated-key", "7 - rotated-key"]
    history = ground.resident_history("fire")
    check("/v1/residents/{name}/history", history)
    assert [each["changes"] for each in history] == [
        [],
        ["LIMIT changed from 3 to 7", "BAND removed", "secret API_KEY changed"],
        ["same as version 1", "LIMIT changed from 7 to 3", "BAND set to red"],
    ]
    print_history(history)
    print_summary(ground.resident("fire"))
    text = " ".join(capsys.readouterr().out.split())
    assert "files fire.py variables LIMIT=3 BAND=red secrets API_KEY" in text
    assert "runs fire:watch" in text and "BAND removed" in text


def test_a_node_is_added_without_a_new_version(mesh):
    ground = mesh.client("ground")
    assert ground.update_resident("fire", on="ground")["version"] == 1
    mesh.run_for(20)
    assert [node["state"] for node in ground.resident("fire")["nodes"]] == ["running"] * 3
    assert len(ground.resident_history("fire")) == 1


def test_a_whole_update_keeps_a_named_secret_and_warns_of_a_dropped_one(mesh):
    ground = mesh.client("ground")
    whole = {"files": ["fire.py"], "healthy_after_s": 10, "canary": "s-*", "env": {"LIMIT": "4"}}
    ground.update_resident("fire", "fire:watch", secrets={"API_KEY": None}, **whole)
    mesh.run_for(15)
    assert settings(mesh) == [f"4 - {KEY}"] * 2
    (warning,) = ground.update_resident("fire", "fire:watch", **whole)["warnings"]
    assert "drops the secret API_KEY;" in warning
    assert refusal(ground.revert_resident, "fire", 1) == "secret-missing"
    ground.revert_resident("fire", 1, secrets={"API_KEY": "given-anew"}, canary="s-*")
    mesh.run_for(5)
    assert settings(mesh) == ["3 red given-anew"] * 2


def test_a_variable_that_becomes_secret_is_hidden_in_earlier_versions_too(mesh):
    ground = mesh.client("ground")
    ground.update_resident("fire", env={"BAND": "classified"})
    ground.update_resident("fire", secrets={"BAND": None})
    assert ground.revert_resident("fire", 2)["secrets"] == ["API_KEY", "BAND"]
    assert "classified" not in str([ground.resident_history("fire"), ground.resident("fire")])


def test_requests_that_cannot_be_followed_order_nothing(mesh):
    ground = mesh.client("ground")
    update = ground.update_resident
    for options in (
        {"secrets": {"A": None}},
        {"secrets": {"A": ""}},
        {"env": {"MESHD_SECRETS": "A"}},
    ):
        assert (
            refusal(ground.start_resident, "x", "fire:watch", on="s-1", files="fire.py", **options)
            == "secret-missing"
        )
    too_long = KEY.ljust(SECRET_CHARS_MAX + 1)
    for secrets in ({"A": too_long}, {"A": KEY + "\0"}, {"A B": KEY}, {"MESHD_SECRETS": KEY}):
        assert refusal(update, "fire", secrets=secrets) == "bad-job"
    for env in ({"LIMT": None}, {"MESHD_SECRETS": ""}, {"LIMIT": [1]}):
        assert refusal(update, "fire", env=env) == "usage"
    for options in ({"files": ["fire.py"]}, {"watchdog_s": 0}, {"enw": {"LIMIT": "1"}}):
        assert refusal(update, "fire", **options) == "usage"
    assert refusal(ground.revert_resident, "fire", 0) == "unknown-version"
    assert refusal(mesh.client("s-1").resident_history, "fire") == "unknown-resident"
    assert refusal(mesh.client("s-1").revert_resident, "fire", 1) == "unknown-resident"
    assert [(each["name"], each["version"]) for each in ground.residents()] == [("fire", 1)]


def test_an_origin_that_has_lost_its_disk_asks_for_the_whole_program(mesh):
    mesh.do("wipe", nodes="ground", lasting="5s")
    mesh.run_for("3m")
    ground = mesh.client("ground")
    assert ground.resident_history("fire") == []
    assert refusal(ground.update_resident, "fire", env={"LIMIT": "7"}) == "unknown-version"
    assert refusal(ground.revert_resident, "fire", 1) == "unknown-version"
    whole = {"files": ["fire.py"], "secrets": {"API_KEY": None}}
    assert refusal(ground.update_resident, "fire", "fire:watch", **whole) == "secret-missing"
    assert [each["log"] for each in ground.resident_logs("fire")] == ["logging in with ***\n"] * 2


def test_the_version_that_runs_outlasts_any_number_of_updates(mesh):
    ground = mesh.client("ground")
    for number in range(VERSIONS_MAX + 1):
        ground.update_resident("fire", env={"LIMIT": f"untried-{number}"})
    assert [each["version"] for each in ground.resident_history("fire")][:2] == [1, 3]
    ground.revert_resident("fire", 1)
    mesh.run_for(60)
    assert ground.resident("fire")["status"] == "running"


def test_a_key_with_its_chain_arrives_whole_and_is_masked(mesh):
    ground = mesh.client("ground")
    lines = [hashlib.sha256(bytes([number])).hexdigest() for number in range(200)]
    chain = "\n".join(["-----BEGIN EXAMPLE KEY-----", *lines, "-----END EXAMPLE KEY-----\n"])
    ground.update_resident("fire", secrets={"API_KEY": chain}, canary="s-*")
    mesh.run_for(20)
    assert settings(mesh) == [f"3 red {chain}"] * 2
    log = ground.resident_logs("fire")[0]["log"]
    assert set(log.replace("logging in with", "").split()) == {"***"}
    assert refusal(ground.update_resident, "fire", env={"BAND": chain}) == "bad-job"
    spec = {"name": "x", "kind": "command", "shards": [{"command": ["true"]}], "env": {"A": chain}}
    with pytest.raises(MeshError, match="A takes at most 1,024 characters"):
        ground._client.post("/v1/jobs", spec=spec)


def test_a_job_takes_patterns_of_nodes(mesh, monkeypatch):
    ground = mesh.client("ground")

    def submit(*nodes):
        return ground.submit(
            Job(
                command=["printenv", "MESHD_WORKER_NODE"],
                shards=2,
                placement=Placement(nodes=nodes),
            )
        )

    job = submit("*-2", "s-2")
    ground.wait(job)
    assert set(ground.result(job)) == {b"s-2\n"}
    assert refusal(submit, "s-1", "x*") == "unknown-node"
    monkeypatch.setattr("meshd.daemon.handlers.job_admission.NAMED_NODES_MAX", 1)
    with pytest.raises(MeshError, match=r"2 nodes match s-\*, but"):
        submit("s-*")
    old = next(row["node"] for row in ground.nodes() if row["name"] == "s-1")
    conditions = {old: NodeCondition.TOO_OLD}
    monkeypatch.setattr(Cluster, "obstacle", lambda _cluster, node, *_: conditions.get(node))
    submit("s-*")
    assert refusal(submit, "*-1") == "no-candidates"
