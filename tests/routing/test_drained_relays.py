"""A drained node may begin or end a route, but no route or prediction leads through it."""

from dataclasses import replace
from itertools import permutations
from random import Random

import msgspec
import networkx as nx
import pytest

from meshd.cluster.tolerances import PROMPT
from meshd.core import DrainChanged, NodeForgotten, StatementAccepted
from meshd.host.adapters.user_files import read_user_function
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.earliest_arrival import earliest_arrival, earliest_arrival_at
from meshd.routing.overlay import EMPTY, Overlay
from meshd.routing.own_rule import ruled_path
from meshd.routing.router import Router
from protocols.features import DRAINED
from protocols.types import MILLISECOND, MINUTE, SECOND, NodeId
from sim import Simulation
from tests.network.forwarding.forwarder_harness import (
    DIAMOND,
    LINE,
    T0,
    A,
    B,
    C,
    D,
    ForwarderHarness,
)
from tests.routing.own_rule_plans import LONDON, NOON, TOKYO, plan_by
from tests.sim.lattice_worlds import best_path, mesh


def announce(router: Router, node: NodeId, *features: str) -> None:
    presence = msgspec.structs.replace(
        router.cluster.directory.members[node].presence, features=features
    )
    router.handle(StatementAccepted(node, presence, T0), T0)


@pytest.mark.parametrize("size", [7, 12])
@pytest.mark.parametrize("has_plan", [False, True])
def test_searches_agree_with_networkx(size: int, has_plan: bool) -> None:
    graph = nx.gnm_random_graph(size, 2 * size, seed=size)
    overlay = Overlay(drained=frozenset(Random(size).sample(range(size), 3)))
    plan = None
    if has_plan:
        contacts = [(a, b, 0, MINUTE) for a, b in graph.edges]
        plan = plan_from_contacts(("satellite",) * size, contacts, MILLISECOND)
    else:
        cables = {a: tuple((b, MILLISECOND) for b in graph[a]) for a in graph}
        overlay = replace(overlay, standing=cables)
    for a, b in permutations(graph, 2):
        usable = nx.restricted_view(graph, overlay.drained - {a, b}, ())
        hops = nx.shortest_path_length(usable, a).get(b)
        assert earliest_arrival(plan, a, 0, overlay).hops(b) == hops
        assert earliest_arrival_at(plan, a, 0, overlay, b).hops(b) == hops


def test_cached_routes_follow_the_start_and_the_end_of_a_drain() -> None:
    router = ForwarderHarness(A, DIAMOND).router
    for features, relay, delay_ms in (((), B, 20), ((DRAINED,), C, 30), ((), B, 20)):
        announce(router, B, *features)
        route = router.predict(D, A, T0)
        hop = router.next_hop(D, T0)
        assert route and route.path == (D, relay, A)
        assert hop and hop.node == router.first_hop_to(D, T0) == relay
        assert router.best_relay((B, C), D, T0) == relay
        assert router.delays_from(A, T0)[D] == delay_ms * MILLISECOND
        assert router.round_trip(B, T0)


def test_a_node_behind_a_drain_is_told_apart_from_one_that_is_cut_off() -> None:
    router = ForwarderHarness(A, LINE).router
    announce(router, B, DRAINED)
    assert not router.is_reachable(C, T0, PROMPT)
    assert router.is_reachable(C, T0, PROMPT, through_drained=True)
    assert router.is_behind_drain(C, T0)
    assert not router.predicts_gap(C, T0)
    router.handle(NodeForgotten(B), T0)
    assert not router.cluster.directory.drained
    assert not router.is_behind_drain(C, T0)


@pytest.mark.long
def test_a_users_rule_sees_no_link_of_a_drained_relay(tmp_path) -> None:
    rule = tmp_path / "rule.py"
    rule.write_text(
        "import networkx\n"
        "def rule(view, here, destination):\n"
        "    return networkx.shortest_path(view.graph, here, destination)\n"
    )
    plan = plan_by(routing=read_user_function(f"{rule}:rule"))
    usual = ruled_path(plan, (LONDON, TOKYO), NOON, EMPTY, 0)
    assert usual
    overlay = Overlay(drained=frozenset({LONDON, usual[1].node, TOKYO}))
    detour = ruled_path(plan, (LONDON, TOKYO), NOON, overlay, 0)
    assert detour and usual[1].node not in [hop.node for hop in detour]


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("position", [2, -3], ids=["near", "far"])
def test_paths_in_a_lattice_avoid_a_drained_satellite(position: int) -> None:
    world = mesh()
    path = best_path()
    before, drained, after = map(world.host, path[position - 1 : position + 2])
    world.send("London", "Sydney")  # This fills the cache of paths.
    world.run_for(SECOND)
    world.deliver(drained, DrainChanged(drained=True))
    world.run_for(2 * SECOND)
    route = before.running.router.predict(before.id, after.id, world.now)
    assert route and drained.id not in route.path
    past = world.send("London", "Sydney")
    to_it = world.send(before.name, drained.name)
    world.run_for(SECOND)
    assert world.recorder.sent[to_it].path[-1] == drained.name
    assert world.recorder.sent[past].path[-1] == "Sydney"
    assert drained.name not in world.recorder.sent[past].path


@pytest.mark.long
def test_no_shard_is_offered_through_a_drained_station() -> None:
    passes = [("r", "s0", 100, 400), ("g", "s1", 150, 300), ("g", "s0", 4000, 4300)]
    scenario = {
        "members": ["g", "r", "s0", "s1"],
        "cables": [{"between": ["g", "r"]}],
        "contacts": [
            {"between": [a, b], "from": f"{begin}s", "to": f"{end}s"} for a, b, begin, end in passes
        ],
        "duration": "2h",
        "sample_every": "2h",
        "node": {"roster": "all"},
    }
    with Simulation(scenario) as simulation:
        simulation.run_until(5)
        simulation.do("drain", nodes="r")
        simulation.run_until(25)
        name = simulation.submit(
            "g", "g", shards=1, on=["s0", "s1"], estimate_s=10, deadline_s=7000
        )
        simulation.run_until(200)
        job = simulation.job(name)
        assert job.status == "completed"
        assert [step.node for step in job.steps if step.what == "offered"] == ["s1"]
