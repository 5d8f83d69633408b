"""The data rates of the routes to and from other nodes, for links of a few kilobits.

Sizes and timeouts are constants that suit fast links. On a *thin* route they are derived from its
rate instead. Rates come from the plan, and for standing links from what their ends have measured.
"""

import math
from collections.abc import Mapping
from itertools import pairwise

from meshd.orbits.geometry import LatticeGeometry
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.router import Prediction, Router
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import SECOND, Duration, Instant, NodeId

THIN_BPS = 1e6
"""Rate below which a route is thin. The largest piece of a blob takes about a second at it."""

PACKET_OVERHEAD_BYTES = 300
"""Typical size of a packet without its payload."""

PIECE_NS = 6 * SECOND
"""Transmission time of a blob's piece on a thin route, before its size is rounded up.

A piece holds up every other packet, and is lost if its pass ends, but each costs a header.
"""

PIECE_BYTES_MIN = 1_024
"""Size of the smallest piece. Every piece but the last of a blob is a multiple of it."""

REUSE_NS = SECOND
"""Time for which the predicted rate of a route is reused."""


def bytes_within(duration_ns: Duration, rate_bps: float, least: int, most: int) -> int:
    """Return the bytes that a rate sends in some time, limited to the range `least` to `most`."""
    return max(least, int(min(most, rate_bps / 8 * duration_ns / SECOND)))


def piece_bytes_at(rate_bps: float) -> int:
    """Return the size of the pieces of a blob on a route with this rate, a power of two."""
    size_bytes = bytes_within(PIECE_NS, rate_bps, PIECE_BYTES_MIN, CHUNK_BYTES_MAX)
    return 1 << (size_bytes - 1).bit_length()


def bottleneck_bps(router: Router, route: Prediction) -> float:
    """Return the rate of the slowest link on a route, or infinity if no link has a known rate."""
    return min(link_rates_bps(router, route), default=math.inf)


def measured_byte_ns(router: Router, route: Prediction | None) -> float:
    """Return the time of one byte on the slowest thin standing link of a route, or else 0."""
    links = pairwise(route.path) if route else ()
    return max((8 * SECOND / router.thin_links.get(ends, math.inf) for ends in links), default=0.0)


def link_rates_bps(router: Router, route: Prediction) -> list[float]:
    """Return the planned or measured rate of each link on a route, or infinity if it has none."""
    plan = router.corrected_plan
    rates_bps = []
    for ends, hop in zip(pairwise(route.path), route.hops, strict=True):
        rate_bps = router.thin_links.get(ends, math.inf)
        a, b = map(router.directory.site, ends)
        if a is not None and b is not None:
            if plan is None:
                rate_bps = min(rate_bps, router.cluster.geometry.rate_bps(a, b, hop.depart))
            elif (contact := plan.open_contact(a, b, hop.depart)) is not None:
                rate_bps = min(rate_bps, contact.rate_bps)
        rates_bps.append(rate_bps)
    return rates_bps


class RouteRates:
    """Predicts the rate of the slowest link on the route between this node and another.

    A rate is infinite if it is unknown, or if the whole mesh has no thin link, which spares the
    search. Call the methods only while handling an event, because they fill a cache.
    """

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._rates_bps: dict[tuple[NodeId, NodeId], float] = {}
        self._until: Instant = 0
        self._thin_links: Mapping[tuple[NodeId, NodeId], int] = {}
        """The measured rates on which the cached predictions are based."""
        self._has_thin_links = False
        self._routes_version = -1

    def has_thin_links(self) -> bool:
        """Return whether any link of the mesh is thin. If none is, all rates are infinite."""
        router = self._router
        if self._routes_version != router.routes_version:
            self._routes_version = router.routes_version
            self._has_thin_links = bool(router.thin_links) or self._plans_thin_links()
        return self._has_thin_links

    def to_bps(self, node: NodeId, now: Instant) -> float:
        """Return the rate from this node to another."""
        return self._rate_bps(self._me, node, now)

    def searched_to_bps(self, node: NodeId, now: Instant) -> float:
        """Return the rate from this node to another, even in a mesh without a thin link."""
        return self._searched_bps(self._me, node, now)

    def from_bps(self, node: NodeId, now: Instant) -> float:
        """Return the rate from another node to this one."""
        return self._rate_bps(node, self._me, now)

    def slowest_bps(self, node: NodeId, now: Instant) -> float:
        """Return the lower of the rates to and from another node."""
        if not self.has_thin_links():
            return math.inf
        return min(self.to_bps(node, now), self.from_bps(node, now))

    def sending_ns(self, node: NodeId, size_bytes: int, now: Instant, packets: int = 1) -> Duration:
        """Return the transmission time of payloads to a node, or 0 unless the route is thin."""
        rate_bps = self.to_bps(node, now)
        size_bytes += packets * PACKET_OVERHEAD_BYTES
        return transmission_ns(size_bytes, rate_bps) if rate_bps < THIN_BPS else 0

    def blocking_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return how long a message to or from a node may wait behind a piece on a thin route."""
        rate_bps = self.slowest_bps(node, now)
        return transmission_ns(piece_bytes_at(rate_bps), rate_bps) if rate_bps < THIN_BPS else 0

    def _rate_bps(self, source: NodeId, destination: NodeId, now: Instant) -> float:
        return self._searched_bps(source, destination, now) if self.has_thin_links() else math.inf

    def _searched_bps(self, source: NodeId, destination: NodeId, now: Instant) -> float:
        thin_links = self._router.thin_links
        if not self._until - REUSE_NS <= now < self._until or thin_links != self._thin_links:
            self._thin_links = thin_links
            self._rates_bps = {}
            self._until = now + REUSE_NS
        if (source, destination) not in self._rates_bps:
            route = self._router.predict(source, destination, now)
            rate_bps = math.inf if route is None else bottleneck_bps(self._router, route)
            self._rates_bps[source, destination] = rate_bps
        return self._rates_bps[source, destination]

    def _plans_thin_links(self) -> bool:
        plan = self._router.plan
        if plan is None:
            geometry = self._router.cluster.geometry
            if not isinstance(geometry, LatticeGeometry):
                return False
            policy = geometry.lattice.policy
            return min(policy.up_bps, policy.down_bps, policy.isl_rate_bps) < THIN_BPS
        if "has_thin_links" not in plan.cache:
            is_thin = ((each > 0) & (each < THIN_BPS) for each in (plan.rate_bps, plan.back_bps))
            plan.cache["has_thin_links"] = any(each.any() for each in is_thin)
        return bool(plan.cache["has_thin_links"])
