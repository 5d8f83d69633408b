"""The table of conditions lists exactly the roles that a node in a simulated mesh does not get."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from meshd.apps.serving.logic.coverage import CoverageReader
from meshd.cluster.conditions import NodeCondition, Role
from meshd.cluster.outages import Departure
from meshd.core import DrainChanged, StoreChanged
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.replicas import choose_replicas
from protocols.features import OLDEST_PEER
from protocols.outage import PlannedOutage
from protocols.types import HOUR, MINUTE, SECOND
from sim.world import World
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of
from tests.sim.operator_steps import announce_outage


def roll_back(world: World) -> None:
    host = world.host("b")
    world.kill("b")
    features = tuple(each for each in host.config.features if each != OLDEST_PEER)
    host.config = replace(host.config, features=features)
    world.restart("b")
    world.run_for(6 * SECOND)


def announce(world: World, event: DrainChanged | StoreChanged) -> None:
    world.inject(world.host("b"), event)
    world.run_for(3 * SECOND)


def judge(world: World, verdict: str) -> None:
    """Give a verdict on a node that is alive, as happens behind a failed relay."""
    world.node("a").cluster.directory.verdicts[world.host("b").id] = verdict


def plan_outage(world: World) -> None:
    announce_outage(world, "b", PlannedOutage(world.now + 30 * SECOND, world.now + HOUR))
    world.run_for(3 * SECOND)


def retire(world: World) -> None:
    departure = Departure("site", world.now + 30 * SECOND, world.now + MINUTE, world.now + HOUR)
    world.node("a").cluster.outages.set_departures({world.host("b").id: departure}, world.now)


CAUSES: dict[NodeCondition, Callable[[World], None]] = {
    NodeCondition.TOO_OLD: roll_back,
    NodeCondition.DRAINED: lambda world: announce(world, DrainChanged(drained=True)),
    NodeCondition.SICK: lambda world: announce(world, StoreChanged("disk-full")),
    NodeCondition.SUSPECTED: lambda world: judge(world, "suspect"),
    NodeCondition.GONE: lambda world: judge(world, "gone"),
    NodeCondition.LEAVING: plan_outage,
    NodeCondition.RETIRING: retire,
}
"""How to bring the node b into each condition, as the node a sees it."""


def missed_roles(world: World) -> set[Role]:
    """Return the roles that b cannot get from a, by asking the code that decides on each."""
    node = world.node("a")
    cluster = node.cluster
    loads = node.scheduler.loads
    a = world.host("a").id
    b = world.host("b").id
    now = world.now
    models = CoverageReader(a, node.router, cluster, loads, None)
    guardians = choose_replicas(node.router, cluster, loads, a, (), now + MINUTE, now)
    takes_orders = not world.node("b").scheduler.runner.child_refusal(a)
    constraints = PlacementConstraints(cluster)
    may_get = {
        Role.JOB_NODE: not constraints.permanent_reasons(spec_of(world, "a"), [b]),
        Role.SHARD_HOLDER: loads.accepts(b, "onnx", a, now),
        Role.SECOND_HOLDER: takes_orders and b in node.publications._possible_holders(now),
        Role.CHILD_HOST: takes_orders,
        Role.GUARDIAN: b in guardians,
        Role.STANDING_MEMBER: takes_orders,
        Role.MODEL_REPLICA: models.is_able(b),
        Role.NEW_MODEL_REPLICA: models.is_able(b) and not models.load_refusal(b),
        Role.MODEL_CONTROLLER: models.can_control(b),
        # Nothing but the table decides on these.
        Role.SINK: True,
        Role.RESIDENT_HOST: True,
    }
    return {role for role in Role if not may_get[role] or cluster.obstacle(b, role, now)}


@pytest.mark.parametrize("condition", NodeCondition)
def test_a_node_misses_exactly_the_roles_of_its_conditions(condition: NodeCondition) -> None:
    world = full_mesh("ab")
    assert missed_roles(world) == set()
    CAUSES[condition](world)
    conditions = world.node("a").cluster.conditions(world.host("b").id, world.now)
    assert condition in conditions
    listed = {role for each in conditions for role in (*each.rule.bars, *each.rule.declines)}
    assert missed_roles(world) == listed
