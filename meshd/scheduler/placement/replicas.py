"""Chooses the nodes that replicate a job's state (its guardians), from predicted routes."""

import heapq
from collections import Counter
from collections.abc import Collection, Iterator, Set
from typing import NamedTuple

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import Role
from meshd.cluster.tolerances import STEADY
from meshd.routing.route_cache import Delays
from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from meshd.scheduler.placement.constraints import plane_of
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

REACHABILITY_SAMPLES = 3
"""Number of evenly spaced times within `AHEAD_MAX_NS` at which a replica must be reachable.

As many again are spread over the rest of the job's life, as far as the contact plan covers it.
"""

AHEAD_MAX_NS = 20 * MINUTE
"""Time ahead for which every router can predict routes, even one without a contact plan."""

RANK_STEP_NS = SECOND
"""Granularity for comparing worst-case delays: any node always within it ranks like a neighbour."""

REPLICA_RATE_MIN_BPS = 32e3
"""Lowest rate of the route to a replica. Each job's heartbeats alone take about 2 kb/s."""


def choose_replicas(
    router: Router,
    cluster: Cluster,
    loads: LoadTable,
    me: NodeId,
    taken: Collection[NodeId],
    ends_at: Instant,
    now: Instant,
) -> Iterator[NodeId]:
    """Yield the nodes that could replicate a job's state, best first.

    Only nodes that accept remote work and are in `STEADY` contact at every sampled time qualify,
    and none that is too old or behind a link below `REPLICA_RATE_MIN_BPS`. They rank as follows:

    1. Continuously connected nodes come before nodes with short gaps, such as handovers.
    2. Satellites come before ground stations. A ground station depends on the satellite above it,
       and losing that satellite cuts it off until the next one passes.
    3. Orbital planes with fewer replicas come first.
    4. Nearer nodes come first.

    The ranking is lazy: it examines nodes from the nearest outwards, and the rest of the fleet only
    when every plane has had its turn. Take what you need before the router or the loads change.

    Args:
        taken: Nodes that already hold a replica. They and `me` are not returned.
        ends_at: The job's deadline.
    """
    in_plane = Counter(plane_of(cluster, node) for node in (me, *taken))

    def add_to_plane(option: _Option) -> _Rank:
        plane = plane_of(cluster, option.node)
        ahead = in_plane[plane]
        in_plane[plane] += 1
        return _Rank(option.gap_steps, option.is_ground, ahead, option.delay_ns, option.node)

    deferred = []
    inferior = []
    for option in _options(router, cluster, loads, me, taken, ends_at, now):
        if option.gap_steps or option.is_ground:
            inferior.append(option)
        elif (rank := add_to_plane(option)).ahead_in_plane:
            deferred.append(rank)
        else:
            yield option.node  # It is the best in every respect, and all others are farther away.
    deferred += map(add_to_plane, sorted(inferior))
    yield from (rank.node for rank in sorted(deferred))


class _Option(NamedTuple):
    """A node that qualifies as a replica, with its merits in the order of their importance."""

    gap_steps: int
    """The worst delay at any sampled time, in whole multiples of `RANK_STEP_NS`."""
    is_ground: bool
    delay_ns: Duration
    node: NodeId


class _Rank(NamedTuple):
    """The sort key of an `_Option`, once the better options in its orbital plane are counted."""

    gap_steps: int
    is_ground: bool
    ahead_in_plane: int
    """The number of replicas and better options in the node's orbital plane."""
    delay_ns: Duration
    node: NodeId


def _options(
    router: Router,
    cluster: Cluster,
    loads: LoadTable,
    me: NodeId,
    taken: Collection[NodeId],
    ends_at: Instant,
    now: Instant,
) -> Iterator[_Option]:
    """Yield the nodes that qualify for `choose_replicas`, by their present delay and then by id."""
    directory = cluster.directory
    reports = loads.view(now)
    rates = RouteRates(me, router)
    later: list[Delays] = []
    for delay_ns, node in _nearest_first(router.delays_from(me, now), reports.keys()):
        if STEADY.is_gap(delay_ns):
            return
        if node in taken or node == me or not reports[node][0].kinds:
            continue
        if cluster.obstacle(node, Role.GUARDIAN):
            continue
        if rates.slowest_bps(node, now) < REPLICA_RATE_MIN_BPS:
            continue
        if not later:
            later = [router.peek_delays_from(me, at) for at in _sample_times(router, ends_at, now)]
        delays_ns = [delay_ns, *(table.get(node) for table in later)]
        if None not in delays_ns and not STEADY.is_gap(worst_ns := max(delays_ns)):
            is_ground = cluster.geometry.is_ground(directory.site(node))
            yield _Option(worst_ns // RANK_STEP_NS, is_ground, delay_ns, node)


def _nearest_first(delays: Delays, nodes: Set[NodeId]) -> Iterator[tuple[Duration, NodeId]]:
    """Return those of `nodes` that are reachable, each after its delay, in ascending order.

    A lattice also estimates the delays to distant nodes that its table does not list.
    """
    nearest = delays.nearest()
    listed = ((delays[node], node) for node in nearest if node in nodes)
    estimated = sorted((delays[node], node) for node in nodes - set(nearest) if node in delays)
    return iter(heapq.merge(listed, estimated))


def _sample_times(router: Router, ends_at: Instant, now: Instant) -> list[Instant]:
    """Return the future times at which a job's replicas must be reachable."""
    soon = min(ends_at, now + AHEAD_MAX_NS)
    last = min(ends_at, (router.plan_end or soon) - STEADY.limit_ns)
    spans = [(now, soon), (soon, last)] if last > soon else [(now, soon)]
    steps = range(1, REACHABILITY_SAMPLES + 1)
    return [begin + step * (end - begin) // len(steps) for begin, end in spans for step in steps]


def stays_in_contact(
    router: Router, cluster: Cluster, me: NodeId, node: NodeId, ends_at: Instant, now: Instant
) -> bool:
    """Return whether the contact plan keeps two nodes connected until `ends_at`, or its own end.

    Evenly spaced samples can all fall into passes. This checks the route at the instants that
    matter most: when either node first runs out of contacts. Only a standing link helps it then.
    """
    gaps = {_first_gap(router, cluster, end, ends_at, now) for end in (me, node)}
    routes = (router.predict(me, node, at) for at in sorted(at for at in gaps if at is not None))
    return all(route and not STEADY.is_gap(route.arrive - route.at) for route in routes)


def _first_gap(
    router: Router, cluster: Cluster, node: NodeId, ends_at: Instant, now: Instant
) -> Instant | None:
    """Return when a node's first gap before `ends_at` begins, or None if it has none."""
    site = cluster.directory.site(node)
    last = min(ends_at, router.plan_end or now)
    if site is None or last <= now:
        return None
    covered_until = now
    for contact in cluster.geometry.contacts_of(site, now, last):
        if STEADY.is_gap(contact.begin - covered_until) or covered_until >= last:
            break
        if contact.finish > covered_until and cluster.directory.node_at(contact.peer) is not None:
            covered_until = contact.finish
    return covered_until if STEADY.is_gap(last - covered_until) else None
