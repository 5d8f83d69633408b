"""Chooses the nodes that replicate a job's state (its guardians), from predicted routes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from meshd.routing.tolerances import STEADY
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
    loads: LoadTable,
    me: NodeId,
    taken: Collection[NodeId],
    ends_at: Instant,
    now: Instant,
) -> list[NodeId]:
    """Return the nodes that could replicate a job's state, best first.

    Only nodes that accept remote work and are in `STEADY` contact at every sampled time qualify,
    and none that is too old or behind a link below `REPLICA_RATE_MIN_BPS`. They rank as follows:

    1. Continuously connected nodes come before nodes with short gaps, such as handovers.
    2. Satellites come before ground stations. A ground station depends on the satellite above it,
       and losing that satellite cuts it off until the next one passes.
    3. Orbital planes with fewer replicas come first.
    4. Nearer nodes come first.

    Args:
        taken: Nodes that already hold a replica. They and `me` are not returned.
        ends_at: The job's deadline.
    """
    delays = router.delays_from(me, now)
    rates = RouteRates(me, router)
    near = [
        node
        for node, (beacon, _) in loads.view(now).items()
        if node not in taken and node != me and beacon.kinds
        if node in delays and not STEADY.is_gap(delays[node])
        if node not in router.directory.suspects and not router.directory.is_too_old(node)
        if rates.slowest_bps(node, now) >= REPLICA_RATE_MIN_BPS
    ]
    if not near:
        return []
    later = [router.peek_delays_from(me, at) for at in _sample_times(router, ends_at, now)]
    ranked: list[tuple[Duration, bool, Duration, NodeId]] = []
    for node in near:
        if any(node not in table or STEADY.is_gap(table[node]) for table in later):
            continue
        worst_ns = max(delays[node], *(table[node] for table in later))
        is_ground = router.geometry.is_ground(router.directory.site(node))
        ranked.append((worst_ns // RANK_STEP_NS, is_ground, delays[node], node))
    in_plane = Counter(plane_of(router, node) for node in (me, *taken))
    spread: list[tuple[Duration, bool, int, Duration, NodeId]] = []
    for gap, is_ground, trip_ns, node in sorted(ranked):
        plane = plane_of(router, node)
        spread.append((gap, is_ground, in_plane[plane], trip_ns, node))
        in_plane[plane] += 1
    return [node for *_, node in sorted(spread)]


def _sample_times(router: Router, ends_at: Instant, now: Instant) -> list[Instant]:
    """Return the future times at which a job's replicas must be reachable."""
    soon = min(ends_at, now + AHEAD_MAX_NS)
    last = min(ends_at, (router.plan_end or soon) - STEADY.limit_ns)
    spans = [(now, soon), (soon, last)] if last > soon else [(now, soon)]
    steps = range(1, REACHABILITY_SAMPLES + 1)
    return [begin + step * (end - begin) // len(steps) for begin, end in spans for step in steps]


def stays_in_contact(
    router: Router, me: NodeId, node: NodeId, ends_at: Instant, now: Instant
) -> bool:
    """Return whether the contact plan keeps two nodes connected until `ends_at`, or its own end.

    Evenly spaced samples can all fall into passes. This checks the route at the instants that
    matter most: when either node first runs out of contacts. Only a standing link helps it then.
    """
    gaps = {_first_gap(router, end, ends_at, now) for end in (me, node)}
    routes = (router.predict(me, node, at) for at in sorted(at for at in gaps if at is not None))
    return all(route and not STEADY.is_gap(route.arrive - route.at) for route in routes)


def _first_gap(router: Router, node: NodeId, ends_at: Instant, now: Instant) -> Instant | None:
    """Return when a node's first gap before `ends_at` begins, or None if it has none."""
    site = router.directory.site(node)
    last = min(ends_at, router.plan_end or now)
    if site is None or last <= now:
        return None
    covered_until = now
    for contact in router.geometry.contacts_of(site, now, last):
        if STEADY.is_gap(contact.begin - covered_until) or covered_until >= last:
            break
        if contact.finish > covered_until and router.directory.node_at(contact.peer) is not None:
            covered_until = contact.finish
    return covered_until if STEADY.is_gap(last - covered_until) else None
