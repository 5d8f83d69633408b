"""Both ends of the remote calls to services, as in Raft's client interaction.

A guardian decides calls only from committed state. The caller collects replies, and leaves the
search for the leader and all retries to the user's request. The node that has started a service
polls its guardians once it is none of them, to learn of their successors and of a stop.

The home of a service without guardians answers like a leader, but takes requests only locally.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import (
    BlobLoaded,
    BlobWanted,
    Effect,
    Event,
    LoadBlob,
    OwnerKind,
    PayloadArrived,
    PayloadOffered,
    Persist,
    ServiceUpdateWanted,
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
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.identity import identity_of
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR, Ownership
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.jobs.timing import FETCH_NS, earliest
from meshd.scheduler.placement.job_keys import check_keys
from meshd.scheduler.services.blob_leases import BlobLeases
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.leader import TRIAL_WAIT_NS, GuardedServices
from meshd.scheduler.services.guarded.outcomes import REQUEST_IDS_MAX, SEALED_IDS_MIN
from meshd.scheduler.services.guarded.record import TurnResult, update_text
from meshd.scheduler.services.replies import (
    abridged,
    committed_reply,
    describe_end,
    outcome_reply,
    reported_log,
)
from meshd.scheduler.services.service import SERVICE_ROW, LoggedTurn, Service
from meshd.scheduler.services.status import named, status_of
from meshd.scheduler.services.unguarded import SERVICES_KEPT_MAX, SERVICES_MAX, Services
from protocols.bounds import GUARDIANS_MAX, ROW_BYTES_MAX
from protocols.codecs import SERVICE_CALLS
from protocols.errors import UNREADABLE, MeshError, ProtocolError
from protocols.features import service_features
from protocols.forward import site_address
from protocols.jobspec import JobSpec
from protocols.packet_labels import PacketLabel
from protocols.service import (
    HEAD_BYTES_MAX,
    NAMESAKES_MAX,
    SERVICE_CALL_PORT,
    STARTED_MAX,
    UNGUARDED_MARK,
    ServiceCall,
    ServiceMessage,
    ServiceReply,
    ServiceStatus,
    interval_fault,
)
from protocols.types import MINUTE, SECOND, Cid, Instant, JobId, NodeId

CALLS_MAX = 8_192
"""Maximum number of calls that either end remembers. The caller retransmits an evicted one."""

CALL_LIFETIME_NS = 10 * SECOND
"""Time to live of a call or a reply. Neither waits for a pass, because a user waits for them."""

POLL_BACKOFF = Backoff(15 * SECOND, 10 * MINUTE)
"""Interval at which the origin of a service polls its guardians. It grows while none answers."""

_WRITE_BARRIER = Persist(SERVICE_ROW.prefix, None)
"""The deletion of a row that never exists. A message after it waits for all earlier writes."""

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

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        trust: Trust,
        services: Services,
        guarded: GuardedServices,
    ) -> None:
        self._me = context.me
        router = self._router = context.router
        self._trust = trust
        self._ownership = Ownership(self._me, trust)
        self._scheduler = scheduler
        self._services = services
        self._guarded = guarded
        self._pins = context.pins
        self._leases = BlobLeases(context)
        self._logs: dict[JobId, deque[LoggedTurn]] = {}
        """The logs of the services that this node leads or has led."""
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
        return earliest(self._polls.next_deadline(), self._leases.next_deadline())

    def listed(self) -> list[ServiceGroup]:
        """Return the services that this node guards or has started."""
        groups = self._guarded.view()
        return [each for each in groups if each.is_guardian or each.definition.origin == self._me]

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case ServiceCalled():
                return self._call(event, now)
            case ServiceWanted() | Started():
                self._advertise()
                return []
            case TimerFired():
                self._leases.expire(now)
                self.report_deadline()
                return [each for group in self._polls.due(now) for each in self._poll(group, now)]
            case BlobLoaded(cid=cid, data=data):
                effects: list[Effect] = []
                for node, reply in self._loading.pop(cid, ()):
                    head = data and data[:HEAD_BYTES_MAX]
                    effects += self._send(node, replace(reply, head=head, is_cut=head != data), now)
                return effects
        assert isinstance(event, PayloadArrived)
        try:
            message = SERVICE_CALLS.decode(event.payload)
        except ProtocolError as error:
            return [refusal(event.source, error)]
        return self._on_message(event.source, message, now)

    def _advertise(self) -> None:
        names = [each.definition.name for each in self.listed()]
        names += (each.name + UNGUARDED_MARK for each in self._services.view())
        self.features = service_features(names)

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
        message = replace(message, is_extended=True)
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
            if asked and status.is_current and not status.home:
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
            stored_at=committed.at if committed.state else 0,
            guardians=tuple(named(router, node) for node in group.guardians[:GUARDIANS_MAX]),
            host=named(router, committed.node) if committed.node else None,
            code=group.reason,
            version=definition.version - 1,
        )
        status = self._with_ids(status, group) if group.is_guardian else status
        is_doomed = not group.is_stopped and self._trust.is_revoked(definition.origin)
        if is_doomed or group.reason == "revoked":
            return replace(status, code="revoked", message=describe_end(status.name, "revoked"))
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
            message=abridged(status.message or turns.message),
            tenures=turns.tenures,
        )

    def _with_ids(self, status: ServiceStatus, group: ServiceGroup) -> ServiceStatus:
        """Add what a guardian knows of the remembered ids, and of guardians that limit them."""
        count, oldest_at = group.ids
        status = replace(status, ids=count, ids_max=SEALED_IDS_MIN, oldest_id_at=oldest_at or 0)
        old = self._guarded.old_guardians(group)
        return with_limitation(status, map(self._router.directory.name_of, old)) if old else status

    def _on_call(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        """Answer a call. A refusal holds only for this copy, since another may have been taken."""
        if call.verb == "find" and call.origin:
            return self._send(
                source, ServiceReply(call.number, started=self._started_by(call.origin)), now
            )
        if call.verb == "find":
            return self._send(
                source, ServiceReply(call.number, services=self._find(call, now)), now
            )
        if call.verb == "keep":
            if call.state and (source == self._me or call.state in self._leases):
                self._lease((call.state,), now)
            return []
        try:
            if service := self.unguarded(call.service):
                return self._on_unguarded_call(source, service, call, now)
            return self._on_guarded_call(source, call, now)
        except MeshError as error:
            self._pending.pop((source, call.number), None)
            reply = ServiceReply(call.number, error.code, abridged(error.message), is_final=False)
            return self._send(source, reply, now)

    def _find(self, call: ServiceCall, now: Instant) -> tuple[ServiceStatus, ...]:
        group = self._guarded.find(call.service)
        groups = [group] if group else self._guarded.named(call.service)[:NAMESAKES_MAX]
        found = [self.status(each, now) for each in groups]
        if call.is_extended and (service := self.unguarded(call.service)):
            found.insert(0, self._unguarded_status(service, now))
        return tuple(replace(each, tenures=()) for each in found[:NAMESAKES_MAX])

    def _started_by(self, origin: NodeId) -> tuple[JobId, ...]:
        """Return the services here that the revocation of a node ends, or has ended."""
        groups = (each for each in self._guarded.view() if each.definition.origin == origin)
        found = [each.id for each in groups if each.is_active or each.reason == "revoked"]
        if origin == self._me:
            found += (JobId(each.name) for each in self._services.view() if not each.row.stopped)
        return tuple(found[:STARTED_MAX])

    def _on_guarded_call(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded.find(call.service)
        if call.verb == "discard" and not (group and group.has_quorum(now)):
            self.seen.pop(call.service, None)
            self._logs.pop(call.service, None)
            effects = self._guarded.discard(call.service, now)
            return effects + self._send(source, ServiceReply(call.number), now)
        if (
            group is None
            or not (group.is_guardian or call.verb == "logs")
            or call.verb == "discard"
        ):
            raise MeshError("no-quorum", "")
        if reply := self._committed_reply(group, call, now):
            return self._reply(source, call, reply, now)
        if call.verb == "update" and not group.outcome_in(group.newest, call.request):
            if (led := self._guarded.led(group.id)) is None:
                raise MeshError("no-quorum", "")
            if fetches := self._prepare_update(source, led, call, now):
                return fetches
        _remember(self._pending, (source, call.number), call, CALLS_MAX)
        if call.verb == "stop":
            return self._guarded.stop(group.id, now)
        if call.verb == "update":
            return self._guarded.update(group.id, call.request, _program(call), call.every_ns, now)
        has_id = not call.is_anonymous
        return self._guarded.ask(group.id, call.request, call.text, now, has_id=has_id)

    def _on_change(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        """Answer the calls that a commit has decided, and drop those of a deposed leader."""
        self._advertise()
        if not group.is_guardian and group in self.listed() and group.id not in self._polls:
            self._polls.add(group.id, now + POLL_BACKOFF.first_ns)
            self.report_deadline()
        if led := self._guarded.led(group.id):
            led.log = self._logs.get(group.id, led.log)
            _remember(self._logs, group.id, led.log, SERVICES_MAX)
        effects: list[Effect] = []
        for key, call in [each for each in self._pending.items() if each[1].service == group.id]:
            if reply := self._committed_reply(group, call, now):
                effects += self._reply(key[0], call, reply, now)
            if reply or group.leader != self._me:
                del self._pending[key]
        return effects

    def _committed_reply(
        self, group: ServiceGroup, call: ServiceCall, now: Instant
    ) -> ServiceReply | None:
        """Return the reply to a call, or None if the committed state does not decide it yet."""
        if call.verb == "ask":
            return committed_reply(group, call, call.text)
        if call.verb == "stop" and not group.is_stopped:
            return None
        if call.verb == "update":
            reply = committed_reply(group, call, update_text(_program(call)))
            if reply is None or reply.code:
                return reply
        status = self.status(group, now)
        latest = group.newest.latest
        if call.wants_state and not status.is_current and latest.state in self._pins:
            # A lost leader may have acknowledged this turn, so a rescued state must include it.
            status = replace(status, turn=latest.turn, state=latest.state, stored_at=latest.at)
        return self._report(call, status, group.definition.spec, self._logs.get(group.id, ()))

    # --- the home of a service without guardians ------------------------------------------------

    def unguarded(self, address: str) -> Service | None:
        """Return this node's service without guardians that has a name or an identity."""
        name = address.partition("@")[0]
        service = next((each for each in self._services.view() if each.name == name), None)
        return service if service and address in (name, self._identity(service)) else None

    def _identity(self, service: Service) -> JobId:
        return identity_of(JobId(service.name), self._me, service.row.begun_at)

    def _unguarded_status(self, service: Service, now: Instant) -> ServiceStatus:
        status = status_of(service, self._router, self._services.passes, now)
        return replace(
            status,
            group=self._identity(service),
            message=abridged(status.message),
            home=named(self._router, self._me),
        )

    def _on_unguarded_call(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        """Answer from memory. The outcome of an update goes to a retransmission of its call."""
        name = service.name
        row = service.row
        outcome = service.outcomes.get(call.request)
        is_own_request = call.verb == "ask" and source == self._me
        if outcome and (is_own_request or (call.verb == "update" and outcome.code)):
            return self._reply(source, call, outcome_reply(name, row.spec, call, outcome), now)
        if call.verb in ("ask", "stop", "discard"):
            raise MeshError("bad-request", f"{name} has no guardians; use the daemon that runs it")
        if call.verb == "update" and outcome is None:
            if row.stopped:
                raise MeshError("not-running", describe_end(name, row.reason or ""))
            until = now + self._router.pace.stretch(TRIAL_WAIT_NS)
            wanted = ServiceUpdateWanted(name, call.request, call.spec, until, call.every_ns)
            return self._prepare_update(source, service, call, now) or [wanted]
        reply = self._report(call, self._unguarded_status(service, now), row.spec, service.log)
        if call.verb == "update" and source != self._me:  # A local answer waits for the disk.
            return [_WRITE_BARRIER, *self._send(source, reply, now)]
        return self._reply(source, call, reply, now)

    # --- either kind of service -----------------------------------------------------------------

    def _prepare_update(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        """Check an update. If blobs are missing, return their fetches and a reply that says so."""
        cids = tuple(_program(call).cids)
        name = service.name
        here = self._router.directory.name_of(self._me)
        if not self._scheduler.runner.admission.is_colleague(source):
            message = f"{here} takes no work from this daemon; update {name} at {here}"
            raise MeshError("request-refused", message)
        if call.version != (service.row.version or 0):
            message = f"{name} has had another update meanwhile; check it, and try again"
            raise MeshError("request-refused", message)
        missing = [cid for cid in cids if cid not in self._pins]
        if not missing:
            return []
        self._lease(cids, now)
        message = f"{name} keeps its program, because {here} has not received the new one in time"
        advice = "check its disk and its links, and try again"
        reply = ServiceReply(call.number, "blob-missing", f"{message}; {advice}", is_final=False)
        fetches = (BlobWanted(cid, source, FETCH_NS, owner=OwnerKind.DOWNLOAD) for cid in missing)
        return [*fetches, *self._send(source, reply, now)]

    def _report(
        self, call: ServiceCall, status: ServiceStatus, spec: JobSpec, log: Sequence[LoggedTurn]
    ) -> ServiceReply:
        """Return the reply with a service's log, its program, or else its latest state."""
        if call.verb == "logs":
            return ServiceReply(call.number, logs=reported_log(log, self._router))
        program = msgpack.encode(spec) if call.verb == "program" else b""
        check_program_size(program)
        return ServiceReply(
            call.number, services=(status,), turn=status.turn, state=status.state, spec=program
        )

    def _reply(
        self, node: NodeId, call: ServiceCall, reply: ServiceReply, now: Instant
    ) -> list[Effect]:
        """Send a reply, after reading the first bytes of its state if it needs them."""
        state = reply.state
        if state is None or reply.head is not None:
            return self._send(node, reply, now)
        if call.wants_state and reply.answer is None and state in self._pins:
            is_short = 0 < self._pins.sizes.get(state, 0) <= HEAD_BYTES_MAX
            if call.verb == "show" or not is_short:
                self._lease((state,), now)
        self._loading.setdefault(state, []).append((node, reply))
        return [LoadBlob(state, HEAD_BYTES_MAX + 1)]

    def _lease(self, cids: tuple[Cid, ...], now: Instant) -> None:
        self._leases.grant(cids, now)
        self.report_deadline()


def with_limitation(status: ServiceStatus, old_guardians: Iterable[str]) -> ServiceStatus:
    """Add to a status what the guardians with these names prevent, until they are upgraded."""
    limitation = (
        f"it remembers only {REQUEST_IDS_MAX} ids, and refuses updates and answers, until you "
        f"upgrade {', '.join(sorted(old_guardians))}"
    )
    return replace(status, ids_max=REQUEST_IDS_MAX, limitation=abridged(limitation))


def check_program_size(spec: bytes) -> None:
    """Raise "bad-service" if an encoded job is too large for a call or a reply."""
    if len(spec) > ROW_BYTES_MAX:
        message = f"an update needs a job of at most {ROW_BYTES_MAX:,} bytes; move data into files"
        raise MeshError("bad-service", message)


def _program(call: ServiceCall) -> JobSpec:
    """Return the job of an update, or raise "bad-service" if the update is invalid."""
    try:
        spec = job_specs.decode(call.spec)
    except UNREADABLE as error:
        raise MeshError("bad-service", f"the new program cannot be read: {error}") from None
    if fault := interval_fault(call.every_ns / SECOND):
        raise MeshError("bad-service", fault)
    check_keys(spec, "a service")
    return spec


def _remember(table: dict[Any, Any], key: object, value: object, size_max: int) -> None:
    """Make an entry the newest of an LRU table, and evict the oldest if that is too large."""
    table.pop(key, None)
    table[key] = value
    if len(table) > size_max:
        del table[next(iter(table))]
