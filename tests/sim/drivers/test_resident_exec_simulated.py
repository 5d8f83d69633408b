"""`exec_resident` on simulated nodes: across gaps, on sick disks, and only from the origin."""

from pathlib import Path

import pytest

from meshd.scheduler.jobs.holder.beside import COMMANDS_MAX
from protocols.bounds import STDERR_CHARACTERS_MAX
from protocols.errors import MeshError
from sim import Simulation
from tests.sim.drivers.lone_program import PAIR

pytestmark = pytest.mark.long

FIRE = """
import os, time

def watch(client):
    with open(client.folder / "spool", "ab") as file:
        file.truncate(int(os.environ.get("MB", 0)) << 20)
    time.sleep(1e6)
"""

COUNT = "echo run >>$MESHD_FOLDER/runs; cat $MESHD_FOLDER/runs"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("fire.py").write_text(FIRE)


@pytest.fixture
def mesh():
    with Simulation(PAIR, 1, allow_commands=True) as mesh:
        mesh.run_for(5)
        mesh.client("a").start_resident("fire", "fire:watch", on="b", files=["fire.py"])
        mesh.run_for(5)
        yield mesh


def submit(client, script, on="b", **options):
    return client.exec_resident("fire", ["sh", "-c", script], on=on, **options)


def output(client, job):
    client.wait(job)
    return client.result(job)[0]


def test_a_command_frees_a_disk_that_its_program_has_filled(mesh):
    a = mesh.client("a")
    a.update_resident("fire", env={"MB": "1024"})
    mesh.run_for(30)
    a.stop_resident("fire")
    mesh.run_for(30)
    assert [each["code"] for each in a.resident("fire")["nodes"][0]["problems"]] == ["disk-full"]
    assert output(a, submit(a, "ls $MESHD_FOLDER")) == b"spool\n"
    failed = a.wait(submit(a, f"{COUNT}; seq 10000"))
    assert "has run, but its node has no room for its output" in failed["message"]
    Path("large").write_bytes(bytes(20_000))
    failed = a.wait(submit(a, COUNT, files=["large"]))
    assert "has not run, because its node has no room for its files" in failed["message"]
    Path("mend.sh").write_text(f"rm $MESHD_FOLDER/spool; {COUNT}")
    assert output(a, submit(a, "sh mend.sh", files=["mend.sh"])) == b"run\nrun\n"
    mesh.run_for(60)
    assert a.resident("fire")["nodes"][0]["problems"] == []
    assert output(a, submit(a, "wc -c <large", files=["large"])) == b"20000\n"


@pytest.mark.parametrize("how", ["locked", "hangs"])
def test_a_command_waits_for_a_disk_that_is_locked_or_hangs(mesh, how):
    a = mesh.client("a")
    mesh.do("fill-disk", nodes="b", how=how)
    a.send("b", b"This makes the node use its disk.", wait=False)
    mesh.run_for(30)
    job = submit(a, COUNT)
    mesh.run_for(60)
    assert "waits for the store of b to work again" in str(a.job(job))
    mesh.do("clear-disk", nodes="b")
    assert output(a, job) == b"run\n"


def test_a_drained_node_runs_more_commands_than_fit_at_once(mesh):
    a = mesh.client("a")
    mesh.do("drain", nodes="b")
    mesh.run_for(5)
    jobs = [submit(a, COUNT) for _ in range(COMMANDS_MAX + 2)]
    mesh.run_for(0.5)
    assert sum(a.job(job)["counts"]["held"] for job in jobs) == COMMANDS_MAX
    assert "other commands of `resident exec` run there" in a.job(jobs[-1])["wait"]["message"]
    assert sorted(output(a, job).count(b"run") for job in jobs) == [1, 2, 3, 4, 5, 6]


def test_a_command_runs_once_although_its_link_fails_for_an_hour(mesh):
    a = mesh.client("a")
    job = submit(a, COUNT)
    mesh.run_for(0.5)
    mesh.do("cut", between=["a", "b"], **{"for": "1h"})
    assert output(a, job) == b"run\n"


def test_a_command_waits_for_the_next_pass():
    polar = {"constellation": "D:550:97.6:1/1/0", "stations": ["Svalbard=78.2,15.4"]}
    with Simulation(polar | {"duration": "8h"}, 1, allow_commands=True) as mesh:
        ground = mesh.client("Svalbard")
        (satellite,) = set(mesh.names) - {"Svalbard"}
        mesh.run_for(3_600)
        ground.start_resident("fire", "fire:watch", on=satellite, files=["fire.py"])
        mesh.run_for(6_000)
        assert ground.resident("fire")["nodes"][0]["state"] == "proving"
        submitted_s = mesh.now_s
        assert output(ground, submit(ground, r"printf '\0\377'", on=satellite)) == b"\0\xff"
        assert 1_000 < mesh.now_s - submitted_s < 6_000


def test_only_the_origin_is_admitted_and_only_for_the_programs_nodes(mesh):
    with pytest.raises(MeshError, match="only a, which has started fire"):
        submit(mesh.client("b"), "true")
    with pytest.raises(MeshError, match="fire is not on a; its nodes: b"):
        submit(mesh.client("a"), "true", on="a")


def test_a_program_s_secrets_are_masked_in_all_that_a_command_returns(mesh):
    a = mesh.client("a")
    a.update_resident("fire", secrets={"KEY": "open-sesame"})
    mesh.run_for(30)
    Path("key").write_text("open-sesame")
    # The second copy straddles two pieces of live output.
    script = f"cat key; printf %{STDERR_CHARACTERS_MAX - 15}s; cat key; cat key >&2; cp key out/"
    job = submit(a, script, files=["key"])
    assert output(a, job).split() == [b"*" * 11] * 2
    a.outputs(job, "fetched")
    assert [path.read_text() for path in Path("fetched").rglob("key")] == ["*" * 11]
    failed = submit(a, f"{script}; exit 1", files=["key"])
    shown = str([a.wait(failed), *a.logs(failed), *a.logs(job)])
    assert "overwritten with asterisks" in shown and "open" not in shown and "sesame" not in shown
