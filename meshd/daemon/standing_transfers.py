"""Predicts when a whole file arrives over a route that includes standing links."""

import math
from collections.abc import Awaitable, Callable
from itertools import groupby, pairwise
from typing import NamedTuple, TypeAlias

from meshd.daemon.api.schema import JsonObject
from meshd.orbits.sky.timescale import format_time
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import link_rates_bps
from meshd.routing.router import Prediction, Router
from meshd.scheduler.placement.forecast import ASSUMED_NS_A_BYTE
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

PlannedTransfer: TypeAlias = Callable[[NodeId, NodeId, Instant], Awaitable[JsonObject]]
"""A function that predicts the file's transfer between two nodes over planned contacts."""


class RouteLink(NamedTuple):
    """One link of a route between two nodes."""

    sender: NodeId
    receiver: NodeId
    delay_ns: Duration
    is_standing: bool
    measured_bps: int | None


def links_of(router: Router, route: Prediction) -> list[RouteLink]:
    """Return the links of a route. A link counts as standing unless the plan gives its rate."""
    links = []
    rates_bps = link_rates_bps(router, route)
    for ends, hop, rate_bps in zip(pairwise(route.path), route.hops, rates_bps, strict=True):
        measured_bps = router.thin_links.get(ends)
        is_standing = rate_bps in (measured_bps, math.inf)
        links.append(RouteLink(*ends, hop.arrive - hop.depart, is_standing, measured_bps))
    return links


async def transfer_along(
    links: list[RouteLink],
    size_bytes: int,
    at: Instant,
    name_of: Callable[[NodeId], str],
    planned: PlannedTransfer,
) -> JsonObject:
    """Return the `transfer` of a route's answer. Each node stores the file and then forwards it."""
    hops: list[JsonObject] = []
    ready = at
    for is_standing, group in groupby(links, key=lambda link: link.is_standing):
        section = list(group)
        if not is_standing:
            part = await planned(section[0].sender, section[-1].receiver, ready)
            if part["arrive"] is None:
                return {key: value for key, value in part.items() if key != "in_pieces"}
            hops += part["hops"]
            ready += round(part["takes_s"] * SECOND)
            continue
        for link in section:
            rate_bps = link.measured_bps or 8 * SECOND / ASSUMED_NS_A_BYTE
            sending_ns = transmission_ns(size_bytes, rate_bps)
            ready += sending_ns + link.delay_ns
            hops.append(
                {
                    "from": name_of(link.sender),
                    "to": name_of(link.receiver),
                    "wait_s": 0.0,
                    "sending_s": sending_ns / SECOND,
                    "light_ms": link.delay_ns / MILLISECOND,
                    "rate_bps": rate_bps,
                    "rate_basis": "measured" if link.measured_bps else "assumed",
                }
            )
        if ready - at > 365 * 86_400 * SECOND:
            why = "the standing links of the route would need more than a year"
            return {"size_bytes": size_bytes, "hops": [], "arrive": None, "why": why}
    times = {"arrive": format_time(ready), "takes_s": (ready - at) / SECOND}
    return {"size_bytes": size_bytes, "hops": hops, **times}
