"""The sky over a place, as far as a served model cares: who passes, and who is near."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

import msgspec

from meshd.contacts.coverage import REGIONS_MAX, Span, coverage_of, visible_from_centre
from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.plan import ContactPlan
from meshd.placement.succession import longest_stay, satellite_site
from meshd.routing.router import Router
from protocols.features import STREAMS
from protocols.jobspec import RegionSpec
from protocols.types import Duration, Instant, NodeId

NEAREST_MAX = 64
"""Nodes that are looked at beside those that pass."""

Passes = Mapping[int, Sequence[Span]]
"""By site."""


class Place(msgspec.Struct, frozen=True):
    """Where a model is wanted: around a point, or where a node is."""

    name: str
    region: RegionSpec | None = None
    has_radius: bool = False
    """Whether a satellite must be within the region, and not only in view of its centre."""
    node: NodeId | None = None


@dataclass(frozen=True, slots=True)
class PlaceCoverage:
    """Nodes that could serve a place."""

    delays: Mapping[NodeId, Duration]
    """All of them, the nearest first."""
    passes: Mapping[NodeId, Sequence[Span]]

    def pass_at(self, node: NodeId | None, at: Instant) -> Span | None:
        spans = () if node is None else self.passes.get(node, ())
        return next((span for span in spans if span[0] <= at < span[1]), None)

    def stays(self, at: Instant) -> dict[NodeId, Instant]:
        """Those over the place at an instant: until when."""
        return {node: span[1] for node in self.passes if (span := self.pass_at(node, at))}

    def next_to_rise(self, at: Instant, taken: Container[NodeId]) -> tuple[Instant, NodeId] | None:
        free = ((node, spans) for node, spans in self.passes.items() if node not in taken)
        rises = ((begin, node) for node, spans in free for begin, _ in spans if begin > at)
        return min(rises, default=None)

    def nearest(self, taken: Container[NodeId]) -> NodeId | None:
        return next((node for node in self.delays if node not in taken), None)


class CoverageReader:
    """Reads outlooks from a router, between its events."""

    def __init__(self, me: NodeId, router: Router, policy: LinkPolicy | None) -> None:
        self._me = me
        self._router = router
        self._policy = policy

    def coverage(self, place: Place, barred: Container[NodeId], now: Instant) -> PlaceCoverage:
        """Under a sky, satellites alone serve, unless there is none that could."""
        router = self._router
        at_sites = ((router.node_at(site), spans) for site, spans in self._passes(place).items())
        passes = {node: spans for node, spans in at_sites if node and self._is_able(node, barred)}
        centre = place.node or longest_stay(PlaceCoverage({}, passes).stays(now)) or self._me
        delays = router.peek_delays_from(centre, now)
        able = (node for node in delays.nearest() if self._is_able(node, barred))
        near = list(islice(able, NEAREST_MAX))
        near = [node for node in near if satellite_site(router, node) is not None] or near
        nodes = [node for node in (*near, *passes) if node in delays]
        passes = {node: spans for node, spans in passes.items() if node in delays}
        return PlaceCoverage({node: delays[node] for node in nodes}, passes)

    def among(self, nodes: Sequence[NodeId], barred: Container[NodeId]) -> PlaceCoverage:
        """These nodes in their order, wherever they are."""
        return PlaceCoverage({node: 0 for node in nodes if self._is_able(node, barred)}, {})

    def _is_able(self, node: NodeId, barred: Container[NodeId]) -> bool:
        member = self._router.members.get(node)
        if member is None or node in barred or node in self._router.suspects:
            return False
        idle = member.presence.idle
        offers = idle is not None and idle.slots > 0 and (node == self._me or "onnx" in idle.kinds)
        return offers and STREAMS in member.presence.features

    def _passes(self, place: Place) -> Passes:
        """For a station, the satellites that its antennas will follow."""
        plan = self._router.plan
        if plan is None or plan.trajectory is None:
            return {}
        site = plan.site_of(place.name) if place.node is None else self._router.site(place.node)
        if place.region is not None and place.has_radius:
            passes: Passes = coverage_of(plan, place.region).by_site
        elif site is not None and not (place.region and place.region.speed_km_h):
            passes = {} if plan.kinds[site] == "satellite" else _contacts(plan, site)
        else:
            passes = {} if place.region is None else self._in_view(plan, place.region)
        return {site: spans for site, spans in passes.items() if plan.kinds[site] == "satellite"}

    def _in_view(self, plan: ContactPlan, region: RegionSpec) -> Passes:
        known: dict[RegionSpec, Passes] = plan.cache.setdefault("in-view", {})
        if region not in known:
            assert plan.trajectory is not None and self._policy is not None
            if len(known) >= REGIONS_MAX:
                del known[next(iter(known))]
            known[region] = visible_from_centre(plan.trajectory, region, self._policy).by_site
        return known[region]


def _contacts(plan: ContactPlan, site: int) -> Passes:
    passes: dict[int, list[Span]] = {}
    for contact in plan.contacts_of(site):
        passes.setdefault(contact.peer, []).append((contact.begin, contact.finish))
    return passes
