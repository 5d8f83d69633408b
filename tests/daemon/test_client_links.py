"""Tests of the clients' calls for links, routes and events, against real daemons."""

from dataclasses import replace

import pytest
import trio

from meshd.cli.doctor import _links
from meshd.client import AsyncMesh, Job, Mesh, MeshError
from meshd.client.connection import Client
from meshd.core import BootstrapAddressChanged
from meshd.host.adapters.address import validate_address
from tests.daemon.conftest import DaemonGroup, until

pytestmark = pytest.mark.long


async def test_a_client_makes_measures_and_removes_a_link(group: DaemonGroup) -> None:
    a = await group.up("a")
    b = await group.up("b")
    client = AsyncMesh(a.home)
    assert (await client.connect(b.addresses[0]))["node"] == b.identity.node_id
    await until(
        lambda: all([n.reachable for n in d.api.nodes.nodes()] == [True] * 2 for d in (a, b))
    )
    assert [peer["name"] for peer in await client.peers()] == ["b"]
    assert (await client.ping("b", 2, interval_s=0))["received"] == 2
    route = await client.route("a", "b", explain=True, at=None)
    assert (route["path"], route["full_links"]) == (["a", "b"], [])
    assert route["one_way_ms"] > 0
    with pytest.raises(MeshError, match="colour"):
        await client.route("a", "b", colour="red")

    answer = await AsyncMesh(b.home).disconnect("a")
    assert (answer["linked"], answer["warning"]) == (False, None)
    await until(lambda: not a.node.neighbours.standing_links() and not a.api.nodes.peers())
    assert (await client.status())["links_down"] == []
    events = await trio.to_thread.run_sync(list, Mesh(a.home).events())
    assert {"link-up", "link-down"} <= {row["event"] for row in events}


@pytest.mark.parametrize("victim", ["a", "b"])
async def test_either_end_reports_a_lost_link_until_it_is_removed(
    group: DaemonGroup, victim: str
) -> None:
    group.fleet.shared = replace(group.shared, standalone=True)
    a = await group.up("a")
    b = await group.up("b")
    group.join(a, b)
    survivor = b if victim == "a" else a
    await until(lambda: survivor.api.nodes.status().members == 2)
    await group.kill(victim)
    await until(lambda: bool(survivor.api.nodes.status().links_down))
    client = AsyncMesh(survivor.home)
    (finding,) = _links(await client.status())
    assert f"the link to {victim} has been down since 2" in str(finding)
    was_dialled = bool(list(survivor.node.neighbours.callers))
    answer = await client.disconnect(victim)
    assert answer["was_wanted"]
    assert ("if it bootstraps from here" in str(answer["warning"])) == was_dialled
    assert (await client.status())["links_down"] == []


async def test_a_cancelled_follower_of_events_frees_its_place(group: DaemonGroup) -> None:
    a = await group.up("a")

    def subscribers() -> int:
        return sum(map(len, a.driver._subscriptions.values()))

    async def follow() -> None:
        async for _ in AsyncMesh(a.home).events(follow=True):
            pass

    before = subscribers()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        await until(lambda: subscribers() > before)
        nursery.cancel_scope.cancel()
    await until(lambda: subscribers() == before)


@pytest.mark.extended
async def test_a_seed_warns_that_a_disconnected_node_returns_and_it_does(
    group: DaemonGroup,
) -> None:
    group.fleet.shared = replace(group.shared, standalone=True)
    a = await group.up("a")
    seed = await group.up("seed")
    a.driver.post(BootstrapAddressChanged(*validate_address(seed.addresses[0])))
    await until(lambda: seed.api.nodes.status().members == 2)
    answer = await AsyncMesh(seed.home).disconnect("a")
    assert "a bootstraps from here, and will dial again" in answer["warning"]
    assert f"meshd bootstrap rm {seed.identity.node_id}" in answer["warning"]
    await until(lambda: seed.node.neighbours.ready_link(a.identity.node_id) is not None)


async def test_a_follower_of_events_is_told_that_its_daemon_has_died(group: DaemonGroup) -> None:
    a = await group.up("a")
    b = await group.up("b")
    group.join(a, b)
    events = AsyncMesh(a.home).events(follow=True)
    await anext(events)
    await group.kill("a")
    with pytest.raises(MeshError, match="its response was cut off") as failure:
        _ = [event async for event in events]
    assert failure.value.code == "daemon-gone"


async def test_a_run_whose_response_is_empty_reports_its_daemon(group: DaemonGroup, monkeypatch):
    a = await group.up("a")
    monkeypatch.setattr(Client, "lines_of", lambda client, path, **body: iter(()))
    with pytest.raises(MeshError, match="may have accepted the job") as failure:
        await trio.to_thread.run_sync(Mesh(a.home).run, Job(command=["true"]))
    assert failure.value.code == "daemon-gone"
