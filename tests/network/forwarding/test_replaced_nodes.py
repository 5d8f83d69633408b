"""A node that answers at another's address is accepted if a trusted operator has certified it."""

from dataclasses import replace

import pytest

import protocols
from meshd.core import (
    BootstrapAddressChanged,
    FrameReceived,
    LinkFailed,
    LinkUp,
    Persist,
    RecordsLoaded,
    StandingLinkRequested,
    Started,
    TimerFired,
)
from meshd.network.forwarding import bootstrap
from meshd.network.forwarding.neighbours import Neighbours
from meshd.orbits.contacts.plan import plan_from_contacts
from protocols.certificate import Revocations
from protocols.link import Bye
from protocols.types import MINUTE, SECOND, LinkId, NodeId
from sim.invariants.invariant import Violation
from sim.world import World
from tests.core.trust.trust_policies import Authority, open_trust
from tests.routing.new_routers import router_and_cluster
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.sample_worlds import LIGHT, START

ME = NodeId("me")


def ground(role: str) -> World:
    """Return a world in which "sat" has linked to "old", and has a cable to the stopped "new"."""
    world = World(1, start=START, physics=ONE)
    sat, old, new = map(world.add, ("sat", "old", "new"))
    world.start("sat", "old")
    world.medium.add_cable(sat.index, new.index, LIGHT)
    if role == "pinned":
        world.connect("sat", "old")
    else:
        world.medium.add_cable(sat.index, old.index, LIGHT)
        world.inject(sat, BootstrapAddressChanged(old.id, old.address))
    world.run_for(10 * SECOND)
    assert is_linked(world, "sat", "old")
    if role == "former":
        world.inject(sat, BootstrapAddressChanged(old.id, "", wanted=False))
        world.run_for(SECOND)
        world.kill("sat")
        world.restart("sat")
    return world


def is_linked(world: World, name: str, other: str) -> bool:
    return world.node(name).neighbours.ready_link(world.host(other).id) is not None


def replace_station(world: World) -> None:
    world.replace_node("old", "new")
    world.start("new")
    world.run_for(2 * MINUTE)


@pytest.mark.parametrize("role", ["seed", "former"])
def test_a_certified_replacement_is_linked_also_after_a_restart(role: str) -> None:
    world = ground(role)
    replace_station(world)
    assert is_linked(world, "sat", "new") and world.recorder.notes["node-replaced"] == 1
    assert not world.node("sat").neighbours.wants_standing_link(world.host("old").id)
    revocation = operator_says(world, Revocations((serial_of(world.host("old")),)))
    world.inject(world.host("new"), RecordsLoaded((revocation,)))
    world.run_for(5 * SECOND)
    world.kill("sat")
    world.restart("sat")
    world.run_for(2 * MINUTE)
    assert is_linked(world, "sat", "new")


def test_a_link_that_a_user_has_made_keeps_its_key() -> None:
    world = ground("pinned")
    replace_station(world)
    assert not is_linked(world, "sat", "new")


def test_the_invariant_catches_a_node_that_ignores_the_pin(monkeypatch) -> None:
    def follow(self, old, new, address, now):
        return [StandingLinkRequested(new, address, keep=False)]

    monkeypatch.setattr(bootstrap.Bootstrap, "_try_replacement", follow)
    with pytest.raises(Violation, match="a user's link keeps its key"):
        replace_station(ground("pinned"))


@pytest.mark.parametrize("kind", ["foreign", "borrowed", "revoked"])
def test_a_stranger_at_the_address_gains_nothing_and_does_not_block_it(kind: str) -> None:
    world = ground("seed")
    sat, old, new = map(world.host, ("sat", "old", "new"))
    shown = {
        "foreign": Authority(NodeId("other")).certify(new.id),
        "borrowed": old.config.trust.certificate,
        "revoked": new.config.trust.certificate,
    }
    new.config = replace(new.config, trust=replace(new.config.trust, certificate=shown[kind]))
    if kind == "revoked":
        world.inject(sat, RecordsLoaded((operator_says(world, Revocations((serial_of(new),))),)))
    replace_station(world)
    assert not is_linked(world, "sat", "new") and not world.recorder.notes["node-replaced"]
    assert not any(new.id in key for key in sat.rows)
    world.medium.add_cable(sat.index, world.add("third").index, LIGHT)
    world.replace_node("old", "third")
    world.start("third")
    world.run_for(2 * MINUTE)
    assert is_linked(world, "sat", "third")
    assert not world.node("sat").neighbours.wants_standing_link(new.id)


@pytest.mark.parametrize("has_laser", [False, True])
def test_a_new_station_takes_over_the_passes_of_the_old_one(has_laser: bool) -> None:
    spans = [(0, 1, 0, 100), (0, 1, 600, 800), (0, 1, 1_400, 1_600)]
    spans += [(0, 2, 0, 2_000)] if has_laser else []
    rows = [(a, b, START + begin * SECOND, START + end * SECOND) for a, b, begin, end in spans]
    plan = plan_from_contacts(["satellite"] * 3, rows, LIGHT, (START, START + 2_000 * SECOND))
    world = World(1, plan, physics=ONE)
    sat, old, _ = (world.add(name, name) for name in ("n0", "n1", "n2"))
    world.start()
    world.inject(sat, BootstrapAddressChanged(old.id, old.address))
    world.run_for(300 * SECOND)
    world.add("new", "n1")
    world.replace_node("n1", "new")
    world.start("new")
    for at_s, expected in ((790, True), (1_100, False), (1_420, True)):
        world.run_until(START + at_s * SECOND)
        assert is_linked(world, "n0", "new") == expected, at_s
    assert not world.node("n0").neighbours.standing_links()


def searching(*seeds: str) -> bootstrap.Bootstrap:
    neighbours = Neighbours(ME, "me", *router_and_cluster(ME), open_trust(ME))
    machine = bootstrap.Bootstrap(neighbours, tuple((NodeId(each), "/at") for each in seeds))
    machine.handle(Started(), START)
    machine.handle(TimerFired(), START + bootstrap.SEARCH_AFTER_NS)
    return machine


def answer(machine: bootstrap.Bootstrap, old: str, new: str) -> list:
    failed = LinkFailed(NodeId(old), "id-mismatch", "", (NodeId(new), "/at"))
    return machine.handle(failed, START + 3 * SECOND)


def test_replacements_are_bounded_and_never_this_node(monkeypatch) -> None:
    monkeypatch.setattr(bootstrap, "REPLACEMENTS_MAX", 2)
    machine = searching("A", "B", "C")
    assert answer(machine, "A", ME) == answer(machine, "no seed", "X") == []
    assert answer(machine, "A", "X") == [StandingLinkRequested(NodeId("X"), "/at", keep=False)]
    assert answer(machine, "A", "Y") == []
    assert answer(machine, "B", "Y") != []
    assert answer(machine, "C", "Z") == []


def test_a_stranger_that_says_goodbye_leaves_no_row() -> None:
    neighbours = Neighbours(ME, "me", *router_and_cluster(ME), open_trust(ME))
    neighbours.handle(Started(), START)
    neighbours.handle(StandingLinkRequested(NodeId("X"), "/at", keep=False), START)
    neighbours.handle(LinkUp(LinkId(1), NodeId("X"), True, "/at"), START)
    bye = FrameReceived(LinkId(1), protocols.LINK.encode(Bye("disconnected", "")))
    assert not any(isinstance(effect, Persist) for effect in neighbours.handle(bye, START))
