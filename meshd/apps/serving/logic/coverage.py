"""Find the nodes that can serve a model to a place: satellites that pass over it, and
near nodes.
"""

from collections import Counter
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import TypeAlias

from meshd.apps.serving.logic.deployment import Deployment
from meshd.apps.serving.logic.host_rules import HostRules, ModelConstraints
from meshd.apps.serving.logic.proximity import Proximity
from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import Role
from meshd.cluster.tolerances import NO_WAIT, TRANSFER
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.routing.router import Router
from meshd.scheduler.placement.eligibility import offers_kind
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.succession import (
    PassFinder,
    Place,
    PlacePasses,
    longest_stay,
)
from protocols.servers import ServerSpec
from protocols.types import Duration, Instant, NodeId

NEAREST_MAX = 64
"""Number of nearest nodes considered for a place, in addition to the satellites that pass
over it.
"""

_KINDS = ("onnx", "command")
"""The kinds of program that replicas are. `HostRules` checks for the one that a model needs."""

IsAllowed: TypeAlias = Callable[[NodeId], bool]
"""Predicate that tells whether a node may be considered for a replica."""


@dataclass(frozen=True, slots=True)
class PlaceCoverage(PlacePasses):
    """The candidate nodes for serving a place, with their delays and their passes over
    the place.

    Without lasers, `passes` also has the satellites that become candidates once they rise.
    """

    delays: Mapping[NodeId, Duration]
    """One-way delay from the place to every candidate node, ordered nearest first."""
    groups: Mapping[NodeId, object] = field(default_factory=dict)
    """The plane or operator of every candidate node if replicas are spread, otherwise empty."""
    proximity: Proximity | None = None
    """The preference for near satellites, if the place is a point with a radius."""

    def choose(
        self, stays: Mapping[NodeId, Instant], taken: Container[NodeId], at: Instant
    ) -> NodeId | None:
        """Return the satellite of `stays` that should serve from `at`, or None if all are taken."""
        free = {node: until for node, until in stays.items() if node not in taken}
        near = self.proximity.shortlist(free, at) if self.proximity else {}
        return longest_stay(near or free)

    def among(self, nodes: Container[NodeId]) -> PlaceCoverage:
        """Return the coverage of some of the candidate nodes."""
        delays = {node: ns for node, ns in self.delays.items() if node in nodes}
        passes = {node: spans for node, spans in self.passes.items() if node in delays}
        return PlaceCoverage(passes, delays, proximity=self.proximity)

    def apart_from(self, others: Collection[NodeId]) -> PlaceCoverage:
        """Return the coverage of the free nodes in the groups that the `others` use least."""
        free = {node: group for node, group in self.groups.items() if node not in others}
        if not free:
            return self
        used = Counter(self.groups[node] for node in others if node in self.groups)
        least = min(used[group] for group in free.values())
        return self.among({node for node, group in free.items() if used[group] == least})

    def nearest(self, taken: Container[NodeId]) -> NodeId | None:
        """Return the nearest candidate node that is not in `taken`, or None if there is none."""
        return next((node for node in self.delays if node not in taken), None)


class CoverageReader:
    """Computes the `PlaceCoverage` of a place from the router's geometry and directory.

    The reader accesses the router's state directly, so call it only between the node's events.
    """

    def __init__(
        self,
        me: NodeId,
        router: Router,
        cluster: Cluster,
        loads: LoadTable,
        policy: LinkPolicy | None,
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._loads = loads
        self._do_stations_relay = bool(policy and policy.terrestrial_rate_bps)
        self.finder = PassFinder(cluster, policy)

    @property
    def reaches_all(self) -> bool:
        """Whether every live satellite counts as reachable, as it does in a lattice."""
        return self._cluster.geometry.is_lattice

    @property
    def is_isolated(self) -> bool:
        """Whether satellites cannot reach each other, neither by laser nor through the ground."""
        return not (self._router.has_lasers or self._do_stations_relay)

    def rules(self, version: Deployment) -> HostRules:
        """Return the rules that apply a version's constraints to the nodes that are known here."""
        return self.rules_for(version.requirements, version.places, version.server or None)

    def rules_for(
        self, constraints: ModelConstraints, places: Sequence[Place], server: ServerSpec | None
    ) -> HostRules:
        return HostRules(constraints, places, self._cluster, self._loads, server)

    def hosts(self, named: Sequence[NodeId]) -> list[NodeId]:
        """Return the nodes that can host a replica, among the `named` ones if there are any."""
        return [node for node in named or self._cluster.directory.members if self.is_able(node)]

    def coverage(self, place: Place, is_allowed: IsAllowed, now: Instant) -> PlaceCoverage:
        """Return the reachable nodes that can serve a place and are allowed to.

        If any of the nearest eligible nodes is a satellite, only satellites are candidates. Other
        nodes are used when no satellite qualifies, for example without a constellation.

        Delays are measured from the satellite that stays over the place longest, or from this node
        if that satellite reaches no other. Without lasers, only satellites in contact qualify.
        """
        router = self._router
        known = self.finder.passes(place, now).passes
        passes = {
            node: spans for node, spans in known.items() if self.is_able(node) and is_allowed(node)
        }
        stays = PlacePasses(passes).stays(now)
        overhead = None if self.is_isolated else longest_stay(stays)
        delays = router.peek_delays_from(place.node or overhead or self._me, now)

        def is_in_reach(node: NodeId) -> bool:
            return node in delays and (router.has_lasers or not TRANSFER.is_gap(delays[node]))

        reached = filter(is_in_reach, delays.nearest())
        able = (node for node in reached if self.is_able(node) and is_allowed(node))
        near = list(islice(able, NEAREST_MAX))
        near = [
            node for node in near if self._cluster.directory.satellite(node) is not None
        ] or near
        nodes = filter(is_in_reach, (*near, *passes))
        rising = () if router.has_lasers else passes.keys() - stays.keys()
        passes = {n: spans for n, spans in passes.items() if n in rising or is_in_reach(n)}
        return PlaceCoverage(passes, {node: delays[node] for node in nodes})

    def proximity(self, place: Place, now: Instant) -> Proximity | None:
        """Return the preference for near satellites, or None unless a point has a radius."""
        is_circle = place.has_radius and place.region is not None and not place.region.area
        return (
            Proximity(self._router, self._cluster, self.finder, place, now) if is_circle else None
        )

    def has_candidates(self, sites: Sequence[int], coverage: PlaceCoverage, count: int) -> bool:
        """Return whether the nodes of at least `count` of some sites can serve a place."""
        nodes = map(self._cluster.directory.node_at, sites)
        return sum(node in coverage.passes for node in nodes) >= count

    def among(self, nodes: Sequence[NodeId], is_allowed: IsAllowed) -> PlaceCoverage:
        """Return a coverage of the eligible `nodes`, in the given order and regardless of
        location.
        """
        return PlaceCoverage({}, {n: 0 for n in nodes if self.is_able(n) and is_allowed(n)})

    def is_pass_due(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node's silence may only mean that its pass is late or interrupted.

        That is so during a predicted pass and just before it, unless the node is suspected.
        """
        router = self._router
        if node in self._cluster.directory.suspects or not router.awaits_pass(node, now):
            return False
        return not all(router.predicts_gap(node, at) for at in (now, now + TRANSFER.limit_ns))

    def is_late(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node that can host a replica is out of contact in a pass that is due."""
        if not self.is_able(node) or not self.is_pass_due(node, now):
            return False
        return not self._router.is_reachable(node, now, NO_WAIT)

    def has_set(self, node: NodeId, now: Instant) -> bool:
        """Return whether a satellite without lasers is out of contact as predicted."""
        return not self._router.has_lasers and self._router.predicts_gap(node, now)

    def is_drained(self, node: NodeId | None) -> bool:
        """Return whether a node has announced that it is drained, or is about to have an outage."""
        return self._cluster.outages.is_leaving(node) or node in self._cluster.directory.drained

    def can_control(self, node: NodeId) -> bool:
        """Return whether no condition bars a node from being the controller of a model."""
        return not self._cluster.obstacle(node, Role.MODEL_CONTROLLER)

    def load_refusal(self, node: NodeId) -> str:
        """Return why a node may not load a replica, or "" if no condition bars that."""
        obstacle = self._cluster.obstacle(node, Role.NEW_MODEL_REPLICA)
        return obstacle.sentence if obstacle else ""

    def is_able(self, node: NodeId) -> bool:
        """Return whether a node can host a replica: it is alive and recent, and offers slots."""
        member = self._cluster.directory.members.get(node)
        if member is None or self._cluster.obstacle(node, Role.MODEL_REPLICA):
            return False
        idle = member.presence.idle
        is_own = node == self._me
        offers = idle is not None and any(offers_kind(idle, each, is_own=is_own) for each in _KINDS)
        return offers and self._cluster.directory.takes_streams(node)
