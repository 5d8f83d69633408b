"""The port of the remote calls to services, as in Raft's client interaction.

It checks who has sent each message, and passes calls to `server` and replies to `caller`.
"""

from meshd.core import (
    BlobLoaded,
    Effect,
    Event,
    PayloadArrived,
    PayloadOffered,
    ServiceWanted,
    Started,
    TimerFired,
)
from meshd.core.deadlines import DeadlineReporter
from meshd.core.refusals import refusal
from meshd.core.service_calls import ServiceCalled
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR, Ownership
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.services.caller import CALL_LIFETIME_NS, POLL_NUMBER, CallSender
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.leader import GuardedServices
from meshd.scheduler.services.guarded.removals import ServiceRemovals
from meshd.scheduler.services.server import CallServer
from meshd.scheduler.services.unguarded import Services
from protocols.codecs import SERVICE_CALLS
from protocols.errors import ProtocolError
from protocols.features import service_features
from protocols.packet_labels import PacketLabel
from protocols.service import (
    SERVICE_CALL_PORT,
    UNGUARDED_MARK,
    ServiceCall,
    ServiceMessage,
    ServiceReply,
)
from protocols.types import Instant, JobId, NodeId

_FOREIGN = "the service belongs to another operator; use a daemon of that operator"
"""The message with which a call between the nodes of two operators is refused."""


class ServiceCalls(DeadlineReporter):
    """Sends this node's calls to guardians, and answers calls about the services that it knows."""

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        trust: Trust,
        services: Services,
        guarded: GuardedServices,
    ) -> None:
        self._me = context.me
        self._cluster = context.cluster
        router = context.router
        self._trust = trust
        self._ownership = Ownership(self._me, trust)
        self._services = services
        label = PacketLabel.SERVICE_CALLS
        courier = Courier(
            self._me, label, SERVICE_CALL_PORT, SERVICE_CALLS, router, context.cluster
        )
        self._ids = courier.ids
        self.removals = ServiceRemovals(context, courier)
        self.caller = CallSender(context, guarded, courier, self._send)
        self.server = CallServer(
            context, scheduler, trust, services, guarded, self.removals, self._send
        )
        self.features: tuple[str, ...] = ()
        """The features with which the node's presence must advertise the services known here."""
        guarded.on_change = self._on_change
        guarded.on_unknown = self._tell_if_removed

    def next_deadline(self) -> Instant | None:
        return earliest(
            self.caller.next_deadline(),
            self.server.leases.next_deadline(),
            self.removals.next_deadline(),
        )

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case ServiceCalled():
                return self.caller.call(event, now)
            case Started(rows=rows):
                self.removals.restore(rows, now)
                self.server.on_started()
                self.report_deadline()
                self._advertise()
                return []
            case ServiceWanted():
                self._advertise()
                return []
            case TimerFired():
                self.server.leases.expire(now)
                self.report_deadline()
                return self.caller.wake(now) + self.removals.wake(now)
            case BlobLoaded(cid=cid, data=data):
                return self.server.on_loaded(cid, data, now)
        assert isinstance(event, PayloadArrived)
        try:
            message = SERVICE_CALLS.decode(event.payload)
        except ProtocolError as error:
            return [refusal(event.source, error)]
        return self._on_message(event.source, message, now)

    def _advertise(self) -> None:
        names = [each.definition.name for each in self.server.listed()]
        names += (each.name + UNGUARDED_MARK for each in self._services.view())
        self.features = service_features(names)

    def _on_message(self, source: NodeId, message: ServiceMessage, now: Instant) -> list[Effect]:
        """Handle a message from a node of this node's operator, whose services it guards."""
        self.report_deadline()
        if source != self._me and self._trust.distrust_reason(source):
            return []
        if self._ownership.is_stranger(source, self._me):
            denial = ServiceReply(message.number, OTHER_OPERATOR, _FOREIGN, is_final=False)
            if isinstance(message, ServiceCall):
                return self._send(source, denial, now)
            return self.caller.on_reply(source, denial, now)
        if self._ownership.has_say(source, self._me):
            if isinstance(message, ServiceCall):
                return self._on_call(source, message, now)
            confirmed = self.removals.on_reply(source, message, now)
            return confirmed + self.caller.on_reply(source, message, now)
        return []

    def _on_call(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        effects = self.server.on_call(source, call, now)
        if call.verb == "discard":
            self.caller.seen.pop(call.service, None)
            self._advertise()
        elif call.number == POLL_NUMBER:
            effects += self._tell_if_removed(call.service, source, now)
        return effects

    def _tell_if_removed(self, service: JobId, holder: NodeId, now: Instant) -> list[Effect]:
        """Pass a service's removal, if there was one, to a node that evidently still has it."""
        if service not in self.removals:
            return []
        self.report_deadline()
        return self.removals.add(service, (holder,), now)

    def _on_change(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        self.report_deadline()
        self._advertise()
        if not group.is_guardian and group in self.server.listed():
            self.caller.watch(group.id, now)
        return self.server.on_change(group, now)

    def _send(self, node: NodeId, message: ServiceMessage, now: Instant) -> list[Effect]:
        if node == self._me:
            return self._on_message(node, message, now)
        payload = SERVICE_CALLS.encode(message)
        lifetime_ns = self._cluster.pace.stretch(CALL_LIFETIME_NS)
        return [PayloadOffered(self._ids.next(now), node, SERVICE_CALL_PORT, payload, lifetime_ns)]
