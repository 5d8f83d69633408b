"""Finds the nodes that can run the next turn of a service."""

from meshd.cluster.tolerances import PLACEMENT
from meshd.network.context import NodeContext
from meshd.routing.availability import Reachability
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.placement.broker import NODES_MAX
from meshd.scheduler.placement.constraints import (
    PlacementConstraints,
    advertised_by,
    is_unconstrained,
    regions_of,
)
from meshd.scheduler.placement.gpu_needs import demand_on
from meshd.scheduler.placement.succession import (
    AHEAD_NS,
    PassFinder,
    PlacePasses,
)
from meshd.scheduler.services.service import (
    Service,
)
from protocols.record import Beacon
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

TURN_MARGIN_NS = SECOND
"""Time that a satellite must stay over the region beyond a turn's estimate to keep serving."""

LOAD_LAG_NS = SECOND
"""Time after which a node's beacons show a change of its load, without the light time."""


class TurnHosts:
    """Judges nodes by their passes, outages and loads."""

    def __init__(self, context: NodeContext, scheduler: Scheduler) -> None:
        self._me = context.me
        self._cluster = context.cluster
        self._absences = context.absences
        self._scheduler = scheduler
        self._constraints = PlacementConstraints(context.cluster)
        self.finder = PassFinder(context.cluster)

    def passes(self, service: Service, now: Instant) -> PlacePasses:
        """Return the passes of the known satellites over a service's region, if it has one."""
        return self.finder.passes(service.place, now) if service.place else PlacePasses({})

    def stays(self, service: Service, now: Instant, at: Instant) -> dict[NodeId, Instant]:
        """Return the eligible nodes that are over the region at time `at`, and when each leaves."""
        spec = service.row.spec
        if service.place or not service.failures:  # Slow failures must not outlast exclusions.
            service.excluded.expire(now)
        count = None if service.place is None and is_unconstrained(spec) else NODES_MAX
        candidates = self._scheduler.loads.candidates(spec.kind, self._me, now, count)
        nodes = [candidate.node for candidate in candidates]
        ineligible = self._constraints.permanent_reasons(spec, nodes)
        nodes = [node for node in nodes if node not in ineligible]
        nodes = [node for node in nodes if not self._meets_outage(service, node, at)]
        if service.place is None:
            far = {each.node for each in candidates if each.is_away}  # Only these need a search.
            in_reach = [node for node in nodes if node not in far or self._is_in_reach(node, now)]
            stays = dict.fromkeys(in_reach or nodes, now + AHEAD_NS + MINUTE)
        else:
            stays = self._overhead(service, nodes, now, at)
        nodes = service.excluded.preferred(list(stays))
        stays = {node: stays[node] for node in nodes}
        return self._prefer_free(service, stays, now) if at == now else stays

    def leaves_at(self, service: Service, now: Instant) -> Instant:
        """Return when the last serving node leaves the region, or `now` if it is not over it."""
        nodes = [service.row.node] if service.row.node else []
        return max(self._overhead(service, nodes, now, now).values(), default=now)

    def why_left(self, service: Service, now: Instant) -> str:
        """Return the `Tenure.why` of a handover from a serving node on which no turn has failed."""
        node = service.row.node
        if node in self._cluster.directory.drained:
            return "draining"
        if self._meets_outage(service, node, now):
            return "outage"
        if node is not None and self.is_busy(service, node, now):
            return "busy"
        return "silent" if self.leaves_at(service, now) >= turn_end(service, now) else "left"

    def is_free(self, service: Service, node: NodeId, now: Instant) -> bool:
        """Return whether a node is in reach and has the slots for a turn."""
        is_away = PLACEMENT.is_gap(self._scheduler.loads.trip_ns(node, now))
        return not is_away and not self.is_busy(service, node, now)

    def is_busy(self, service: Service, node: NodeId, now: Instant) -> bool:
        """Return whether a new turn would wait behind other work on a node."""
        load = self._load(node, now)
        slots = service.row.spec.limits.slots
        if self._lacks_gpus(service, node, now):
            return True
        if load is None or load.running + load.queued + slots <= load.slots:
            return False
        if node == self._me or node != service.row.node:
            return True
        # A beacon from before the end of the last turn counts that turn, however late it arrives.
        is_outdated = self._scheduler.loads.reported_at(node, now) <= service.ended_at
        if is_outdated and load.running + load.queued <= load.slots:
            return False
        return now >= service.ended_at + self._lag_ns(node, now)

    def _lacks_gpus(self, service: Service, node: NodeId, now: Instant) -> bool:
        """Return whether a turn is known to have to wait for a node's GPUs."""
        spec = service.row.spec
        loads = self._scheduler.loads
        if not demand_on(spec, spec, advertised_by(self._cluster, node)).gpus:
            return False
        return loads.has_reserved_gpus(node, now) or loads.queued_for_gpus(node, now) > 0

    def seems_queued(self, service: Service, now: Instant) -> bool:
        """Return whether a service's current job seems to wait for a slot.

        Other nodes do not report when a run starts, so this is assumed of a job that is overdue on
        a node with a queue. The patience doubles with each move, so that a slow turn still ends.
        """
        node = service.job_node
        if node is None or now < service.submitted_at + LOAD_LAG_NS:
            return False
        load = self._load(node, now)
        if load is None or not load.queued:
            return False
        if node == self._me:
            held = self._scheduler.runner.held.values()
            return any(x.offer.job == service.row.job and x.state is RunState.QUEUED for x in held)
        spec = service.row.spec
        expected_ns = self._scheduler.broker.expect(spec, spec.shards[0])
        patience_ns = (expected_ns + self._lag_ns(node, now)) << service.moves
        return now >= service.submitted_at + patience_ns

    def _prefer_free(
        self, service: Service, stays: dict[NodeId, Instant], now: Instant
    ) -> dict[NodeId, Instant]:
        """Narrow a choice to the free nodes that stay for a whole turn, if others are busy."""
        if not any(self.is_busy(service, node, now) for node in stays):
            return stays
        lasting = (node for node in stays if stays[node] >= turn_end(service, now))
        return {node: stays[node] for node in lasting if self.is_free(service, node, now)} or stays

    def _load(self, node: NodeId, now: Instant) -> Beacon | None:
        if node == self._me:
            return self._scheduler.runner.current_load(now)
        return self._scheduler.loads.beacon_of(node, now)

    def _lag_ns(self, node: NodeId, now: Instant) -> Duration:
        return self._cluster.pace.stretch(LOAD_LAG_NS) + 2 * self._scheduler.loads.trip_ns(
            node, now
        )

    def _is_in_reach(self, node: NodeId, now: Instant) -> bool:
        return self._absences.availability(node, now).state is Reachability.IN_REACH

    def _meets_outage(self, service: Service, node: NodeId | None, at: Instant) -> bool:
        """Return whether a turn that starts at `at` could run into a planned outage of a node."""
        spec = service.row.spec
        outages = self._cluster.outages
        if node is None or not outages.may_stop(node):
            return False
        expected_ns = self._scheduler.broker.expect(spec, spec.shards[0])
        turn_ns = max(turn_end(service, at) - at, expected_ns + TURN_MARGIN_NS)
        return outages.obstacle(node, at, turn_ns) is not None

    def _overhead(
        self, service: Service, nodes: list[NodeId], now: Instant, at: Instant
    ) -> dict[NodeId, Instant]:
        """Return those of some nodes that are over the region at `at`, and when each has to stop.

        A node also stops for a planned outage, and for an eclipse if the service needs sunlight.
        """
        cluster = self._cluster
        passes = self.passes(service, now)
        sunlight = regions_of(service.row.spec.placement)[1:]
        stays = {}
        for node in nodes:
            site = cluster.directory.site(node)
            until = cluster.geometry.stays_until(site, sunlight, at, passes.leaves_at(node, at))
            if until > at:
                stops_at = cluster.outages.work_ends_at(node, at)
                stays[node] = until if stops_at is None else min(until, max(at, stops_at))
        return stays


def turn_end(service: Service, now: Instant) -> Instant:
    """Return the time until which a node must stay over the region to run a turn starting now."""
    return now + round(service.row.spec.estimate_s * SECOND) + TURN_MARGIN_NS
