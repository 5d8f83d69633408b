"""The load that a coordinator assumes for nodes whose routine beacons do not reach it."""

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.features import NODE_FEATURES
from protocols.job import Bid
from protocols.record import Presence
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import IDLE, T0

NAMES = [NodeId(f"n{site}") for site in range(101)]


def line(waits_s, members=101):
    """Return the load table at the end of a line, with the waits that nodes have reported."""
    links = [(site, site + 1, T0, T0 + HOUR) for site in range(members - 1)]
    plan = plan_from_contacts(("satellite",) * members, links, lambda a, b, at: MILLISECOND)
    router = PlanRouter(Cluster(NAMES[0]))
    router.handle(PlanLoaded(plan), T0)
    loads = LoadTable(NAMES[0], router, router.cluster, IDLE.kinds)
    for node in NAMES[:members]:
        router.handle(
            StatementAccepted(node, Presence(node, node, (), features=NODE_FEATURES), T0), T0
        )
        loads.set_idle_beacon(node, IDLE, T0)
    for site, wait_s in waits_s.items():
        loads.on_beacon(NAMES[site], replace(IDLE, running=1, wait_ns=wait_s * SECOND), T0)
    return loads


def waits(loads, now=T0 + SECOND):
    return [each.wait_ns / SECOND for each in loads.candidates("command", NAMES[0], now, 7)]


def test_silence_means_idle_within_four_hops_and_the_local_mean_beyond():
    assert waits(line({1: 4, 2: 6})) == [0, 4, 6, 0, 0, 2, 2]


def test_a_small_mesh_has_no_horizon():
    assert waits(line({1: 4, 2: 6}, members=100)) == [0, 4, 6, 0, 0, 0, 0]


def test_a_single_long_queue_says_little_about_distant_nodes():
    assert waits(line({1: 3_600}))[5:] == [0, 0]
    assert waits(line({1: 3_600, 2: 5}))[5:] == [3, 3]


def test_a_distant_nodes_own_beacon_or_bid_replaces_the_mean():
    loads = line({1: 4, 2: 6, 5: 1})
    loads.on_bid(NAMES[6], Bid(1, "ok", (0,), 1.0), T0 + SECOND)
    assert waits(loads)[5:] == [1, 0]
    assert waits(loads, T0 + 4 * SECOND)[5:] == [1, 2]


def test_a_coordinator_that_has_filled_the_near_nodes_takes_distant_ones_to_be_idle():
    loads = line({})
    for node in NAMES[:5]:
        loads.on_sent(node, "shard", MINUTE, T0 + 1, Booking(T0, T0 + MINUTE, T0 + MINUTE))
    assert waits(loads) == [60, 60, 60, 60, 60, 0, 0]


def test_a_shard_on_a_distant_node_counts_until_it_ends():
    loads = line({})
    loads.on_sent(NAMES[5], "shard", MINUTE, T0)
    assert waits(loads, T0 + 40 * SECOND)[5] == 60
    loads.on_ended(NAMES[5], "shard")
    assert waits(loads, T0 + 41 * SECOND)[5] == 0
