"""Temporary faults delay a job, and cost it neither a retry nor a second run."""

import pytest

from sim import Simulation

LINE = {
    "members": ["a", "b", "c"],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "1h",
    "sample_every": "1h",
}


@pytest.mark.long
def test_a_job_outlasts_a_reboot_of_the_relay_to_its_input():
    with Simulation(LINE) as mesh:
        mesh.run_until(5)
        mesh.do("publish", source="c", name="raw/1")
        mesh.run_until(10)
        mesh.do("kill", nodes="b", lasting=240)
        mesh.run_until(30)
        name = mesh.submit("a", "a", published="raw/*", on="a", estimate_s=1, deadline_s=86400)
        mesh.run_until(330)
        assert mesh.job(name).status == "completed"


def submit_with_two_copies(mesh: Simulation, source: str, **keys: object) -> str:
    keys |= {"shards": 1, "estimate_s": 2, "deadline_s": 86400, "operator": "any"}
    return mesh.submit(source, source, publish="tiles", publish_copies=2, **keys)


def runs_of(mesh: Simulation, name: str) -> int:
    return sum(step.what == "finished" for step in mesh.job(name).steps)


@pytest.mark.long
@pytest.mark.parametrize(("source", "runs"), [("a", 1), ("b", 2)])
def test_a_finished_run_waits_while_the_only_pair_is_parted(source, runs):
    """One operator has a and c, and another has only b."""
    with Simulation(LINE | {"node": {"operators": 2}}) as mesh:
        mesh.run_until(10)
        mesh.do("partition", nodes="c")
        mesh.run_until(40)
        name = submit_with_two_copies(mesh, source)
        mesh.run_until(300)
        assert runs_of(mesh, name) == 1
        mesh.do("heal")
        mesh.run_for(90)
        assert (mesh.job(name).status, runs_of(mesh, name)) == ("completed", runs)


@pytest.mark.long
def test_a_run_whose_second_holder_stays_away_moves_to_another_pair():
    cables = [{"between": ["b", name]} for name in "acd"]
    star = {"members": list("abcd"), "cables": cables, "node": {"operators": 2}}
    with Simulation(LINE | star) as mesh:
        mesh.run_until(10)
        mesh.do("kill", nodes="c")
        mesh.run_until(40)
        name = submit_with_two_copies(mesh, "a")
        mesh.run_until(200)
        assert (mesh.job(name).status, runs_of(mesh, name)) == ("completed", 2)
