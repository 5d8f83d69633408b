"""The choice of a service's guardians: satellites of its operator that stay in contact."""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice

from meshd.routing.router import Router
from meshd.routing.tolerances import STEADY
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.placement.constraints import missing_features
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.replicas import AHEAD_MAX_NS, choose_replicas, stays_in_contact
from meshd.scheduler.replication.admission import is_forming
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.record import ServiceDefinition
from protocols import abilities
from protocols.bounds import GUARDIANS_MAX
from protocols.features import guardian_features
from protocols.types import Instant, NodeId


class Recruitment:
    """Decides which nodes should join the group of a service, and which should leave it."""

    def __init__(self, me: NodeId, router: Router, loads: LoadTable, ownership: Ownership) -> None:
        self._me = me
        self._router = router
        self._loads = loads
        self._ownership = ownership

    def admits(self, definition: ServiceDefinition, node: NodeId) -> bool:
        """Return whether a node's presence allows it to be invited, wherever it is at present."""
        return (
            self._router.directory.supports(node, abilities.GUARDED_SERVICES)
            and not missing_features(self._router, node, guardian_features(definition.spec))
            and not self.is_grounded(definition, node)
            and self._ownership.has_say(node, self._me)
        )

    def is_grounded(self, definition: ServiceDefinition, node: NodeId) -> bool:
        """Return whether a service belongs in orbit, and a node is not there."""
        return definition.in_orbit and self._router.directory.satellite(node) is None

    def is_old(self, node: NodeId) -> bool:
        """Return whether a node is not known to read more than the inline format of a record."""
        return node != self._me and not self._router.directory.supports(node, abilities.SEALED_IDS)

    def candidates(
        self, group: ServiceGroup, taken: Collection[NodeId], now: Instant
    ) -> list[NodeId]:
        """Return the best nodes to invite, except for those in `taken`.

        A station is about to hand the group over, so its candidates need to stay in contact with
        each other instead of with it.
        """
        router = self._router
        definition = group.definition
        until = now + AHEAD_MAX_NS
        if router.plan_end is not None:  # Beyond it, no node would seem to be in contact.
            until = max(now, min(until, router.plan_end - STEADY.limit_ns))
        is_grounded = self.is_grounded(definition, self._me)
        ends_at = now if is_grounded else until
        able = [
            node
            for node in choose_replicas(router, self._loads, self._me, taken, ends_at, now)
            if self.admits(definition, node) and not router.outages.is_retiring(node, now)
            if group.newest.is_inline or not self.is_old(node)
        ]
        hub = able[0] if able and is_grounded else self._me
        steady = (n for n in able if n == hub or stays_in_contact(router, hub, n, until, now))
        return list(islice(steady, GUARDIANS_MAX))

    def should_leave(self, group: ServiceGroup, node: NodeId, now: Instant) -> bool:
        """Return whether a member should give up its role: it retires, is full or is a station.

        The leader of a forming group stays, since members that it has not admitted cannot vote.
        """
        if group.pointer is None or (node == self._me and is_forming(group.raft.hard_state)):
            return False
        if node == self._me and now < group.full_until:
            return True
        is_retiring = self._router.outages.is_retiring(node, now)
        directory = self._router.directory
        if node in directory.members and self.is_old(node) and not group.newest.is_inline:
            return True  # It was rolled back, and may answer although it can store no state.
        is_known = node in directory.members or directory.site(node) is not None
        return is_retiring or (is_known and self.is_grounded(group.definition, node))
