"""A node's conditions follow its presence and its verdict, and bar the roles of their rows."""

import pytest

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import NodeCondition, Role
from meshd.cluster.directory import FORMER_NAMES_MAX
from meshd.core.roster import Member, Roster
from protocols.features import DRAINED, NODE_FEATURES, SICK
from protocols.record import Presence
from protocols.types import NodeId

ME = NodeId("me")
A = NodeId("a")
B = NodeId("b")


def member(node: NodeId, *features: str, at: int = 0) -> Member:
    return Member(node, Presence(node, "", (), features=(*NODE_FEATURES, *features)), at)


@pytest.mark.parametrize("condition", NodeCondition)
def test_each_condition_is_learned_in_one_way(condition: NodeCondition) -> None:
    rule = condition.rule
    assert sum(map(bool, (rule.is_announced, rule.verdict, rule.is_planned))) == 1


def test_conditions_follow_the_latest_presence() -> None:
    cluster = Cluster(ME)
    assert cluster.conditions(A, 0) == set()
    cluster.directory.update(member(A, SICK, DRAINED))
    assert cluster.conditions(A) == {NodeCondition.SICK, NodeCondition.DRAINED}
    cluster.directory.update(member(A, DRAINED, at=1))
    assert (cluster.conditions(A), cluster.directory.drained) == ({NodeCondition.DRAINED}, {A})
    cluster.directory.remove(A)
    assert (cluster.conditions(A), cluster.directory.drained) == (set(), set())


def test_the_names_of_the_members_that_were_removed_last_are_kept() -> None:
    directory = Cluster(ME).directory
    nodes = [NodeId(f"node-{number}") for number in range(FORMER_NAMES_MAX + 1)]
    for node in nodes:
        directory.update(member(node))
        directory.remove(node)
    assert directory.former_names == {node: node for node in nodes[1:]}


def test_a_presence_overrides_a_shared_roster_only_for_the_node_that_has_it() -> None:
    roster = Roster("", {}, {A: member(A, DRAINED), B: member(B)}, {})
    informed = Cluster(ME).directory
    other = Cluster(ME).directory
    informed.update(member(B, DRAINED, at=1))
    informed.load_roster(roster)
    informed.update(member(A, at=1))
    other.load_roster(roster)
    assert (informed.drained, other.drained) == ({B}, {A})
    informed.remove(A)
    assert informed.drained == {A, B}


def test_a_condition_bars_only_the_roles_of_its_row() -> None:
    cluster = Cluster(ME)
    cluster.directory.update(member(A))
    cluster.directory.verdicts[A] = "suspect"
    assert cluster.obstacle(A, Role.GUARDIAN) is NodeCondition.SUSPECTED
    assert cluster.obstacle(A, Role.SINK) is None
    assert cluster.directory.announced_obstacle(A, Role.GUARDIAN) is None
    cluster.directory.update(Member(A, Presence(A, "", ()), 1))
    assert cluster.obstacle(A, Role.SINK) is NodeCondition.TOO_OLD
