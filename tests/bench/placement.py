"""Measures how long a coordinator takes to choose which of 1,584 satellites to probe."""

from collections.abc import Callable
from functools import cache, partial
from random import Random

import numpy as np
from scipy.sparse.csgraph import dijkstra

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.network.context import new_context
from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.request import USUAL, PlacementRequest
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.features import NODE_FEATURES
from protocols.jobspec import JobSpec, ShardSpec
from protocols.record import Beacon, Power, Presence
from protocols.types import MINUTE, SECOND, Cid, JobId, NodeId
from tests.bench.measure import Row, compare, median_s
from tests.bench.routes import matrix_of

AT = parse_time("2026-01-01T12:00:00Z")
"""Time at which the contact plan starts and the decisions are made."""

INPUT = Cid("input")
"""CID of the 100 MB input that some of the shards need."""


def rows() -> list[Row]:
    """Time the placement decision for jobs of one and of eight shards.

    Five in six satellites are busy, and every beacon includes the state of a battery.
    """
    results = []
    for shards in (1, 8):
        decide, decide_with_input, decide_a_second_later = _decisions(shards)
        size = "1 shard" if shards == 1 else f"{shards} shards"
        rank, search_and_rank = _baselines(shards)
        results += [
            *compare(size, decide, {"numpy, ranking by delay and wait": rank}, calls=10),
            Row(f"{size}, with 100 MB of input to fetch", median_s(decide_with_input)),
            *compare(
                f"{size}, with routes to recompute",
                decide_a_second_later,
                {"scipy, then that ranking": search_and_rank},
            ),
        ]
    return results


@cache
def _plan() -> ContactPlan:
    sky = sky_from_preset("starlink-1")
    return build_plan(sky, policy_for(sky), AT, AT + 5 * MINUTE)


def _baselines(shards: int) -> tuple[Callable[[], object], Callable[[], object]]:
    """Return two functions that rank all satellites with NumPy, the second after a search.

    They ignore batteries, inputs, constraints and the competition between a job's shards.
    """
    matrix = matrix_of(_plan())
    waits = np.arange(matrix.shape[0]) % 7 * SECOND
    search = partial(dijkstra, matrix, indices=0)

    def rank(delays: np.ndarray) -> np.ndarray:
        return np.argpartition(2 * delays + waits, 4 * shards)[: 4 * shards]

    return partial(rank, search()), lambda: rank(search())


def _decisions(
    shards: int,
) -> tuple[Callable[[], object], Callable[[], object], Callable[[], object]]:
    """Return three functions that each make one placement decision for `shards` shards.

    The first is the plain case, the second gives each shard a large input, and the third advances
    the clock by a second, so that routes must be recomputed.
    """
    plan = _plan()
    nodes = [NodeId(f"node-{site:04}") for site in range(plan.n_sites)]
    router = PlanRouter(Cluster(nodes[0]))
    router.handle(PlanLoaded(plan), AT)
    for node, site in zip(nodes, plan.names, strict=True):
        router.handle(
            StatementAccepted(node, Presence(node, site, (), features=NODE_FEATURES), AT), AT
        )
    loads = LoadTable(nodes[0], router, router.cluster, ("onnx",))
    for number, node in enumerate(nodes):
        busy = number % 6 != 0
        beacon = Beacon(2, 2 * busy, 0, number % 7 * busy * SECOND, 1.0, ("onnx",), Power(15, 333))
        loads.on_beacon(node, beacon, AT)
    costs = TransferCosts(new_context(router, router.cluster))
    costs.set_size(INPUT, 100_000_000)
    broker = ResourceBroker(nodes[0], loads, PlacementConstraints(router.cluster), costs, Random(1))
    spec = JobSpec("bench", "onnx", (ShardSpec(),) * shards, estimate_s=4.0)
    now = AT

    def decide(shard: ShardSpec = USUAL) -> None:
        own = dict.fromkeys(range(shards), shard)
        request = PlacementRequest(JobId("j"), spec, spec, tuple(range(shards)), nodes[0], own=own)
        probes = broker.request(request, now)
        assert probes
        broker.wake(now + MINUTE)
        broker._auctioneer.take_results()

    def decide_with_input() -> None:
        decide(ShardSpec(INPUT))

    def decide_a_second_later() -> None:
        nonlocal now
        now = AT + (now - AT + SECOND) % (20 * SECOND)
        decide()

    return decide, decide_with_input, decide_a_second_later
