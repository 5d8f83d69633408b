"""Tests what a user is told about a job whose guardians have changed."""

from collections.abc import Iterator

import pytest

from meshd.client import Job, Placement
from meshd.daemon.handlers.jobs import LOG_LOSSES
from meshd.node.requests.job_acceptance import durability_warnings
from meshd.scheduler.jobs.guardian.acceptance import Durability
from sim import Simulation

pytestmark = pytest.mark.long


@pytest.fixture
def mesh() -> Iterator[Simulation]:
    """Yield three nodes that guard the job x, which was submitted to a."""
    cables = [{"between": list(pair)} for pair in ("ab", "bc", "ca")]
    scenario = {"members": ["a", "b", "c"], "cables": cables, "duration": "10m"}
    command = ["sh", "-c", "echo note >&2"]
    with Simulation(scenario, allow_commands=True) as mesh:
        mesh.run_for(5)
        job = Job(command=command, estimate_s=55, placement=Placement(nodes=["b"]))
        mesh.client("a").submit(job, "x", strict=True)
        yield mesh


def test_the_log_names_the_new_coordinator_once_which_says_what_it_lacks(
    mesh: Simulation, caplog
) -> None:
    mesh.do("kill", nodes="a", lasting=40)
    mesh.run_for(45)
    client = mesh.client("a")
    leader = client.job("x")["guardians"][0]
    for follow in (True, False):
        caplog.clear()
        assert not list(client.logs("x", follow=follow))
        assert "note" in str(list(mesh.client(leader).logs("x")))
        assert caplog.messages == [
            f"x is led by {leader}; read its log there, with: meshd job logs x",
            LOG_LOSSES["takeover"],
        ]
        mesh.run_for(60)


def test_a_job_on_enough_disks_is_not_said_to_lack_guardians(mesh: Simulation) -> None:
    (view,) = mesh._run.mesh.world.node("a").scheduler.catalogue.named("x")
    (warning,) = durability_warnings(view, Durability(3, 3, is_settled=False))
    assert warning.startswith("x is on 3 disks, but its set of guardians is not confirmed yet")
