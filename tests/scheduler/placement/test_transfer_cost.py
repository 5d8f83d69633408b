"""Tests that placement accounts for inputs queueing on the coordinator's own links."""

import pytest

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.network.context import new_context
from meshd.orbits.contacts.plan import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.placement import transfer_cost as limits
from meshd.scheduler.placement.candidates import Candidate, table_of
from meshd.scheduler.placement.earliest_finish import from_beacons
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.features import NODE_FEATURES
from protocols.forward import TransferHint
from protocols.record import Presence
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import MILLISECOND, MINUTE, SECOND, Cid, NodeId

T0 = 1_000 * SECOND
"""The start of the contact plan."""

ME = NodeId("A")
"""The coordinator, which holds the inputs."""

LEFT = NodeId("B")
"""A neighbour of the coordinator."""

BEYOND = NodeId("C")
"""A node that the coordinator reaches through `LEFT`."""

RIGHT = NodeId("D")
"""The coordinator's other neighbour."""

GIGABYTE = 10**9
"""The size of each shard's input, in bytes."""

HAUL_NS = 8 * SECOND // 10
"""Transfer time of a gigabyte over a link of the plan's 10 Gb/s."""

INPUT = Cid("input")
"""The CID of an input blob."""


def transfer_costs(light_ns: int = MILLISECOND) -> TransferCosts:
    """Return the transfer costs of node A in the line topology C - B - A - D."""
    pairs = ((0, 1), (1, 2), (0, 3))
    contacts = [(a, b, T0, T0 + 10 * MINUTE) for a, b in pairs]
    plan = plan_from_contacts(["satellite"] * 4, contacts, light_ns)
    router = PlanRouter(Cluster(ME))
    router.handle(PlanLoaded(plan), T0)
    for node, site in zip((ME, LEFT, BEYOND, RIGHT), plan.names, strict=True):
        router.handle(
            StatementAccepted(node, Presence(node, site, (), features=NODE_FEATURES), T0), T0
        )
    return TransferCosts(new_context(router, router.cluster))


def place_shards(costs: TransferCosts, shards: int) -> list[NodeId]:
    """Place shards of one second and one gigabyte of input each, and return their nodes."""
    candidates = [
        Candidate(node, 9, 0, 1.0, trip * MILLISECOND, trip * MILLISECOND)
        for node, trip in ((LEFT, 1), (RIGHT, 1), (BEYOND, 2))
    ]
    table = costs.with_link_costs(table_of(candidates), T0)
    slots = from_beacons(table, shards)
    nodes = list[NodeId]()
    for _ in range(shards):
        ends = slots.ends_ns(SECOND, (), GIGABYTE)
        row = slots.assign(SECOND, ends, GIGABYTE)
        assert row is not None
        nodes.append(table.nodes[row])
    return nodes


def announce(costs: TransferCosts, size_bytes: int) -> TransferHint:
    """Announce that a packet leaves for B and that `size_bytes` will be fetched after it."""
    return costs.router.link_load.announce(TransferHint(size_bytes), LEFT, T0)


def test_inputs_of_one_job_leave_by_all_links() -> None:
    assert sorted(place_shards(transfer_costs(), 4)) == [LEFT, LEFT, RIGHT, RIGHT]


def test_earlier_inputs_occupy_their_link_until_they_are_sent() -> None:
    costs = transfer_costs()
    announce(costs, 3 * GIGABYTE)
    assert place_shards(costs, 3) == [RIGHT] * 3
    table = costs.with_link_costs(table_of([Candidate(LEFT, 1, 0, 1.0, 1, 1)]), T0 + HAUL_NS)
    assert table.queue_ns.tolist() == [2 * HAUL_NS]


def test_the_expected_initial_window_follows_the_smallest_budget_of_a_route() -> None:
    costs = transfer_costs(30 * MILLISECOND)
    costs.router.cluster.directory.budgets |= dict.fromkeys(
        (ME, RIGHT, BEYOND), TransferBudget(2048)
    )
    for node in (LEFT, BEYOND, RIGHT):
        table = table_of([Candidate(node, 1, 0, 1.0, 1, 1)])
        routes = costs.fetch_schedule(table, [], {}, T0).reach(ME)
        assert (routes.initial_pieces > DEFAULT_BUDGET.burst_pieces) == (node == RIGHT)


def test_work_that_runs_here_needs_no_link() -> None:
    costs = transfer_costs()
    announce(costs, GIGABYTE)
    table = costs.with_link_costs(table_of([Candidate(ME, 1, 0, 1.0, 0, 0)]), T0)
    assert from_beacons(table, 1).ends_ns(SECOND, (), GIGABYTE).tolist() == [SECOND]


def test_sizes_come_from_the_blob_store_and_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SIZES_MAX", 1)
    costs = transfer_costs()
    costs.set_size(INPUT, 5)
    costs.set_size(INPUT, 0)  # a repeated notice without a size
    assert costs.size_bytes((INPUT, None, Cid("unknown"))) == 5
    costs.set_size(Cid("other"), 7)
    assert costs.size_bytes((INPUT,)) == 0
