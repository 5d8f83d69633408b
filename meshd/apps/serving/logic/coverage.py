"""Find the nodes that can serve a model to a place: satellites that pass over it, and
near nodes.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

import msgspec

from meshd.orbits.contacts.coverage import REGIONS_MAX, Span, coverage_of, visible_from_centre
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import ContactPlan
from meshd.routing.router import Router
from meshd.scheduler.placement.succession import longest_stay, satellite_site
from protocols.features import DRAINED, JOBS_3, STREAMS
from protocols.jobspec import RegionSpec
from protocols.types import Duration, Instant, NodeId

NEAREST_MAX = 64
"""Number of nearest nodes considered for a place, in addition to the satellites that pass
over it.
"""

Passes = Mapping[int, Sequence[Span]]
"""The time spans during which each satellite is over a place, keyed by the satellite's
site index.
"""


class Place(msgspec.Struct, frozen=True):
    """A location at which a model should be available: a point on the ground, or a client node."""

    name: str
    region: RegionSpec | None = None
    """The point, with its radius and course, or None if the place is not given by coordinates."""
    has_radius: bool = False
    """Whether a satellite must be inside the region's radius, not merely visible from its
    centre.
    """
    node: NodeId | None = None
    """The client node whose location this place follows, or None for a configured place."""


@dataclass(frozen=True, slots=True)
class PlaceCoverage:
    """The candidate nodes for serving a place, with their delays and their passes over
    the place.
    """

    delays: Mapping[NodeId, Duration]
    """One-way delay from the place to every candidate node, ordered nearest first."""
    passes: Mapping[NodeId, Sequence[Span]]
    """The time spans (rise, set) during which each candidate satellite is over the place."""

    def pass_at(self, node: NodeId | None, at: Instant) -> Span | None:
        """Return the node's pass that includes time `at`, or None if it is not overhead then."""
        spans = () if node is None else self.passes.get(node, ())
        return next((span for span in spans if span[0] <= at < span[1]), None)

    def stays(self, at: Instant) -> dict[NodeId, Instant]:
        """Return the satellites that are over the place at time `at`, each with the time
        it sets.
        """
        return {node: span[1] for node in self.passes if (span := self.pass_at(node, at))}

    def next_to_rise(self, at: Instant, taken: Container[NodeId]) -> tuple[Instant, NodeId] | None:
        """Return the rise time and id of the first satellite not in `taken` to rise after `at`."""
        free = ((node, spans) for node, spans in self.passes.items() if node not in taken)
        rises = ((begin, node) for node, spans in free for begin, _ in spans if begin > at)
        return min(rises, default=None)

    def nearest(self, taken: Container[NodeId]) -> NodeId | None:
        """Return the nearest candidate node that is not in `taken`, or None if there is none."""
        return next((node for node in self.delays if node not in taken), None)


class CoverageReader:
    """Computes the `PlaceCoverage` of a place from the router's contact plan and member list.

    The reader accesses the router's state directly, so call it only between the node's events.
    """

    def __init__(self, me: NodeId, router: Router, policy: LinkPolicy | None) -> None:
        self._me = me
        self._router = router
        self._policy = policy

    def coverage(self, place: Place, excluded: Container[NodeId], now: Instant) -> PlaceCoverage:
        """Return the reachable nodes that can serve a place, leaving out those in `excluded`.

        If any of the nearest eligible nodes is a satellite, only satellites are candidates. Other
        nodes are used when no satellite qualifies, for example without a constellation.
        """
        router = self._router
        at_sites = ((router.node_at(site), spans) for site, spans in self._passes(place).items())
        passes = {node: spans for node, spans in at_sites if node and self._is_able(node, excluded)}
        centre = place.node or longest_stay(PlaceCoverage({}, passes).stays(now)) or self._me
        delays = router.peek_delays_from(centre, now)
        able = (node for node in delays.nearest() if self._is_able(node, excluded))
        near = list(islice(able, NEAREST_MAX))
        near = [node for node in near if satellite_site(router, node) is not None] or near
        nodes = [node for node in (*near, *passes) if node in delays]
        passes = {node: spans for node, spans in passes.items() if node in delays}
        return PlaceCoverage({node: delays[node] for node in nodes}, passes)

    def among(self, nodes: Sequence[NodeId], excluded: Container[NodeId]) -> PlaceCoverage:
        """Return a coverage of the eligible `nodes`, in the given order and regardless of
        location.
        """
        return PlaceCoverage({node: 0 for node in nodes if self._is_able(node, excluded)}, {})

    def old_nodes(self) -> set[NodeId]:
        """Return the members that run a release before 0.3.0."""
        members = self._router.members.items()
        return {node for node, member in members if JOBS_3 not in member.presence.features}

    def is_drained(self, node: NodeId | None) -> bool:
        """Return whether a node has announced that it is drained, or is about to have an outage."""
        if self._router.outages.is_leaving(node):
            return True
        member = None if node is None else self._router.members.get(node)
        return member is not None and DRAINED in member.presence.features

    def _is_able(self, node: NodeId, excluded: Container[NodeId]) -> bool:
        """Return whether a node can host a replica: it is alive, offers slots and
        supports streams.
        """
        member = self._router.members.get(node)
        if member is None or node in excluded or node in self._router.suspects:
            return False
        if self._router.outages.is_leaving(node):
            return False
        idle = member.presence.idle
        offers = idle is not None and idle.slots > 0 and (node == self._me or "onnx" in idle.kinds)
        return offers and STREAMS in member.presence.features

    def _passes(self, place: Place) -> Passes:
        """Return the satellite passes over a place, or none if there is no constellation.

        For a ground station these are its planned contacts, which include only the satellites that
        its antennas will track.
        """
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
        """Return the passes visible from a region's centre, cached with the contact plan."""
        known: dict[RegionSpec, Passes] = plan.cache.setdefault("in-view", {})
        if region not in known:
            assert plan.trajectory is not None and self._policy is not None
            if len(known) >= REGIONS_MAX:
                del known[next(iter(known))]
            known[region] = visible_from_centre(plan.trajectory, region, self._policy).by_site
        return known[region]


def _contacts(plan: ContactPlan, site: int) -> Passes:
    """Return the planned contacts of a site as time spans, grouped by peer site."""
    passes: dict[int, list[Span]] = {}
    for contact in plan.contacts_of(site):
        passes.setdefault(contact.peer, []).append((contact.begin, contact.finish))
    return passes
