"""A standing link counts only while neither of its ends denies it."""

import pytest

from meshd.core import LinkLost, LinkReady, StandingLinkRequested, StatementAccepted
from meshd.network.gossip.link_state_pacing import LinkChange, LinkStatePacing
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.router import Router
from protocols.bounds import STANDING_MAX
from protocols.record import LinkState, Presence, StandingLink
from protocols.tag import tag_of
from protocols.types import HOUR, MILLISECOND, SECOND, LinkId, NodeId
from sim.invariants.invariant import Violation
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from sim.world_options import WorldOptions
from tests.mutants.hunt import MUTANTS
from tests.routing.new_routers import router_and_cluster
from tests.sim.lattice_worlds import RING, lattice_and_plan, mesh
from tests.sim.sample_worlds import IDLE, WORKER

ME, A, B, C = map(NodeId, ("me", "a", "b", "c"))


def listing(*peers: str) -> LinkState:
    return LinkState(tuple(StandingLink(tag_of(NodeId(peer)), 5) for peer in peers), ())


def router_with(**states: LinkState) -> Router:
    router, _ = router_and_cluster(ME)
    for node in (ME, A, B):
        router.handle(StatementAccepted(node, Presence(node, "", ()), 0), 0)
    for node, state in states.items():
        router.handle(StatementAccepted(NodeId(node), state, 0), 0)
    return router


@pytest.mark.parametrize(
    ("states", "counts"),
    [
        ({"b": listing("a")}, True),
        ({}, True),
        ({"b": listing(*map(str, range(STANDING_MAX)))}, True),
        ({"b": listing()}, False),
        ({"b": listing("c")}, False),
    ],
    ids=["confirmed", "unknown", "truncated", "withdrawn", "moved"],
)
def test_a_link_counts_unless_its_other_end_denies_it(states, counts) -> None:
    router = router_with(a=listing("b"), **states)
    assert (router.predict(A, B, 0) is not None) == counts


def test_a_node_believes_only_itself_about_its_own_links() -> None:
    router = router_with(a=listing("me"), b=listing())
    assert router.predict(A, ME, 0) is None
    router.handle(LinkReady(LinkId(1), A, False, 5), 0)
    router.handle(LinkReady(LinkId(2), B, False, 5), 0)
    assert router.predict(A, B, 0).path == (A, ME, B)
    router.handle(LinkLost(LinkId(1), A, False, "disconnected"), 0)
    assert router.predict(A, ME, 0) is None


def test_a_standing_link_is_withdrawn_when_a_planned_standby_takes_over() -> None:
    router = router_with()
    router.handle(LinkReady(LinkId(1), A, False, 5), 0)
    published, _ = router.handle(LinkReady(LinkId(2), A, True, 5), 0)
    assert published.body == listing()


def test_a_denied_link_still_shows_whom_its_author_expects_to_watch_it() -> None:
    router = router_with(a=listing("b"), b=listing())
    assert (router.peers_of(A, 0), router.peers_of(B, 0)) == ([B], [])


@pytest.mark.parametrize(
    ("before", "change"),
    [((), LinkChange.OPENED), (("c",), LinkChange.OPENED), (("me",), LinkChange.ADDED)],
)
def test_the_report_that_makes_a_node_reachable_again_is_relayed_promptly(before, change) -> None:
    pacing = LinkStatePacing()
    for node, peers in ((C, ("b",)), (ME, ("a", "b")), (A, before), (B, ("a", "c", "me"))):
        pacing.change(node, listing(*peers))
    assert pacing.change(A, listing(*before, "b")) is change


# --- whole nodes ----------------------------------------------------------------------------------


def link_briefly(world: World, name: str, hub: str) -> None:
    """Link a node to a hub and close the link again, before the node can withdraw its report."""
    world.connect(name, hub)
    world.run_for(3 * SECOND)
    world.send(name, hub)  # In a lattice, this leaves the hub a cached path.
    world.run_for(SECOND)
    world.inject(world.host(name), StandingLinkRequested(world.host(hub).id, "", wanted=False))
    world.run_for(3 * SECOND)


def fleet(passes, dark: str) -> World:
    """Return a fleet whose node `dark` has had a link to the station G.

    The passes are (a, b, start, end) in seconds. Stations have capital names.
    """
    names = sorted({name for each in passes for name in each[:2]})
    kinds = ["ground" if name.isupper() else "satellite" for name in names]
    rows = [(names.index(a), names.index(b), s * SECOND, e * SECOND) for a, b, s, e in passes]
    plan = plan_from_contacts(kinds, rows, 3 * MILLISECOND, (0, 2 * HOUR), names)
    world = World(1, plan, physics=WorldOptions(roster="all", check_invariants=True))
    for name in names:
        world.add(name, name, IDLE if name.isupper() else WORKER)
    world.start()
    link_briefly(world, dark, "G")
    return world


def predicted_s(world: World, at: str, source: str, destination: str) -> int:
    ends = world.host(source).id, world.host(destination).id
    return world.node(at).router.predict(*ends, world.now).arrive // SECOND


RELAYED = [("G", "s", 20, 60), ("H", "s", 200, 240), ("G", "s", 400, 440)]
"""Passes in which a packet from H reaches G at 400 s."""


@pytest.mark.long
@pytest.mark.parametrize("restarted", ["", "G", "s"])
def test_a_route_waits_for_the_satellite_also_after_a_restart(restarted) -> None:
    world = fleet(RELAYED, "H")
    world.run_until(30 * SECOND)
    if restarted:
        world.kill(restarted)
        world.restart(restarted)
    world.run_until(70 * SECOND)
    assert [predicted_s(world, name, "H", "G") for name in "GHs"] == [400] * 3


@pytest.mark.long
def test_a_packet_is_not_carried_to_the_end_of_a_false_link() -> None:
    learning = [("G", "t", 10, 40), ("X", "t", 60, 90)]
    wrong = [("X", "s", 100, 130), ("H", "s", 200, 230), ("G", "s", 900, 930)]
    right = [("X", "t", 300, 330), ("G", "t", 400, 430)]
    world = fleet([("G", "s", 10, 40), *learning, *wrong, *right], "H")
    world.run_until(95 * SECOND)
    packet = world.send("X", "G", lifetime_ns=HOUR)
    world.run_until(1_000 * SECOND)
    assert world.recorder.sent[packet].arrived_at // SECOND == 400


@pytest.mark.long
def test_a_shard_goes_to_the_satellite_whose_result_can_really_return_first() -> None:
    passes = [("G", "s", 20, 60), ("G", "s", 3_000, 3_060)]
    world = fleet([*passes, ("G", "t", 100, 400)], "s")
    job = submit_job(world, Submit(source="G", sink="G", shards=1, estimate_s=90.0))
    world.run_until(400 * SECOND)
    assert list(world.recorder.jobs[job].endings) == ["completed"]


@pytest.mark.long
def test_a_lattice_drops_a_link_that_one_end_denies() -> None:
    names = lattice_and_plan(RING)[1].names[:2]
    world = mesh(names, RING)
    world.add("wired", "", IDLE)
    world.start("wired")
    link_briefly(world, "wired", names[0])
    ends = world.host("wired").id, world.host(names[0]).id
    for name in names:
        assert world.node(name).router.predict(*ends, world.now) is None


@pytest.mark.long
def test_the_invariant_finds_the_false_link() -> None:
    with MUTANTS["false-link"].plant(), pytest.raises(Violation, match="plan and cables"):
        fleet(RELAYED, "H").run_until(70 * SECOND)
