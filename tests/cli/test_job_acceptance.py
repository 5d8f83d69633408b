"""Tests of what real daemons tell a submitter about a job's guardians and its id."""

import logging
from contextlib import ExitStack

import pytest

from meshd.client import Job, Mesh
from protocols.errors import MeshError
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.patience import until

pytestmark = pytest.mark.long

LONG = "nightly-backup-of-customer-db-2026-12-26"


def job_file(folder, text):
    path = folder / "job.toml"
    path.write_text(f'command = ["sleep", "30"]\n{text}\n', encoding="utf-8")
    return str(path)


def echo(word):
    return Job(name=word, command=["echo", word], sink="sink")


def test_a_lone_node_warns_only_about_a_job_that_asks_for_guardians(tmp_path, caplog):
    home = tmp_path / "a"
    up(home, "--allow-command")
    try:
        quiet = meshd("job", "submit", job_file(tmp_path, ""), "-d", "--json", home=home)
        assert quiet.err == ""
        assert [quiet.json[key] for key in ("disks", "guardians_wanted", "durable")] == [1, 1, True]
        words = ("job", "submit", job_file(tmp_path, "guardians = 3"), "--id", "x", "-d", "--json")
        strict = meshd(*words, "--strict-timeout", "1s", home=home)
        assert (
            strict.code == 1 and "x was withdrawn before any shard ran" in strict.out + strict.err
        )
        warned = meshd(*words, home=home)
        assert "x is on 1 disk, but should have 3 guardians" in warned.err
        facts = [warned.json[key] for key in ("job", "existing", "disks", "durable")]
        assert facts == ["x", False, 1, False]
        mesh = Mesh(home)
        with caplog.at_level(logging.WARNING, "meshd"):
            assert mesh.submit(tmp_path / "job.toml", id="x") == "x"
        assert "x is on 1 disk" in caplog.text
        with pytest.raises(MeshError) as refused:
            mesh.submit(tmp_path / "job.toml", id="x", strict=True, strict_timeout_s=0.2)
        assert (refused.value.code, mesh.job("x")["status"]) == ("not-durable", "running")
        for job in (quiet.json["job"], "x"):
            mesh.cancel(job)
    finally:
        meshd("down", home=home)


def test_a_strict_job_runs_in_a_mesh_of_three(mesh):
    words = ("job", "run", "--strict", "--id", "strictly", "--home", str(mesh["alice"]))
    run = meshd(*words, "--", "echo", "hi")
    assert (run.code, run.out) == (0, "hi\n")
    assert sorted(Mesh(mesh["alice"]).job("strictly")["guardians"]) == ["alice", "bob", "carol"]


@pytest.mark.extended
def test_one_id_at_two_nodes_gives_each_submitter_its_own_result(tmp_path):
    with ExitStack() as stack:
        facts = {}
        for name in ("sink", "a", "b"):
            facts[name] = up(tmp_path / name, "--name", name, "--allow-command")
            stack.callback(meshd, "down", home=tmp_path / name)
        sink = Mesh(tmp_path / "sink")
        identities = {}
        for name in "ab":
            assert meshd("connect", facts["sink"]["addresses"][0], home=tmp_path / name).code == 0
            own = Mesh(tmp_path / name)
            until(lambda own=own: any(node["name"] == "sink" for node in own.nodes()), WITHIN_S)
            assert own.submit(echo(name), id=LONG) == LONG
            ended = own.wait(LONG[:30])
            assert (ended["job"], ended["name"], ended["status"]) == (LONG, name, "completed")
            identities[name] = ended["identity"]
            assert own.submit(echo(name), id=LONG) == LONG
            assert len(meshd("job", "ls", "--json", home=tmp_path / name).json) == 1
        with pytest.raises(MeshError) as unclear:
            sink.result(LONG)
        assert unclear.value.code == "ambiguous-job"
        for name, identity in identities.items():
            assert f"{identity} from {name}" in unclear.value.message
            assert sink.result(identity) == [f"{name}\n".encode()]
        events = meshd("events", "--json", home=tmp_path / "a").out
        assert LONG in events and identities["a"] not in events
