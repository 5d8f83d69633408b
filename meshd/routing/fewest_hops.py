"""The earliest-arrival path with the fewest hops, which queries show to users.

Dijkstra's algorithm reaches every relay as early as possible. If the data then has to wait, a path
that reaches the relay later but in fewer hops arrives at the same instant. The Bellman-Ford
algorithm finds that path, because its round k gives the earliest arrivals with at most k hops.

Forwarding keeps Dijkstra's choice. Every relay of a packet must break ties alike, or two of them
could pass it back and forth, and a mesh may contain nodes of earlier releases.
"""

from collections.abc import Iterator

from meshd.orbits.contacts.plan import ContactPlan
from meshd.routing.earliest_arrival import ArrivalHop, earliest_arrival, transmission_ns
from protocols.types import Instant


def fewest_hops(
    plan: ContactPlan, ends: tuple[int, int], at: Instant, size_bytes: int = 0
) -> tuple[ArrivalHop, ...] | None:
    """Return the shortest of the paths on which data that is ready at `at` arrives earliest.

    Returns:
        The hops, which are empty if both ends are the same site, or None if no path exists.
    """
    source, target = ends
    tree = earliest_arrival(plan, source, at, target=target, size_bytes=size_bytes)
    deadline = tree.arrival(target)
    if deadline is None:
        return None
    found = tree.path(target)
    ready = (at, *(hop.arrive for hop in found))
    waits = any(hop.depart > since for hop, since in zip(found, ready, strict=False))
    if plan.trajectory is not None and not waits:
        return found  # paths between moving sites tie to the nanosecond only by waiting
    earliest = {source: at}
    frontier: dict[int, tuple[ArrivalHop, ...]] = {source: ()}
    for _ in found[1:]:
        paths = frontier
        frontier = {}
        for site, path in sorted(paths.items()):
            now = path[-1].arrive if path else at
            for hop in _hops_from(plan, site, (now, deadline), size_bytes):
                if hop.node == target:
                    return (*path, hop)
                if plan.relays[hop.node] and hop.arrive < earliest.get(hop.node, deadline + 1):
                    earliest[hop.node] = hop.arrive
                    frontier[hop.node] = (*path, hop)
    return found


def _hops_from(
    plan: ContactPlan, site: int, span: tuple[Instant, Instant], size_bytes: int
) -> Iterator[ArrivalHop]:
    """Yield a hop for each contact of a site that can deliver data within `span`, ends included."""
    now, deadline = span
    for peer, begin, finish, rate_bps in plan.contacts_of(site).ending_after(now):
        if begin > deadline:
            return
        depart = max(begin, now)
        sent = depart + transmission_ns(size_bytes, rate_bps)
        if max(sent, depart + 1) <= finish:
            arrive = sent + plan.light_time_ns(site, peer, depart)
            if arrive <= deadline:
                yield ArrivalHop(peer, depart, arrive, False)
