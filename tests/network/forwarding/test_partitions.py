"""A node that has links, but no route to any of its seeds, dials them."""

import pytest

from meshd.core import BootstrapAddressChanged, RecordsLoaded, StandingLinkRequested
from meshd.network.forwarding import partitions
from meshd.orbits.contacts.plan import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from protocols.certificate import Revocations
from protocols.types import MINUTE, SECOND
from sim.world import World
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.sample_worlds import LIGHT, START


def triangle() -> World:
    """Return a world in which b and c have joined through their seed a, and are connected."""
    world = World(1, start=START, physics=ONE)
    seed, *others = map(world.add, "abc")
    world.start()
    for host in others:
        world.medium.add_cable(host.index, seed.index, LIGHT)
        world.inject(host, BootstrapAddressChanged(seed.id, seed.address))
    world.run_for(5 * SECOND)
    world.connect("b", "c")
    world.run_for(5 * SECOND)
    return world


def restart(world: World, *names: str) -> None:
    for name in names:
        world.kill(name)
    for name in names:
        world.restart(name)


def stranded() -> World:
    """Return that world after a has stopped, and b and c have restarted."""
    world = triangle()
    world.kill("a")
    restart(world, "b", "c")
    return world


def is_linked(world: World, name: str, other: str) -> bool:
    return world.node(name).neighbours.ready_link(world.host(other).id) is not None


def is_whole(world: World, seed: str = "a") -> bool:
    return is_linked(world, "b", seed) or is_linked(world, "c", seed)


def seconds_of_dialling(world: World, name: str, seed: str, seconds: int) -> int:
    """Run the world, and return for how many of the seconds a node wanted a link to its seed."""
    count = 0
    for _ in range(seconds):
        world.run_for(SECOND)
        count += world.node(name).neighbours.wants_standing_link(world.host(seed).id)
    return count


@pytest.mark.parametrize("names", ["bc", "a", "abc"])
def test_two_linked_nodes_return_to_their_seed_after_a_restart(names: str) -> None:
    world = triangle()
    restart(world, *names)
    world.run_for(25 * SECOND)
    assert is_whole(world)


def test_a_dead_seed_is_dialled_rarely_and_found_when_it_returns() -> None:
    world = stranded()
    world.run_for(8 * MINUTE)
    assert 0 < seconds_of_dialling(world, "b", "a", 300) <= 21
    world.restart("a")
    world.run_for(5 * MINUTE)
    assert is_whole(world)


def test_a_route_to_the_seed_is_enough() -> None:
    world = triangle()
    world.connect("c", "a")
    restart(world, "b")
    assert seconds_of_dialling(world, "b", "a", 60) == 0


@pytest.mark.parametrize("ends", [("ba", "ca"), ("ab", "ac")])
def test_a_disconnected_seed_is_dialled_only_once_it_is_added_again(ends: tuple[str, str]) -> None:
    world = triangle()
    seed = world.host("a")
    for name, other in ends:
        request = StandingLinkRequested(world.host(other).id, "", wanted=False)
        world.inject(world.host(name), request)
    world.run_for(MINUTE)
    assert not is_whole(world)
    world.inject(world.host("b"), BootstrapAddressChanged(seed.id, seed.address))
    world.run_for(MINUTE)
    assert is_linked(world, "b", "a")


def test_a_revoked_seed_gets_no_link() -> None:
    world = triangle()
    revocation = operator_says(world, Revocations((serial_of(world.host("a")),)))
    world.inject(world.host("b"), RecordsLoaded((revocation,)))
    world.run_for(SECOND)
    restart(world, "b", "c")
    for _ in range(60):
        world.run_for(SECOND)
        assert not is_whole(world)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_the_replacement_of_a_seed_is_linked_and_ends_the_search(has_restarted: bool) -> None:
    world = stranded() if has_restarted else triangle()
    world.medium.add_cable(world.host("b").index, world.add("new").index, LIGHT)
    world.replace_node("a", "new")
    world.start("new")
    world.run_for(MINUTE)
    assert is_linked(world, "b", "new")
    assert world.node("b").bootstrap.next_deadline() is None


def test_a_node_in_a_lattice_does_not_check(monkeypatch: pytest.MonkeyPatch) -> None:
    world = triangle()
    monkeypatch.setattr(PlanRouter, "gossip_hops", 2)
    restart(world, "b", "c")
    assert seconds_of_dialling(world, "b", "a", 30) == 0


def fleet(*contacts: tuple[int, int, int, int]) -> World:
    """Return a world in which n0 has joined through n1, and has the seed n2, which has not started.

    Each contact is (a, b, from s, to s). A cable lets n0 dial its seed at any time.
    """
    rows = [(a, b, START + begin * SECOND, START + end * SECOND) for a, b, begin, end in contacts]
    plan = plan_from_contacts(["satellite"] * 3, rows, LIGHT, (START, START + 2_000 * SECOND))
    world = World(1, plan, physics=ONE)
    sat, _ = (world.add(name, name) for name in ("n0", "n1"))
    world.start()
    world.run_for(5 * SECOND)
    seed = world.add("n2", "n2")
    world.medium.add_cable(sat.index, seed.index, LIGHT)
    world.inject(sat, BootstrapAddressChanged(seed.id, seed.address))
    return world


def test_a_fleet_waits_for_a_pass_to_bring_news_of_its_seed(monkeypatch) -> None:
    monkeypatch.setattr(partitions, "JOINED_CHECK_NS", 10 * SECOND)
    world = fleet((0, 1, 0, 2_000))
    assert seconds_of_dialling(world, "n0", "n2", 90) == 0


def test_a_fleet_that_knows_no_seed_dials_it_once_and_then_follows_the_plan(monkeypatch) -> None:
    monkeypatch.setattr(partitions, "JOINED_CHECK_NS", 10 * SECOND)
    monkeypatch.setattr(partitions, "JOINED_PATIENCE_NS", 20 * SECOND)
    world = fleet((0, 1, 0, 2_000), (0, 2, 1_500, 1_600))
    world.start("n2")
    assert 0 < seconds_of_dialling(world, "n0", "n2", 180) <= 12
    assert world.host("n2").id in world.node("n0").cluster.directory.members


def test_a_node_with_a_standing_link_dials_no_seed_in_a_gap(monkeypatch) -> None:
    monkeypatch.setattr(partitions, "JOINED_CHECK_NS", 10 * SECOND)
    monkeypatch.setattr(partitions, "JOINED_PATIENCE_NS", 20 * SECOND)
    world = fleet((0, 1, 0, 45))
    world.add("desk")
    world.start("desk")
    world.connect("n0", "desk")
    assert seconds_of_dialling(world, "n0", "n2", 41) > 0
    assert seconds_of_dialling(world, "n0", "n2", 120) == 0
