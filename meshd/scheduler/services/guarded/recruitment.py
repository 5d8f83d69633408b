"""The choice of a service's guardians: nodes of its operator that stay in contact.

Where satellites have lasers, a service normally belongs in orbit, so that it outlives all stations.
Otherwise its guardians are chosen like those of a job, among the nodes in contact with its leader.
"""

from collections.abc import Collection, Iterator
from itertools import chain, islice

from meshd.cluster.cluster import Cluster
from meshd.cluster.conditions import Role
from meshd.cluster.tolerances import STEADY
from meshd.routing.router import Router
from meshd.scheduler.jobs.guardian.guardian_needs import steady_guardians
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.placement.constraints import PlacementConstraints, key_refusal
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.replicas import AHEAD_MAX_NS, choose_replicas
from meshd.scheduler.replication.admission import is_forming
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.record import ServiceDefinition
from protocols.jobspec import JobSpec
from protocols.types import Instant, NodeId


class Recruitment:
    """Decides which nodes should join the group of a service, and which should leave it."""

    def __init__(
        self, me: NodeId, router: Router, cluster: Cluster, loads: LoadTable, ownership: Ownership
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._loads = loads
        self._ownership = ownership
        self._constraints = PlacementConstraints(cluster)

    def belongs_in_orbit(self, spec: JobSpec, guardians: int, now: Instant) -> bool:
        """Return whether only satellites should guard a service that is started at this node.

        The constellation needs enough of them, with lasers to reach each other. Stations to which
        the service is confined may guard it even then, provided that enough nodes stay in contact
        with this one.
        """
        router = self._router
        cluster = self._cluster
        if not (cluster.geometry.has_orbits and router.has_lasers):
            return False
        satellites = (kind for kind in cluster.geometry.kinds if kind == "satellite")
        if len(list(islice(satellites, guardians))) < guardians:
            return False
        if not _is_confined(spec):
            return True
        until = contact_horizon(router, now)
        steady = steady_guardians(
            router, self._cluster, self._me, self._ranked(spec, (), until, now), until, now
        )
        hosts = self._preferred(spec, [self._me, *steady])
        has_station = any(cluster.directory.satellite(node) is None for node in hosts)
        return not has_station or len(steady) + 1 < guardians

    def has_steady_group(self, spec: JobSpec, guardians: int, now: Instant) -> bool:
        """Return whether enough nodes that could guard a new service stay in contact.

        One of them is this node, unless it is a station that would hand the service over.
        """
        router = self._router
        until = contact_horizon(router, now)
        in_orbit = self.belongs_in_orbit(spec, guardians, now)
        is_grounded = in_orbit and self._cluster.directory.satellite(self._me) is None
        ranked = self._ranked(spec, (), now if is_grounded else until, now)
        able = (
            n for n in ranked if not in_orbit or self._cluster.directory.satellite(n) is not None
        )
        hub = next(able, None) if is_grounded else self._me
        if hub is None:
            return False
        return len(steady_guardians(router, self._cluster, hub, able, until, now)) + 1 >= guardians

    def admits(self, definition: ServiceDefinition, node: NodeId) -> bool:
        """Return whether a node's presence allows it to be invited, wherever it is at present."""
        return self._can_guard(definition.spec, node) and not self.is_grounded(definition, node)

    def is_grounded(self, definition: ServiceDefinition, node: NodeId) -> bool:
        """Return whether a service belongs in orbit, and a node is not there."""
        return definition.in_orbit and self._cluster.directory.satellite(node) is None

    def candidates(
        self, group: ServiceGroup, taken: Collection[NodeId], now: Instant
    ) -> list[NodeId]:
        """Return the best nodes to invite, except for those in `taken`.

        A station is about to hand over a service that belongs in orbit, so its candidates need to
        stay in contact with each other instead of with it. Any other service prefers nodes that
        stay for the whole plan. Unlike a job, it cannot begin with fewer guardians, so any node in
        reach may complete its first group.
        """
        router = self._router
        definition = group.definition

        def reachable_until(ends_at: Instant) -> Iterator[NodeId]:
            ranked = self._ranked(definition.spec, taken, ends_at, now)
            return (node for node in ranked if not self.is_grounded(definition, node))

        until = contact_horizon(router, now)
        soon = min(until, now + AHEAD_MAX_NS)
        is_grounded = self.is_grounded(definition, self._me)
        able = reachable_until(now if is_grounded else soon)
        best = list(islice(able, 1))
        hub = best[0] if best and is_grounded else self._me
        steady = steady_guardians(router, self._cluster, hub, chain(best, able), soon, now)
        if definition.in_orbit:
            return steady
        if steady and until > soon:
            lasting = steady_guardians(
                router, self._cluster, hub, reachable_until(until), until, now
            )
            steady = [*lasting, *(node for node in steady if node not in lasting)]
        if group.is_formed:
            return steady
        passing = [node for node in reachable_until(now) if node not in steady]
        passing.sort(key=lambda node: self._cluster.directory.satellite(node) is not None)
        return [*steady, *passing]

    def should_leave(self, group: ServiceGroup, node: NodeId, now: Instant) -> bool:
        """Return whether a member should give up its role: it retires, is full or is a station.

        The leader of a forming group stays, since members that it has not admitted cannot vote.
        """
        if group.pointer is None or (node == self._me and is_forming(group.raft.hard_state)):
            return False
        if node == self._me and now < group.full_until:
            return True
        is_retiring = self._cluster.outages.is_retiring(node, now)
        directory = self._cluster.directory
        is_outdated = directory.is_too_old(node) or key_refusal(
            directory, node, group.definition.spec
        )
        if node != self._me and is_outdated:
            return True  # It was rolled back, and may answer although it can store no state.
        is_known = node in directory.members or directory.site(node) is not None
        return is_retiring or (is_known and self.is_grounded(group.definition, node))

    def _can_guard(self, spec: JobSpec, node: NodeId) -> bool:
        directory = self._cluster.directory
        can_decode = directory.knows(node) and not key_refusal(directory, node, spec)
        return can_decode and self._ownership.has_say(node, self._me)

    def _ranked(
        self, spec: JobSpec, taken: Collection[NodeId], ends_at: Instant, now: Instant
    ) -> Iterator[NodeId]:
        """Return the nodes of `choose_replicas` that can guard a service, preferred ones first.

        The ranking stays lazy unless the service is confined, since any node may then be preferred.
        """
        able = (
            node
            for node in choose_replicas(
                self._router, self._cluster, self._loads, self._me, taken, ends_at, now
            )
            if self._can_guard(spec, node) and not self._cluster.obstacle(node, Role.GUARDIAN, now)
        )
        if not _is_confined(spec):
            return able
        nodes = list(able)
        preferred = self._preferred(spec, nodes)
        return iter(sorted(nodes, key=lambda node: node not in preferred))

    def _preferred(self, spec: JobSpec, nodes: list[NodeId]) -> set[NodeId]:
        """Return those of some nodes that meet the constraints of a confined service."""
        return set(nodes).difference(self._constraints.permanent_reasons(spec, nodes))


def contact_horizon(router: Router, now: Instant) -> Instant:
    """Return the latest time for which contacts are predicted, since a service has no deadline."""
    if router.plan_end is None:
        return now + AHEAD_MAX_NS
    return max(now, router.plan_end - STEADY.limit_ns)


def _is_confined(spec: JobSpec) -> bool:
    return bool(spec.placement.nodes or spec.placement.labels)
