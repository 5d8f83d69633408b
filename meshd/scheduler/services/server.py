"""The server's end of the remote calls to services.

A guardian decides calls only from committed state. The home of a service without guardians answers
like a leader, but from memory, and takes requests only locally. Each kind of service has a table of
handlers by verb.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import TypeAlias

from msgspec import UNSET, msgpack
from msgspec.structs import replace

from meshd.base.lru import keep_latest
from meshd.core import (
    BlobWanted,
    Effect,
    LoadBlob,
    OwnerKind,
    ServiceUpdateWanted,
    WriteBlob,
)
from meshd.core.commits import WRITE_BARRIER
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.identity import identity_of
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.placement.job_keys import check_keys
from meshd.scheduler.services.blob_leases import BlobLeases
from meshd.scheduler.services.caller import CALLS_MAX, POLL_NUMBER, SendMessage
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.leader import TRIAL_WAIT_NS, GuardedServices
from meshd.scheduler.services.guarded.logs import LeaderLog
from meshd.scheduler.services.guarded.outcomes import SEALED_IDS_MIN
from meshd.scheduler.services.guarded.record import update_text
from meshd.scheduler.services.guarded.removals import ServiceRemovals
from meshd.scheduler.services.guarded.saved_ids import encode_ids
from meshd.scheduler.services.replies import (
    abridged,
    committed_reply,
    describe_end,
    outcome_reply,
    reported_log,
)
from meshd.scheduler.services.service import LOGGED_TURNS_MAX, LoggedTurn, Service
from meshd.scheduler.services.status import named, status_of
from meshd.scheduler.services.unguarded import SERVICES_MAX, Services
from protocols.bounds import GUARDIANS_MAX, ROW_BYTES_MAX
from protocols.cid import cid_of
from protocols.errors import UNREADABLE, MeshError
from protocols.jobspec import JobSpec
from protocols.service import (
    HEAD_BYTES_MAX,
    NAMESAKES_MAX,
    STARTED_MAX,
    ServiceCall,
    ServiceReply,
    ServiceStatus,
    interval_fault,
)
from protocols.types import SECOND, Cid, Instant, JobId, NodeId

_Decision: TypeAlias = Callable[[ServiceGroup, ServiceCall, Instant], ServiceReply | None]
"""A function that returns the reply to a call, or None if no committed state decides it yet."""


class CallServer:
    """Answers the calls about the services that this node knows."""

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        trust: Trust,
        services: Services,
        guarded: GuardedServices,
        removals: ServiceRemovals,
        send: SendMessage,
    ) -> None:
        self._me = context.me
        self._cluster = context.cluster
        self._trust = trust
        self._send = send
        self._scheduler = scheduler
        self._services = services
        self._guarded = guarded
        self._removals = removals
        self._pins = context.pins
        self.leases = BlobLeases(context)
        self._logs: dict[JobId, LeaderLog] = {}
        """The logs of the services that this node leads or has led."""
        self._restored: set[JobId] = set()
        """The services that this node knew before its restart, in which it lost their logs."""
        self._pending: dict[tuple[NodeId, int], tuple[ServiceCall, _Decision]] = {}
        """The calls that wait for a commit, by their caller and number."""
        self._searches: dict[tuple[NodeId, int], ServiceCall] = {}
        """The searches that wait for a woken leader to hear a quorum, by the same key."""
        self._loading: dict[Cid, list[tuple[NodeId, ServiceReply]]] = {}
        """The replies that wait for the first bytes of a state, each with its receiver."""

    def listed(self) -> list[ServiceGroup]:
        """Return the services that this node guards or has started."""
        groups = self._guarded.view()
        return [each for each in groups if each.is_guardian or each.definition.origin == self._me]

    def on_started(self) -> None:
        self._restored = {group.id for group in self._guarded.view()}
        self._restored.update(map(self.identity, self._services.view()))

    def on_call(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        """Answer a call. A refusal holds only for this copy, since another may have been taken."""
        try:
            if handler := _NODE_HANDLERS.get(call.verb):
                return handler(self, source, call, now)
            if service := self.unguarded(call.service):
                return _HOME_HANDLERS[call.verb](self, source, service, call, now)
            return _GUARDIAN_HANDLERS[call.verb](self, source, call, now)
        except MeshError as error:
            self._pending.pop((source, call.number), None)
            reply = ServiceReply(call.number, error.code, abridged(error.message), is_final=False)
            return self._send(source, reply, now)

    def on_loaded(self, cid: Cid, data: bytes | None, now: Instant) -> list[Effect]:
        """Send the replies that have waited for the first bytes of a state."""
        effects: list[Effect] = []
        for node, reply in self._loading.pop(cid, ()):
            effects += self._send(node, _with_head(reply, data), now)
        return effects

    def on_change(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        """Answer the calls that a commit has decided, and drop those of a deposed leader."""
        if led := self._guarded.led(group.id):
            log = self._logs.get(group.id, LeaderLog(led.log))
            led.log = log.entries
            keep_latest(self._logs, group.id, log, SERVICES_MAX)
        if group.id in self._logs:
            self._logs[group.id].count(
                group.committed.turn, is_leader=group.raft.has_committed_in_term
            )
        effects: list[Effect] = []
        for key, (call, decide) in list(self._pending.items()):
            if call.service != group.id:
                continue
            if reply := decide(group, call, now):
                effects += self._reply(key[0], call, reply, now)
            if reply or group.leader != self._me:
                del self._pending[key]
        for (source, _), call in list(self._searches.items()):
            effects += self._answer_search(source, call, now)
        return effects

    # --- any node -------------------------------------------------------------------------------

    def _on_find(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        if call.origin:
            reply = ServiceReply(call.number, started=self._started_by(call.origin))
            return self._send(source, reply, now)
        if call.number != POLL_NUMBER:
            for group in self._sought(call):
                self._guarded.rouse(group, now)
        return self._answer_search(source, call, now)

    def _answer_search(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        """Answer a search, unless a leader must first learn whether it was deposed in its sleep."""
        if any(group.is_sought for group in self._sought(call)):
            keep_latest(self._searches, (source, call.number), call, CALLS_MAX)
            return []
        self._searches.pop((source, call.number), None)
        return self._send(source, ServiceReply(call.number, services=self._find(call, now)), now)

    def _sought(self, call: ServiceCall) -> list[ServiceGroup]:
        group = self._guarded.find(call.service)
        return [group] if group else self._guarded.named(call.service)[:NAMESAKES_MAX]

    def _on_keep(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        if call.state and (source == self._me or call.state in self.leases):
            self.leases.grant((call.state,), now)
        return []

    def _find(self, call: ServiceCall, now: Instant) -> tuple[ServiceStatus, ...]:
        found = [self.status(each, now) for each in self._sought(call)]
        if service := self.unguarded(call.service):
            found.insert(0, self._unguarded_status(service, now))
        return tuple(replace(each, tenures=()) for each in found[:NAMESAKES_MAX])

    def _started_by(self, origin: NodeId) -> tuple[JobId, ...]:
        """Return the services here that the revocation of a node ends, or has ended."""
        groups = (each for each in self._guarded.view() if each.definition.origin == origin)
        found = [each.id for each in groups if each.is_active or each.reason == "revoked"]
        if origin == self._me:
            found += (JobId(each.name) for each in self._services.view() if not each.row.stopped)
        return tuple(found[:STARTED_MAX])

    # --- the guardian ---------------------------------------------------------------------------

    def status(self, group: ServiceGroup, now: Instant) -> ServiceStatus:
        """Return what this node knows of a service to be committed."""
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
            guardians=tuple(named(self._cluster, node) for node in group.guardians[:GUARDIANS_MAX]),
            host=named(self._cluster, committed.node) if committed.node else None,
            code=group.reason,
            version=definition.updates,
            project=definition.project,
        )
        status = self._with_ids(status, group) if group.is_guardian else status
        is_doomed = not group.is_stopped and self._trust.is_revoked(definition.origin)
        if is_doomed or group.reason == "revoked":
            return replace(status, code="revoked", message=describe_end(status.name, "revoked"))
        if not group.is_formed and not group.is_stopped:
            message = f"it takes no turn until it has found {definition.guardians} guardians"
            status = replace(status, message=message)
        service = self._guarded.led(group.id)
        is_leading = not (group.is_stopped or group.sleep.is_in_doubt)
        if service is None or not is_leading or not group.has_quorum(now):
            return status
        turns = status_of(service, self._cluster, self._guarded.passes, now)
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
        """Add what a guardian knows of the remembered ids."""
        count, oldest_at = group.ids
        return replace(status, ids=count, ids_max=SEALED_IDS_MIN, oldest_id_at=oldest_at or 0)

    def _guarded_group(self, call: ServiceCall) -> ServiceGroup:
        """Return the group of a call's service, or raise "no-quorum" if this is no guardian."""
        group = self._guarded.find(call.service)
        if group is None or not group.is_guardian:
            raise MeshError("no-quorum", "")
        return group

    def _on_show(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded_group(call)
        reply = self._shown(group, call, now)
        writes: list[Effect] = []
        if call.wants_state and reply.state:
            rows = group.raft.pending_rows
            if ids := encode_ids(group.newest, rows, reply.turn, reply.state):
                cid = cid_of(ids)
                reply = replace(reply, request_ids=cid)
                self.leases.grant((cid,), now)
                writes += [] if cid in self._pins else [WriteBlob(cid, 0, ids, len(ids))]
        return writes + self._reply(source, call, reply, now)

    def _on_program(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded_group(call)
        reply = _with_program(self._shown(group, call, now), group.definition.spec)
        return self._reply(source, call, reply, now)

    def _on_logs(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        if self._guarded.find(call.service) is None:
            raise MeshError("no-quorum", "")
        log = self._logs.get(call.service, LeaderLog(deque()))
        return self._send(source, self._log_reply(call, log.entries, log.turns), now)

    def _on_ask(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded_group(call)
        if reply := self._decide_ask(group, call, now):
            return self._reply(source, call, reply, now)
        self._await_commit(source, call, self._decide_ask)
        has_id = not call.is_anonymous
        return self._guarded.ask(group.id, call.request, call.text, now, has_id=has_id)

    def _on_update(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded_group(call)
        if reply := self._decide_update(group, call, now):
            return self._reply(source, call, reply, now)
        if not group.outcome_in(group.newest, call.request):
            if (led := self._guarded.led(group.id)) is None:
                raise MeshError("no-quorum", "")
            if fetches := self._prepare_update(source, led, call, now):
                return fetches
        self._await_commit(source, call, self._decide_update)
        spec = _program(call)
        return self._guarded.update(group.id, call.request, spec, call.every_ns, now, call.project)

    def _on_stop(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        group = self._guarded_group(call)
        if reply := self._decide_stop(group, call, now):
            return self._reply(source, call, reply, now)
        self._await_commit(source, call, self._decide_stop)
        return self._guarded.stop(group.id, now)

    def _on_discard(self, source: NodeId, call: ServiceCall, now: Instant) -> list[Effect]:
        """Delete this node's copy of a service that is removed, or that has lost its majority."""
        group = self._guarded.find(call.service)
        if group and group.has_quorum(now) and (call.holders is None or not group.is_stopping):
            raise MeshError("no-quorum", "")
        self._logs.pop(call.service, None)
        effects = self._guarded.discard(call.service, now)
        if call.holders is not None:
            known = (*group.guardians, group.definition.origin) if group else ()
            effects += self._removals.add(call.service, (*call.holders, *known), now)
        return [*effects, WRITE_BARRIER, *self._send(source, ServiceReply(call.number), now)]

    def _await_commit(self, source: NodeId, call: ServiceCall, decide: _Decision) -> None:
        keep_latest(self._pending, (source, call.number), (call, decide), CALLS_MAX)

    def _decide_ask(
        self, group: ServiceGroup, call: ServiceCall, now: Instant
    ) -> ServiceReply | None:
        return committed_reply(group, call, call.text)

    def _decide_update(
        self, group: ServiceGroup, call: ServiceCall, now: Instant
    ) -> ServiceReply | None:
        reply = committed_reply(group, call, update_text(_program(call)))
        return reply if reply is None or reply.code else self._shown(group, call, now)

    def _decide_stop(
        self, group: ServiceGroup, call: ServiceCall, now: Instant
    ) -> ServiceReply | None:
        return self._shown(group, call, now) if group.is_stopped else None

    def _shown(self, group: ServiceGroup, call: ServiceCall, now: Instant) -> ServiceReply:
        """Return the reply with a service's status and its latest state."""
        status = self.status(group, now)
        latest = group.newest.latest
        is_here = latest.state in self._pins or latest.state in group.row_states
        if call.wants_state and not status.is_current and is_here:
            # A lost leader may have acknowledged this turn, so a rescued state must include it.
            status = replace(status, turn=latest.turn, state=latest.state, stored_at=latest.at)
        return _status_reply(call, status)

    # --- the home of a service without guardians ------------------------------------------------

    def unguarded(self, address: str) -> Service | None:
        """Return this node's service without guardians that has a name or an identity."""
        name = address.partition("@")[0]
        service = next((each for each in self._services.view() if each.name == name), None)
        return service if service and address in (name, self.identity(service)) else None

    def identity(self, service: Service) -> JobId:
        """Return the `NAME@TAG` that tells a service without guardians from its namesakes."""
        return identity_of(JobId(service.name), self._me, service.row.begun_at)

    def _unguarded_status(self, service: Service, now: Instant) -> ServiceStatus:
        status = status_of(service, self._cluster, self._services.passes, now)
        return replace(
            status,
            group=self.identity(service),
            message=abridged(status.message),
            home=named(self._cluster, self._me),
        )

    def _show_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        reply = _status_reply(call, self._unguarded_status(service, now))
        if call.wants_state and (ids := service.row.request_ids):
            reply = replace(reply, request_ids=ids)
        return self._reply(source, call, reply, now)

    def _program_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        reply = _status_reply(call, self._unguarded_status(service, now))
        return self._reply(source, call, _with_program(reply, service.row.spec), now)

    def _logs_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        return self._send(source, self._log_reply(call, service.log, service.row.turn), now)

    def _ask_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        """Report the outcome of a request that this node has queued itself."""
        outcome = service.outcomes.get(call.request)
        if outcome is None or source != self._me:
            return self._refuse_at_home(source, service, call, now)
        reply = outcome_reply(service.name, service.row.spec, call, outcome)
        return self._reply(source, call, reply, now)

    def _update_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        """Begin an update. Its outcome goes to a retransmission of its call."""
        name = service.name
        row = service.row
        outcome = service.outcomes.get(call.request)
        if outcome is None:
            if row.stopped:
                raise MeshError("not-running", describe_end(name, row.reason or ""))
            until = now + self._cluster.pace.stretch(TRIAL_WAIT_NS)
            wanted = ServiceUpdateWanted(
                name,
                call.request,
                call.spec,
                until,
                call.every_ns,
                project=call.project or UNSET,
            )
            return self._prepare_update(source, service, call, now) or [wanted]
        if outcome.code:
            return self._reply(source, call, outcome_reply(name, row.spec, call, outcome), now)
        reply = _status_reply(call, self._unguarded_status(service, now))
        if source != self._me:  # A local answer waits for the disk.
            return [WRITE_BARRIER, *self._send(source, reply, now)]
        return self._reply(source, call, reply, now)

    def _discard_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        if source != self._me or not service.row.stopped:
            return self._refuse_at_home(source, service, call, now)
        return self._services.remove(service) + self._send(source, ServiceReply(call.number), now)

    def _refuse_at_home(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        message = f"{service.name} has no guardians; use the daemon that runs it"
        raise MeshError("bad-request", message)

    # --- either kind of service -----------------------------------------------------------------

    def _prepare_update(
        self, source: NodeId, service: Service, call: ServiceCall, now: Instant
    ) -> list[Effect]:
        """Check an update. If blobs are missing, return their fetches and a reply that says so."""
        cids = tuple(_program(call).cids)
        name = service.name
        here = self._cluster.directory.name_of(self._me)
        if not self._scheduler.runner.admission.is_colleague(source):
            message = f"{here} takes no work from this daemon; update {name} at {here}"
            raise MeshError("request-refused", message)
        if call.version != (service.row.version or 0):
            message = f"{name} has had another update meanwhile; check it, and try again"
            raise MeshError("request-refused", message)
        missing = [cid for cid in cids if cid not in self._pins]
        if not missing:
            return []
        self.leases.grant(cids, now)
        message = f"{name} keeps its program, because {here} has not received the new one in time"
        advice = "check its disk and its links, and try again"
        reply = ServiceReply(call.number, "blob-missing", f"{message}; {advice}", is_final=False)
        tenant = self._cluster.tenant_of(service.row.user, self._me, source)
        kind = OwnerKind.DOWNLOAD
        fetches = (BlobWanted(cid, source, FETCH_NS, owner=kind, tenant=tenant) for cid in missing)
        return [*fetches, *self._send(source, reply, now)]

    def _log_reply(self, call: ServiceCall, log: Sequence[LoggedTurn], turns: int) -> ServiceReply:
        """Return the reply with a log that has covered a number of turns, and with its losses."""
        logs = reported_log(log, self._cluster)
        here = self._cluster.directory.name_of(self._me)
        loss = ""
        if len(logs) < len(log) or len(log) == LOGGED_TURNS_MAX:
            loss = f"{here} reports only its latest {len(logs)} entries"
        elif call.service in self._restored:
            loss = f"{here} has restarted, and has lost what it had logged before"
        return ServiceReply(call.number, logs=logs, logged_turns=turns, log_loss=loss)

    def _reply(
        self, node: NodeId, call: ServiceCall, reply: ServiceReply, now: Instant
    ) -> list[Effect]:
        """Send a reply, once what it reports is on some node's disk.

        A quorum has stored whatever a group has committed, but a node that decides alone is ahead
        of its disk. The driver already makes the answers to this node's own users wait.
        """
        group = self._guarded.find(call.service)
        is_alone = group is None or group.raft.hard_state.voters == (self._me,)
        effects = self._send_with_state(node, call, reply, now)
        return [WRITE_BARRIER, *effects] if is_alone and node != self._me else effects

    def _send_with_state(
        self, node: NodeId, call: ServiceCall, reply: ServiceReply, now: Instant
    ) -> list[Effect]:
        """Send a reply, after reading the first bytes of its state if it needs them."""
        state = reply.state
        if state is None or reply.head is not None:
            return self._send(node, reply, now)
        group = self._guarded.find(call.service)
        data = group.row_states.get(state) if group else None
        size = self._pins.sizes.get(state, 0) if data is None else len(data)
        is_fetched = call.wants_state and reply.answer is None
        is_fetched &= call.verb == "show" or not 0 < size <= HEAD_BYTES_MAX
        if is_fetched and (state in self._pins or data is not None):
            self.leases.grant((state,), now)
        if data is not None and not is_fetched:
            return self._send(node, _with_head(reply, data), now)
        self._loading.setdefault(state, []).append((node, reply))
        writes = [] if data is None or state in self._pins else [WriteBlob(state, 0, data, size)]
        return [*writes, LoadBlob(state, HEAD_BYTES_MAX + 1)]


_NODE_HANDLERS = {"find": CallServer._on_find, "keep": CallServer._on_keep}
"""The handlers of the verbs that need no particular service."""

_GUARDIAN_HANDLERS = {
    "show": CallServer._on_show,
    "program": CallServer._on_program,
    "logs": CallServer._on_logs,
    "ask": CallServer._on_ask,
    "update": CallServer._on_update,
    "stop": CallServer._on_stop,
    "discard": CallServer._on_discard,
}
"""The handler of each other verb for a service with guardians."""

_HOME_HANDLERS = {
    "show": CallServer._show_at_home,
    "program": CallServer._program_at_home,
    "logs": CallServer._logs_at_home,
    "ask": CallServer._ask_at_home,
    "update": CallServer._update_at_home,
    "stop": CallServer._refuse_at_home,
    "discard": CallServer._discard_at_home,
}
"""The handler of each other verb for a service without guardians."""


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


def _status_reply(call: ServiceCall, status: ServiceStatus) -> ServiceReply:
    return ServiceReply(call.number, services=(status,), turn=status.turn, state=status.state)


def _with_head(reply: ServiceReply, state: bytes | None) -> ServiceReply:
    head = state and state[:HEAD_BYTES_MAX]
    return replace(reply, head=head, is_cut=head != state)


def _with_program(reply: ServiceReply, spec: JobSpec) -> ServiceReply:
    program = msgpack.encode(spec)
    check_program_size(program)
    return replace(reply, spec=program)
