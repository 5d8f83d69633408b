"""Both ends of the remote calls to services with guardians, as in Raft's client interaction.

A guardian answers only from committed state. The caller's end collects replies, and leaves the
search for the leader and all retries to the user's request. The node that has started a service
polls its guardians once it is none of them, to learn of their successors and of a stop.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import (
    BlobLoaded,
    Effect,
    Event,
    LoadBlob,
    PayloadArrived,
    PayloadOffered,
    TimerFired,
)
from meshd.core.deadlines import DeadlineReporter
from meshd.core.refusals import refusal
from meshd.core.service_calls import ServiceCalled
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.guarded.group import ServiceGroup
from meshd.scheduler.jobs.guarded.record import TurnResult
from meshd.scheduler.jobs.guarded.services import GuardedServices
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR, Ownership
from meshd.scheduler.jobs.service_status import describe_failure, named, status_of
from meshd.scheduler.jobs.services import SERVICES_KEPT_MAX
from protocols.bounds import GUARDIANS_MAX
from protocols.codecs import SERVICE_CALLS
from protocols.errors import MeshError, ProtocolError
from protocols.features import service_features
from protocols.forward import site_address
from protocols.packet_labels import PacketLabel
from protocols.service import (
    HEAD_BYTES_MAX,
    NAMESAKES_MAX,
    SERVICE_CALL_PORT,
    ServiceCall,
    ServiceMessage,
    ServiceReply,
    ServiceStatus,
)
from protocols.types import MINUTE, SECOND, Cid, Instant, JobId, NodeId

CALLS_MAX = 8_192
"""Maximum number of calls that either end remembers. The caller retransmits an evicted one."""

CALL_LIFETIME_NS = 10 * SECOND
"""Time to live of a call or a reply. Neither waits for a pass, because a user waits for them."""

POLL_BACKOFF = Backoff(15 * SECOND, 10 * MINUTE)
"""Interval at which the origin of a service polls its guardians. It grows while none answers."""

_POLL = 0
"""The number of every such poll, which no other call has."""

_FOREIGN = "the service belongs to another operator; use a daemon of that operator"
"""The message with which a call between the nodes of two operators is refused."""


@dataclass(slots=True)
class _SentCall:
    """The receivers of one call, and their latest replies."""

    sent_at: Instant = 0
    asked: set[NodeId] = field(default_factory=set)
    replies: dict[NodeId, ServiceReply] = field(default_factory=dict)


class ServiceCalls(DeadlineReporter):
    """Sends this node's calls to guardians, and answers calls about the services that it knows."""

    def __init__(self, context: NodeContext, trust: Trust, guarded: GuardedServices) -> None:
        self._me = context.me
        router = self._router = context.router
        self._trust = trust
        self._ownership = Ownership(self._me, trust)
        self._guarded = guarded
        label = PacketLabel.SERVICE_CALLS
        courier = Courier(self._me, label, SERVICE_CALL_PORT, SERVICE_CALLS, router)
        self._ids = courier.ids
        self._polls: RetryQueue[JobId, ServiceMessage] = context.retry_queues.new(
            courier, POLL_BACKOFF
        )
        self._last_number = 0
        self._sent: dict[int, _SentCall] = {}
        self._pending: dict[tuple[NodeId, int], ServiceCall] = {}
        """The calls that wait for a commit, by their caller and number."""
        self._loading: dict[Cid, list[tuple[NodeId, ServiceReply]]] = {}
        """The replies that wait for the first bytes of a state, each with its receiver."""
        self.seen: dict[JobId, ServiceStatus] = {}
        """The last current status of each service that was called from here, as an observer's."""
        self.features: tuple[str, ...] = ()
        """The features with which the node's presence must advertise the services known here."""
        guarded.on_change = self._on_change

    def next_deadline(self) -> Instant | None:
        return self._polls.next_deadline()

    def listed(self) -> list[ServiceGroup]:
        """Return the services that this node guards or has started."""
        groups = self._guarded.view()
        return [each for each in groups if each.is_guardian or each.definition.origin == self._me]

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case ServiceCalled():
                return self._call(event, now)
            case TimerFired():
                self.report_deadline()
                return [each for group in self._polls.due(now) for each in self._poll(group, now)]
            case BlobLoaded(cid=cid, data=data):
                effects: list[Effect] = []
                for node, reply in self._loading.pop(cid, ()):
                    head = data and data[:HEAD_BYTES_MAX]
                    effects += self._send(node, replace(reply, head=head), now)
                return effects
        assert isinstance(event, PayloadArrived)
        try:
            message = SERVICE_CALLS.decode(event.payload)
        except ProtocolError as error:
            return [refusal(event.source, error)]
        return self._on_message(event.source, message, now)

    def _on_message(self, source: NodeId, message: ServiceMessage, now: Instant) -> list[Effect]:
        """Handle a message from a node of this node's operator, whose services it guards."""
        if source != self._me and self._trust.distrust_reason(source):
            return []
        if self._ownership.is_stranger(source, self._me):
            denial = ServiceReply(message.number, OTHER_OPERATOR, _FOREIGN, is_final=False)
            if isinstance(message, ServiceCall):
                return self._send(source, denial, now)
            return self._on_reply(source, denial, now)
        if self._ownership.has_say(source, self._me):
            if isinstance(message, ServiceCall):
                return self._on_call(source, message, now)
            return self._on_reply(source, message, now)
        return []

    def _send(self, node: NodeId, message: ServiceMessage, now: Instant) -> list[Effect]:
        if node == self._me:
            return self._on_message(node, message, now)
        payload = SERVICE_CALLS.encode(message)
        lifetime_ns = self._router.pace.stretch(CALL_LIFETIME_NS)
        return [PayloadOffered(self._ids.next(now), node, SERVICE_CALL_PORT, payload, lifetime_ns)]

    # --- the caller -----------------------------------------------------------------------------

    def next_number(self, now: Instant) -> int:
        """Return the number for a call that is sent at once. No earlier run has used it."""
        return max(now, self._last_number + 1)

    def replies_to(self, call: ServiceCall) -> Mapping[NodeId, ServiceReply]:
        """Return the replies to a call, by the id or site address to which it was sent."""
        return self._sent[call.number].replies if call.number in self._sent else {}

    def _call(self, event: ServiceCalled, now: Instant) -> list[Effect]:
        number = event.call.number
        self._last_number = max(self._last_number, number)
        sent = self._sent.get(number, _SentCall())
        sent.sent_at = now
        _remember(self._sent, number, sent, CALLS_MAX)
        answerable_from = now - 2 * self._router.pace.stretch(CALL_LIFETIME_NS)
        while self._sent[oldest := next(iter(self._sent))].sent_at < answerable_from:
            del self._sent[oldest]
        effects: list[Effect] = []
        for node in event.nodes:
            sent.asked.add(node)
            sent.replies.pop(node, None)
            effects += self._send(node, event.call, now)
        return effects

    def _poll(self, identity: JobId, now: Instant) -> list[Effect]:
        group = self._guarded.find(identity)
        if group is None or group.is_guardian or group.is_stopped:
            self._polls.remove(identity)
            return []
        call = ServiceCall(_POLL, "find", identity)
        return self._polls.send(identity, group.guardians, call, now)

    def _on_reply(self, source: NodeId, reply: ServiceReply, now: Instant) -> list[Effect]:
        """Keep the reply of a node that was asked, and what it says about services."""
        sent = self._sent.get(reply.number, _SentCall())
        site = self._router.directory.site(source)
        addresses = (source,) if site is None else (source, site_address(site))
        asked = [address for address in addresses if address in sent.asked]
        sent.replies |= dict.fromkeys(asked, reply)
        effects: list[Effect] = []
        for status in reply.services:
            group = self._guarded.find(status.group)
            is_polled = reply.number == _POLL and group is not None and source in group.guardians
            if asked and status.is_current:
                observed = replace(status, role="observer", message="", tenures=())
                _remember(self.seen, status.group, observed, SERVICES_KEPT_MAX)
            if status.guardians and (is_polled or (asked and status.is_stopped)):
                effects += self._learn(status, now)
        return effects

    def _learn(self, status: ServiceStatus, now: Instant) -> list[Effect]:
        """Update the stored pointer to a service that this node no longer guards."""
        self._polls.reset_backoff(status.group)
        guardians = tuple(sorted(each.node for each in status.guardians))
        host = status.host.node if status.host else None
        last = TurnResult(status.turn, status.state, status.stored_at, host)
        end = status.code if status.is_stopped else None
        return self._guarded.learn(status.group, guardians, last, end, now)

    # --- the guardian ---------------------------------------------------------------------------

    def status(self, group: ServiceGroup, now: Instant) -> ServiceStatus:
        """Return what this node knows of a service to be committed."""
        router = self._router
        definition = group.definition
        committed = group.committed
        status = ServiceStatus(
            group=group.id,
            role="guardian" if group.is_guardian else "observer",
            kind=definition.spec.kind,
            region=definition.spec.placement.region,
            every_ns=definition.every_ns,
            begun_at=definition.begun_at,
            user=definition.user,
            is_stopped=group.is_stopped,
            turn=committed.turn,
            state=committed.state,
            stored_at=committed.at if committed.turn else 0,
            guardians=tuple(named(router, node) for node in group.guardians[:GUARDIANS_MAX]),
            host=named(router, committed.node) if committed.node else None,
            code=group.reason,
        )
        if not group.is_formed and not group.is_stopped:
            message = f"it takes no turn until it has found {definition.guardians} guardians"
            status = replace(status, message=message)
        service = self._guarded.led(group.id)
        if service is None or group.is_stopped or not group.has_quorum(now):
            return status
        turns = status_of(service, router, self._guarded.passes, now)
        return replace(
            status,
            role="leader",
            host=turns.host,
            successor=turns.successor,
            code=turns.code,
            message=status.message or turns.message,
            tenures=turns.tenures,
        )

    def _on_call(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded.find(call.service)
        if call.verb == "find":
            groups = [group] if group else self._guarded.named(call.service)[:NAMESAKES_MAX]
            found = tuple(replace(self.status(each, now), tenures=()) for each in groups)
            return self._send(source, ServiceReply(call.number, services=found), now)
        if call.verb == "discard" and not (group and group.has_quorum(now)):
            self.seen.pop(call.service, None)
            effects = self._guarded.discard(call.service, now)
            return effects + self._send(source, ServiceReply(call.number), now)
        if group is None or not group.is_guardian or call.verb == "discard":
            return self._send(source, ServiceReply(call.number, "no-quorum", is_final=False), now)
        if reply := self._committed_reply(group, call, now):
            return self._reply(source, reply, now)
        _remember(self._pending, (source, call.number), call, CALLS_MAX)
        try:
            if call.verb == "stop":
                return self._guarded.stop(group.id, now)
            return self._guarded.ask(group.id, call.request, call.text, now)
        except MeshError as error:
            del self._pending[source, call.number]
            reply = ServiceReply(call.number, error.code, error.message, is_final=False)
            return self._send(source, reply, now)

    def _on_change(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        """Answer the calls that a commit has decided, and drop those of a deposed leader."""
        listed = self.listed()
        self.features = service_features(each.definition.name for each in listed)
        if not group.is_guardian and group in listed and group.id not in self._polls:
            self._polls.add(group.id, now + POLL_BACKOFF.first_ns)
            self.report_deadline()
        effects: list[Effect] = []
        for key, call in [each for each in self._pending.items() if each[1].service == group.id]:
            if reply := self._committed_reply(group, call, now):
                effects += self._reply(key[0], reply, now)
            if reply or group.leader != self._me:
                del self._pending[key]
        return effects

    def _committed_reply(
        self, group: ServiceGroup, call: ServiceCall, now: Instant
    ) -> ServiceReply | None:
        """Return the reply to a call, or None if the committed state does not decide it yet."""
        if call.verb == "ask":
            return _reply_to_request(group, call)
        if call.verb == "stop" and not group.is_stopped:
            return None
        status = self.status(group, now)
        return ServiceReply(call.number, services=(status,), turn=status.turn, state=status.state)

    def _reply(self, node: NodeId, reply: ServiceReply, now: Instant) -> list[Effect]:
        """Send a reply, after reading the first bytes of its state if it has one."""
        if reply.state is None:
            return self._send(node, reply, now)
        self._loading.setdefault(reply.state, []).append((node, reply))
        return [LoadBlob(reply.state, HEAD_BYTES_MAX)]


def _reply_to_request(group: ServiceGroup, call: ServiceCall) -> ServiceReply | None:
    """Return the committed outcome of an "ask", or None if a turn may still process it."""
    name = group.definition.name
    outcome = group.outcome(call.request)
    if outcome is None:
        if group.forgotten_turn >= call.since_turn:
            message = f"{name} no longer remembers whether it has processed {call.request}"
            return ServiceReply(call.number, "outcome-unknown", f"{message}; check its state")
        if group.is_stopped:
            return ServiceReply(call.number, "not-running", f"{name} was stopped")
        return None
    if not outcome.is_for(call.text):
        message = f"{name} has had another request with the id {call.request}; choose a new id"
        return ServiceReply(call.number, "request-exists", message)
    if outcome.code:
        message = describe_failure(name, group.definition.spec, outcome.code)
        return ServiceReply(call.number, outcome.code, f"{message}; another try needs a new id")
    return ServiceReply(call.number, turn=outcome.turn, state=outcome.state)


def _remember(table: dict[Any, Any], key: object, value: object, size_max: int) -> None:
    """Make an entry the newest of an LRU table, and evict the oldest if that is too large."""
    table.pop(key, None)
    table[key] = value
    if len(table) > size_max:
        del table[next(iter(table))]
