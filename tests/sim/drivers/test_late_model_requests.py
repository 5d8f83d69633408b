"""A simulated node does not begin a change whose client has given up."""

from collections.abc import Iterator

import pytest
import trio

from meshd.client import AsyncMesh, Job, MeshError
from sim import Simulation

pytestmark = pytest.mark.long

NOTES = Job(command=["sh", "-c", 'cat; printf %s "$@"', "notes"])


@pytest.fixture
def mesh() -> Iterator[Simulation]:
    names = ["a", "b", "c", "d"]
    cables = [{"between": [x, y]} for x in names for y in names if x < y]
    scenario = {"members": names, "cables": cables, "duration": "10m"}
    with Simulation(scenario, allow_commands=True) as simulation:
        simulation.run_for(5)
        yield simulation


def abandon(mesh: Simulation, *calls) -> None:
    """Make calls at node a, and give each up after a second."""
    given_up = []

    async def program(client: AsyncMesh) -> None:
        for call in calls:
            with trio.move_on_after(1) as timeout:
                await call(client)
            given_up.append(timeout.cancelled_caught)

    mesh.spawn("a", program)
    mesh.run_for(len(calls) + 1)
    assert given_up == [True] * len(calls)


def test_a_stop_that_has_timed_out_spares_a_successor(mesh):
    client = mesh.client("b")
    client.start_service("desk", NOTES, every_s=600, guardians=3)
    mesh.run_for(10)
    mesh.do("pause", nodes="a", lasting=240)
    with pytest.raises(MeshError, match="if it has begun the request"):
        mesh.client("a").stop_service("desk")

    client.stop_service("desk")
    second = client.start_service("desk", NOTES, every_s=600, guardians=3)
    mesh.run_for(120)
    assert client.service(second["address"])["status"] == "running"


def test_a_paused_node_begins_only_the_changes_that_are_still_awaited(mesh):
    client = mesh.client("a")
    client.start_service("desk", NOTES, every_s=600, guardians=1)
    mesh.do("pause", nodes="a", lasting=10)
    resumed_s = mesh.now_s + 10
    abandon(
        mesh,
        lambda a: a.ask_service("desk", "abandoned"),
        lambda a: a.send("a", b"abandoned"),
        lambda a: a.publish("abandoned", b""),
        lambda a: a.start_resident("abandoned", ["true"], on="b"),
    )
    client.send("a", b"awaited")
    assert mesh.now_s == pytest.approx(resumed_s, abs=0.1)
    assert client.ask_service("desk", "awaited")["text"] == "awaited"
    assert [letter.body for letter in client.read(count=9)] == [b"awaited"]
    assert client.files()["files"] == client.residents() == []


def test_a_request_that_is_abandoned_during_the_search_for_its_service_is_not_sent(mesh):
    mesh.do("pause", nodes="a")
    mesh.run_for(40)
    started = mesh.client("b").start_service("desk", NOTES, every_s=600, guardians=3)
    assert "a" not in started["guardians"]
    mesh.do("resume", nodes="a")
    mesh.run_for(40)
    mesh.do("pause", nodes=["b", "c", "d"], lasting=2.5)
    abandon(mesh, lambda a: a.ask_service("desk", "abandoned"))
    mesh.run_for(30)
    assert mesh.client("a").ask_service("desk", "awaited")["text"] == "awaited"


@pytest.mark.extended
def test_a_paused_daemon_of_the_real_driver_drops_an_abandoned_change():
    with Simulation({"members": ["a"], "duration": "2m"}, driver="real") as mesh:
        mesh.do("pause", nodes="a")
        abandon(mesh, lambda a: a.send("a", b"abandoned"))
        mesh.do("resume", nodes="a")
        mesh.client("a").send("a", b"awaited")
        assert [letter.body for letter in mesh.client("a").read(count=9)] == [b"awaited"]
