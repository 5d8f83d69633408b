"""A job replaces a lost sink that no neighbour reports, but waits for one that has a pass ahead."""

import pytest

from meshd.core import TrustRevoked
from meshd.routing.availability import Reachability
from meshd.routing.router import ISLAND_NODES_MAX
from protocols.types import SECOND
from tests.sim.sample_worlds import planned
from tests.stored_scenarios import violation_in

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    "scenario", ["sink-behind-a-revoked-neighbour", "sink-behind-a-destroyed-neighbour"]
)
def test_a_sink_whose_only_neighbour_is_lost_is_replaced(scenario: str) -> None:
    assert violation_in(scenario) == ""


def test_a_restart_does_not_forget_that_a_neighbour_was_revoked() -> None:
    assert violation_in("sink-behind-a-neighbour-revoked-before-a-restart") == ""


@pytest.mark.parametrize(
    ("contacts", "is_stranded"),
    [
        ([(1, 2, 0, 1_000)], True),
        ([(1, 2, 0, 1_000), (0, 2, 800, 900)], False),
        ([(1, 2, 0, 5), (1, 2, 800, 900)], False),
    ],
    ids=["no other contact", "a pass ahead", "between passes"],
)
def test_only_a_node_without_passes_is_stranded_by_a_revocation(contacts, is_stranded) -> None:
    world = planned((0, 1, 0, 1_000), *contacts)
    world.run_for(10 * SECOND)
    router = world.node("n0").router
    router.handle(TrustRevoked(world.host("n1").id, "revoked"), world.now)
    assert router.is_stranded(world.host("n2").id, world.now) == is_stranded


def test_a_sink_two_hops_behind_a_lost_node_is_replaced() -> None:
    assert violation_in("sink-two-hops-behind-a-destroyed-node") == ""


@pytest.mark.parametrize(
    ("near", "far", "later", "is_stranded"),
    [
        (3, 3, [], True),
        (3, 3, [(0, 6, 800, 900)], False),
        (1, 3, [], False),
        (ISLAND_NODES_MAX + 1, ISLAND_NODES_MAX, [], True),
        (ISLAND_NODES_MAX + 1, ISLAND_NODES_MAX + 1, [], False),
    ],
    ids=["an island", "a pass ahead", "the majority", "the largest island", "too many nodes"],
)
def test_a_small_group_behind_a_revoked_node_is_stranded(near, far, later, is_stranded) -> None:
    """The nodes form a line, with `near` of them before the revoked one and `far` behind it."""
    world = planned(*((n, n + 1, 0, 1_000) for n in range(near + far)), *later)
    world.run_for(10 * SECOND)
    router = world.node("n0").router
    router.handle(TrustRevoked(world.host(f"n{near}").id, "revoked"), world.now)
    assert router.is_stranded(world.host(f"n{near + 2}").id, world.now) == is_stranded


def test_a_node_is_out_of_reach_for_one_wait_after_a_pass_over_a_lost_neighbour() -> None:
    world = planned((0, 1, 0, 1_000), (1, 2, 0, 20), (1, 2, 800, 900))
    world.run_for(10 * SECOND)
    node = world.node("n0")
    node.router.handle(TrustRevoked(world.host("n1").id, "revoked"), world.now)
    times = (world.now + seconds * SECOND for seconds in (0, 120, 140))
    states = [node.context.absences.availability(world.host("n2").id, at).state for at in times]
    assert states == [Reachability.OUT_OF_REACH, Reachability.OUT_OF_REACH, Reachability.EXPECTED]


@pytest.mark.parametrize(
    "scenario",
    [
        "lost-sink-of-a-starved-job",
        "revoked-sink-of-a-starved-job",
        "sink-that-its-neighbours-forgot",
        "sink-whose-planned-link-never-came-up",
    ],
)
def test_a_lost_sink_is_replaced_without_a_verdict(scenario: str) -> None:
    assert violation_in(scenario) == ""
