"""Tests that a job with more shards than near slots uses farther nodes only where that pays."""

from random import Random

import pytest

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.network.context import new_context
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.placement.auction import Auctioneer
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.candidates import Candidate, table_of
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.request import Lot, PlacementRequest
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.cid import cid_of
from protocols.features import NODE_FEATURES
from protocols.job import Bid
from protocols.jobspec import JobSpec, ShardSpec
from protocols.record import Beacon, Presence
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId, NodeId
from tests.scheduler.jobs.coordinator_harness import T0

NAMES = [NodeId(f"n{site:04}") for site in range(520)]
BUSY = 510
INPUT = cid_of(b"input")


def broker_of_a_busy_star() -> ResourceBroker:
    """Return the broker of a hub whose only idle nodes are beyond its usual candidates."""
    star = [(0, site, T0, T0 + 99 * MINUTE) for site in range(1, len(NAMES))]
    plan = plan_from_contacts(("satellite",) * len(NAMES), star, lambda a, b, at: max(a, b) * 1_000)
    router = PlanRouter(Cluster(NAMES[0]))
    router.handle(PlanLoaded(plan), T0)
    loads = LoadTable(NAMES[0], router, router.cluster, ("onnx",))
    for site, node in enumerate(NAMES):
        router.handle(
            StatementAccepted(node, Presence(node, f"n{site}", (), features=NODE_FEATURES), T0), T0
        )
        busy = int(site < BUSY)
        loads.on_beacon(node, Beacon(1, busy, 0, busy * MINUTE, 1.0, ("onnx",)), T0)
    costs = TransferCosts(new_context(router, router.cluster))
    return ResourceBroker(NAMES[0], loads, PlacementConstraints(router.cluster), costs, Random(1))


@pytest.mark.parametrize(
    ("shards", "estimate_s", "input_bytes", "is_widened"),
    [(600, 60, 100, True), (8, 60, 100, False), (600, 1, 100, False), (600, 5, 1 << 30, False)],
)
def test_only_many_long_shards_with_small_inputs_go_far(
    shards: int, estimate_s: float, input_bytes: int, is_widened: bool
) -> None:
    broker = broker_of_a_busy_star()
    broker.transfer_costs.set_size(INPUT, input_bytes)
    spec = JobSpec("wide", "onnx", (ShardSpec(INPUT),) * shards, estimate_s=estimate_s)
    broker.request(
        PlacementRequest(JobId("j"), spec, spec, (0,), NAMES[0], own={0: spec.shards[0]}), T0
    )
    broker.wake(T0 + SECOND)
    (placement,) = broker.take_placements(T0 + SECOND)
    assert (NAMES.index(placement.node) >= BUSY) == is_widened


def test_an_auction_with_more_lots_than_probes_gives_each_lot_an_idle_node() -> None:
    nodes = [
        Candidate(node, 1, MINUTE * (row < 10), 1.0, row * MILLISECOND, row * MILLISECOND)
        for row, node in enumerate(NAMES[:100])
    ]
    auctioneer = Auctioneer(Random(1))
    for node, probe in auctioneer.open(None, [Lot(MINUTE)] * 64, table_of(nodes), T0):
        auctioneer.on_bid(node, Bid(probe.ask, "ok", (0,), 1.0), T0 + 200 * MILLISECOND)
    chosen = {node for auction in auctioneer.take_results() for node in auction.nodes.values()}
    assert len(chosen - set(NAMES[:10])) == 64
