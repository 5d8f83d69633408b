"""Three routing rules that differ only in how far from a node they know of failed links.

Each searches the shortest path, and stores it in the packet (source routing). Beyond what it knows,
it trusts the contact plan. A relay that finds the next link of the path down searches again.
Only test packets are routed so, and the mesh's own packets take the built-in route.
"""

import heapq

from meshd.routing.own_rule import RoutingView

Answer = list[int] | str | None
"""A path, "drop", or None to let the packet wait."""

NEIGHBOURHOOD_HOPS = 1
"""Number of hops up to which `neighbourhood` knows the state of other nodes' links."""


def own_links(view: RoutingView, here: int, destination: int) -> Answer:
    """Route around the failures of this node's own links only."""
    return _search(view, here, destination, 0)


def neighbourhood(view: RoutingView, here: int, destination: int) -> Answer:
    """Route around the failed links of the nodes within `NEIGHBOURHOOD_HOPS` working links."""
    return _search(view, here, destination, NEIGHBOURHOOD_HOPS)


def everything(view: RoutingView, here: int, destination: int) -> Answer:
    """Route around every failure that gossip has reported."""
    return _search(view, here, destination, len(view.names))


for _rule in (own_links, neighbourhood, everything):
    vars(_rule)["loop_rescue"] = False  # The rescue would tell a rule where a packet has failed.


def _sites_within(view: RoutingView, here: int, hops: int) -> set[int]:
    """Return the sites whose news can reach `here` over at most `hops` working links."""
    known = {here}
    edge = {here}
    for _ in range(hops):
        edge = {peer for site in edge for peer in view.neighbours(site)} - known
        known |= edge
    return known


def _search(view: RoutingView, here: int, destination: int, hops: int) -> Answer:
    """Run Dijkstra's algorithm on the plan, without the failed links that are within `hops`."""
    if view.packet is None or not view.packet.is_test:
        return view.shortest_path(here, destination)
    known = _sites_within(view, here, hops)
    queue = [(0, [here])]
    reached = set()
    while queue:
        delay_ns, path = heapq.heappop(queue)
        site = path[-1]
        if site == destination:
            return path
        if site in reached or (site != here and view.is_station(site)):
            continue
        reached.add(site)
        for peer, light_ns in view.planned.neighbours(site).items():
            is_known = site in known or peer in known
            if peer not in reached and not (is_known and view.contact(site, peer) is None):
                heapq.heappush(queue, (delay_ns + light_ns, [*path, peer]))
    return "drop"
