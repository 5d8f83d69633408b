"""A request that waits for a node says why, and a failed fetch repeats the cause."""

import pytest

from meshd.client import Job, MeshError, Placement
from protocols.cid import cid_of
from sim import Simulation

FIRST = {"between": ["sat", "ground"], "from": "0s", "to": "10s"}
SECOND = FIRST | {"from": "5m", "to": "6m"}
PASSES = {"members": ["sat", "ground"], "contacts": [FIRST, SECOND], "duration": "20m"}
CABLE = {
    "members": ["sat", "ground"],
    "cables": [{"between": ["sat", "ground"]}],
    "duration": "20m",
}


def test_a_fetch_names_the_contact_that_it_waits_for(tmp_path, caplog):
    with Simulation(PASSES) as mesh:
        mesh.run_for(20)
        mesh.client("sat").publish("picture", b"pixels")
        mesh.client("ground").save_blob(cid_of(b"pixels"), tmp_path / "out", node="sat")
    assert (tmp_path / "out").read_bytes() == b"pixels"
    (warning,) = (line for line in caplog.messages if "the fetch waits" in line)
    assert "the route to sat waits for a contact at" in warning and "T12:05:00" in warning


@pytest.mark.long
def test_a_fetch_from_a_dead_node_names_that_cause_at_once_and_at_its_end(tmp_path, caplog):
    with Simulation(CABLE) as mesh:
        mesh.run_for(5)
        mesh.kill("sat")
        mesh.run_for(60)
        with pytest.raises(
            MeshError, match=r"not fetched \(no route to sat: that node has stopped"
        ):
            mesh.client("ground").save_blob(cid_of(b"pixels"), tmp_path / "out", node="sat")
    assert sum("no route to sat" in line for line in caplog.messages) == 1


def test_work_for_a_dead_node_says_that_it_waits_for_that_node(caplog):
    job = Job(command=["cat"], placement=Placement(nodes=["sat"]), guardians=1)
    with Simulation(CABLE, allow_commands=True) as mesh:
        mesh.run_for(5)
        mesh.kill("sat")
        mesh.run_for(60)
        mesh.client("ground").submit(job)
        mesh.client("ground").start_service("keeper", job)
    assert sum(line.endswith("may run it are gone: sat") for line in caplog.messages) == 2
