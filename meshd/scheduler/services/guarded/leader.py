"""Runs the turns of the services with guardians that this node leads.

A turn is an unreplicated job of the leader, as it is without guardians. Its output counts only once
the group has committed it, together with the ids of the requests that it took. The next turn waits
for that commit, so a deposed leader can waste one turn but change nothing.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec import msgpack
from msgspec.structs import replace

from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobStored,
    Effect,
    Event,
    JobCancelled,
    JobForgotten,
    Note,
    PayloadArrived,
    ReportJob,
    RoutesChanged,
    ServiceWanted,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.core.deadlines import DeadlineReporter
from meshd.core.storage import DAMAGED
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.identity import first_guarded_run, is_guarded_turn
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.services.guarded.group import GUARDIANS_MIN, ServiceGroup
from meshd.scheduler.services.guarded.groups import ServiceGroups
from meshd.scheduler.services.guarded.outcomes import RequestOutcome, digest_of
from meshd.scheduler.services.guarded.record import (
    UPDATE_KEY,
    GroupPointer,
    ServiceDefinition,
    ServiceState,
    TurnResult,
    read_definition,
    update_text,
)
from meshd.scheduler.services.service import (
    ProgramUpdate,
    Service,
    ServiceRow,
    check_request,
)
from meshd.scheduler.services.trials import TurnFailure
from meshd.scheduler.services.turn_driver import LOOK_AGAIN_NS, TurnDriver
from meshd.scheduler.services.unguarded import SERVICES_MAX
from protocols.bounds import COUNT_MAX, ROW_BYTES_MAX, TEXT_MAX
from protocols.errors import UNREADABLE, InputError, MeshError
from protocols.jobspec import JobSpec
from protocols.types import MINUTE, Duration, Instant, JobId, NodeId

TRIAL_WAIT_NS = MINUTE
"""Time after which an update is refused if it is still waiting for its trial turn."""


@dataclass(slots=True)
class LedService(Service):
    """A service during one term in which this node leads it. Its `row` may be uncommitted."""

    group: ServiceGroup = field(kw_only=True)
    noted_turn: int = 0
    """The latest turn whose commit has been noted."""
    anonymous: set[str] = field(default_factory=set)
    """The ids of queued requests that were generated, because their callers chose none."""

    def conclude(
        self, request: tuple[str, str], result: TurnFailure | bytes | None, now: Instant
    ) -> RequestOutcome:
        """Return the outcome of a request, as (id, text), that has just left the queue.

        Args:
            result: Its failure, its answer, or None if the state in `row` is its answer.
        """
        name, text = request
        has_id = name not in self.anonymous
        self.anonymous.discard(name)
        digests = (digest_of(name), digest_of(text))
        outcome = RequestOutcome(*digests, self.row.turn, None, "", now, has_id=has_id)
        if isinstance(result, TurnFailure):
            code = result.code or "request-refused"
            return replace(outcome, code=code, message=result.message[:TEXT_MAX])
        return replace(outcome, state=self.row.state, answer=result)


class GuardedServices(TurnDriver[LedService], DeadlineReporter):
    """Guards services, and drives the turns of those that this node leads.

    Other machines may call its commands directly, and must return their effects.

    Attributes:
        on_change: Is called when a group has committed a state or its end, has a new leader or
            new members, or has been restored or evicted. It adds effects.
        on_unknown: May answer a message about an unknown service, as `ServiceGroups` describes.
    """

    def __init__(self, context: NodeContext, scheduler: Scheduler, trust: Trust) -> None:
        super().__init__(context, scheduler, trust)
        self._ownership = Ownership(context.me, trust)
        self._groups = ServiceGroups(
            context, scheduler, self._ownership, self._on_step, lambda *args: self.on_unknown(*args)
        )
        self._led: dict[JobId, LedService] = {}
        self.on_change: Callable[[ServiceGroup, Instant], list[Effect]] = lambda group, now: []
        self.on_unknown: Callable[[JobId, NodeId, Instant], list[Effect]] = lambda *_: []

    # --- queries --------------------------------------------------------------------------------

    def view(self) -> tuple[ServiceGroup, ...]:
        """Return the services that this node guards or has guarded. Do not modify them."""
        return tuple(group for group in self._groups.by_id.values() if group.pointer is not None)

    def named(self, name: str) -> list[ServiceGroup]:
        """Return the known services of a name, those that run here first and then the newest."""
        groups = (group for group in self.view() if group.definition.name == name)
        return sorted(groups, key=lambda g: (not g.is_active, -g.definition.begun_at, g.id))

    def find(self, group: JobId) -> ServiceGroup | None:
        found = self._groups.by_id.get(group)
        return found if found is not None and found.pointer is not None else None

    def led(self, group: JobId) -> LedService | None:
        """Return a running service if this node leads it, and has committed in its term."""
        return self._led.get(group)

    def next_deadline(self) -> Instant | None:
        looks = (service.look_at for service in self._led.values())
        return earliest(*looks, *(group.next_deadline() for group in self._groups.by_id.values()))

    # --- commands -------------------------------------------------------------------------------

    def default_guardians(self, spec: JobSpec, now: Instant) -> int:
        """Return the guardians of a service that names none: 3 if they stay in contact, else 1."""
        can_replicate = self._groups.recruitment.has_steady_group(spec, GUARDIANS_MIN, now)
        return GUARDIANS_MIN if can_replicate else 1

    @property
    def room(self) -> int:
        """The number of further running services that this node can guard."""
        return self._groups.room

    def check_start(self, wanted: ServiceWanted, now: Instant) -> None:
        """Check that a service with guardians can be started here.

        Raises:
            InputError: "bad-service" if its definition cannot be replicated.
            MeshError: "services-full", or "too-few-guardians" if this node knows all others and
                too few of them qualify.
        """
        definition = self._define(wanted, now)
        if self._groups.is_full:
            message = f"this daemon guards {SERVICES_MAX} services already"
            raise MeshError("services-full", f"{message}; stop one with: meshd service stop NAME")
        others = (node for node in self._cluster.directory.members if node != self._me)
        count = sum(self._groups.recruitment.admits(definition, node) for node in others)
        if count + 1 < definition.guardians and self._router.gossip_hops is None:
            noun = "satellites" if definition.in_orbit else "nodes"
            raise MeshError(
                "too-few-guardians",
                f"{definition.guardians} guardians need {definition.guardians - 1} other {noun} of "
                f"this operator that can guard services, but this daemon knows {count}; start or "
                "upgrade more daemons, or ask for fewer guardians",
            )

    def ask(
        self, group: JobId, request: str, text: str, now: Instant, *, has_id: bool = True
    ) -> list[Effect]:
        """Queue a request for the next turn, unless its id is queued or has an outcome already.

        Args:
            has_id: Whether the caller chose the id. If not, it displaces no id that a caller chose.

        Raises:
            MeshError: "no-quorum", "not-running", "request-refused" if the queue is full or the
                text cannot be an argument, or "request-exists" if the id has another text. This
                call has then queued nothing.
        """
        service = self._leading(group, now)
        if has_id:
            service.anonymous.discard(request)
        if not _is_new(service, request, text):
            return []
        check_request(service, text)
        if not has_id:
            service.anonymous.add(request)
        self.report_deadline()
        return self._queue(service, request, text, now)

    def update(
        self,
        group: JobId,
        request: str,
        spec: JobSpec,
        every_ns: Duration,
        now: Instant,
        project: str | None = None,
    ) -> list[Effect]:
        """Try a new program, whose blobs are stored here, unless the id `request` is known already.

        Its success or failure is committed as the outcome of that id, with `update_text(spec)`.

        Args:
            every_ns: The new interval between turns, or 0 to keep the present one.
            project: The service's new project, or None to keep the present one.

        Raises:
            MeshError: "update-in-progress", "bad-service", or an error of `ask`.
        """
        service = self._leading(group, now)
        if not _is_new(service, request, update_text(spec)):
            return []
        until = now + self._cluster.pace.stretch(TRIAL_WAIT_NS)
        update = ProgramUpdate(request, spec, until, every_ns, project or "")
        try:
            _read_back(_updated(service.group.newest_definition, update))
        except UNREADABLE as error:
            raise InputError("bad-service", f"{service.name} cannot be updated: {error}") from None
        self.report_deadline()
        return self._update(service, update, now)

    def rouse(self, group: ServiceGroup, now: Instant) -> None:
        """Wake a group for a user's search. If it `is_sought`, `on_change` ends that wait."""
        self.report_deadline()
        group.sleep.rouse(now)
        group.is_sought = group.sleep.is_confirming(now)

    def stop(self, group: JobId, now: Instant) -> list[Effect]:
        """Propose the end of a service, unless it has stopped, or raise "no-quorum"."""
        known = self.find(group)
        if known is not None and known.is_stopped:
            return []
        return self._stop(self._leading(group, now), "", now)

    def discard(self, group: JobId, now: Instant) -> list[Effect]:
        """Delete this node's copy of a service. A running one goes on if a majority is left."""
        known = self._groups.by_id.get(group)
        return [] if known is None else self._groups.forget(known, now)

    def learn(
        self,
        group: JobId,
        guardians: tuple[NodeId, ...],
        last: TurnResult,
        end: str | None,
        now: Instant,
    ) -> list[Effect]:
        """Store what a guardian has reported of a service that this node no longer guards.

        Args:
            last: The newest committed state. A report with an older one than is known is ignored.
            end: The service's `reason` if it has stopped, or else None.
        """
        known = self.find(group)
        if known is None or known.is_guardian or known.is_stopped:
            return []
        if last.turn < known.committed.turn:
            return []
        pointer = GroupPointer(known.definition, guardians, last, end)
        return known.point_to(pointer) + self._on_step(known, now)

    def _leading(self, group: JobId, now: Instant) -> LedService:
        known = self.find(group)
        name = group if known is None else known.definition.name
        if known is not None and known.is_stopped:
            raise MeshError("not-running", f"{name} was stopped")
        service = self._led.get(group)
        if service is None or not service.group.has_quorum(now):
            message = f"no majority of the guardians of {name} is in reach; try again later"
            raise MeshError("no-quorum", message)
        return service

    def _define(self, wanted: ServiceWanted, now: Instant) -> ServiceDefinition:
        """Return a new service's definition as a guardian will read it, or raise "bad-service"."""
        spec = job_specs.decode(wanted.spec)
        schedule = (wanted.every_ns, now, wanted.turns)
        owners = (wanted.user or None, self._me, self._ownership.owner(self._me))
        in_orbit = self._groups.recruitment.belongs_in_orbit(spec, wanted.guardians or 0, now)
        guardians = (wanted.guardians, in_orbit)
        program = (1, wanted.project or "")
        try:
            return _read_back((wanted.service, spec, *schedule, *owners, *guardians, *program))
        except UNREADABLE as error:
            why = error if wanted.guardians in (3, 5, 7) else "choose 1, 3, 5 or 7"
            message = f"{wanted.service} cannot have {wanted.guardians} guardians: {why}"
            raise InputError("bad-service", message) from None

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        self.report_deadline()
        match event:
            case PayloadArrived():
                return self._groups.on_message(event, now)
            case ReportJob():
                return self._on_report(event, now)
            case BlobStored() | BlobFailed() | BlobDamaged():
                has_failed = not isinstance(event, BlobStored)
                return self._groups.on_blob(event.cid, now, has_failed=has_failed)
            case ServiceWanted() if event.guardians:
                return self._groups.found(self._define(event, now), event, now)
            case ServiceWanted():
                return []
            case Started(rows=rows):
                return [*self._groups.restore(rows, now), *self._drop_old_turns()]
            case StatementAccepted() | TrustRevoked() | RoutesChanged() | VerdictChanged():
                self._groups.review_sleep(now)
                self._wake_revoked(now)
                return []
            case _:
                assert isinstance(event, TimerFired)
        effects = self._groups.wake(now)
        for service in list(self._led.values()):
            if service.is_look_due(now):
                effects += self._advance(service, now)
        return effects

    def _wake_revoked(self, now: Instant) -> None:
        """Have the services whose origin is revoked re-evaluated, since idle ones have no timer."""
        for service in self._led.values():
            if self._trust.is_revoked(service.group.definition.origin):
                service.look_at = now

    def _on_report(self, report: ReportJob, now: Instant) -> list[Effect]:
        """Handle a turn's report, and prepare a handover if its state waits for room here."""
        if report.what == "delayed" and report.node == self._me and report.job in self._jobs:
            group = self._jobs[report.job].group
            group.full_until = self._excluded_until(self._me, now)
            group.sleep.rouse(now)
        return super()._on_report(report, now)

    def _drop_old_turns(self) -> list[Effect]:
        """Delete the turns from before a restart, since their requests are no longer known."""
        views = self._scheduler.coordinator.view()
        jobs = (view.job for view in views if is_guarded_turn(view.job, view.row.spec))
        return [effect for job in jobs for effect in (JobCancelled(job), JobForgotten(job))]

    def _on_step(self, group: ServiceGroup, now: Instant) -> list[Effect]:
        """Begin or cease to lead a service, and report what its group has committed."""
        self.report_deadline()
        raft = group.raft
        is_kept = group.id in self._groups.by_id
        leads = is_kept and group.is_led_here
        roles = (leads, group.leader, group.guardians, group.is_guardian, group.is_formed)
        can_run = leads and raft.has_blobs and group.has_state_blob
        facts = (*roles, raft.register.committed, group.is_stopped, is_kept, can_run)
        if group.is_sought and not group.sleep.is_confirming(now):
            group.is_sought = False
        elif facts == group.reported:
            return []
        group.reported = facts
        effects: list[Effect] = []
        if leads and group.id not in self._led:
            self._led[group.id] = self._take_over(group, now)
        if (service := self._led.get(group.id)) is not None:
            service.look_at = now
            effects += _notes(service)
            if not leads:
                del self._led[group.id]
                effects += self._drop_jobs(service)
        return effects + self.on_change(group, now)

    def _take_over(self, group: ServiceGroup, now: Instant) -> LedService:
        """Resume a service from its committed state, away from the leader that has gone silent."""
        definition = group.definition
        last = group.committed
        incarnation = group.raft.admission.incarnation
        row = ServiceRow(
            definition.spec,
            definition.every_ns,
            definition.begun_at,
            definition.turns,
            runs=first_guarded_run(group.id, group.raft.hard_state.term, incarnation),
            turn=last.turn,
            state=last.state,
            node=last.node,
            user=definition.user,
            stored_at=last.at,
            writes_answers=group.newest.writes_answers,
            version=definition.updates,
        )
        due_at = min(last.at, now) + row.every_ns if last.turn else now
        service = LedService(definition.name, row, due_at, now, group=group, noted_turn=last.turn)
        service.why = "elected" if last.turn else "begun"
        if group.last_leader is not None:
            service.excluded.add(group.last_leader, self._excluded_until(group.last_leader, now))
        return service

    # --- one turn after another -----------------------------------------------------------------

    def _advance(self, service: LedService, now: Instant) -> list[Effect]:
        """Propose the result of a turn that has ended, or go on if the last one is committed."""
        group = service.group
        service.look_at = now + LOOK_AGAIN_NS
        effects = self._settle(service, now)
        if group.is_committing or group.is_stopping:
            return effects
        if self._trust.is_revoked(group.definition.origin):
            return effects + self._stop(service, "revoked", now)
        if service.row.turn >= (service.row.turns or COUNT_MAX):  # No record holds a later turn.
            return effects + self._stop(service, "", now)
        if group.missing_blobs:
            service.code = DAMAGED
            return effects
        if not group.has_state_blob:
            if group.write_behind.attempts > 1:
                group.full_until = self._excluded_until(self._me, now)
            return effects
        is_overdue = group.begins_at is not None and now >= group.begins_at
        may_run = (group.is_formed or is_overdue) and group.has_quorum(now)
        return effects + self._schedule(service, now) if may_run else effects

    def _stop(self, service: LedService, reason: str, now: Instant) -> list[Effect]:
        dropped = self._drop_jobs(service)
        return self._groups.end(service.group, reason, now) + dropped

    def _on_turn(
        self,
        service: LedService,
        before: ServiceRow,
        taken: list[tuple[str, str]],
        answers: tuple[bytes, ...] | None,
        now: Instant,
    ) -> list[Effect]:
        row = service.row
        assert row.maker is not None
        state = service.group.newest.after(TurnResult(row.turn, row.state, now, row.node))
        results: Sequence[bytes | None] = answers or [None] * len(taken)
        outcomes = [service.conclude(*each, now) for each in zip(taken, results, strict=True)]
        return [*self._propose(service, state, outcomes, {}, now), JobForgotten(row.maker)]

    def _on_refused(
        self, service: LedService, request: tuple[str, str], failure: TurnFailure, now: Instant
    ) -> list[Effect]:
        """Commit the failure, so that no delayed copy of the request takes effect after it."""
        newest = service.group.newest
        outcome = service.conclude(request, failure, now)
        return self._propose(service, newest.after(newest.latest), [outcome], {}, now)

    def _on_update(
        self, service: LedService, update: ProgramUpdate, failure: TurnFailure | None, now: Instant
    ) -> list[Effect]:
        """Commit the new program or its refusal. No turn starts before that."""
        request = (update.request, update_text(update.spec))
        old = service.group.newest_definition
        if failure is not None:
            return self._on_refused(service, request, failure, now)
        definition = _updated(old, update)
        newest = service.group.newest
        state = replace(newest.after(newest.latest), version=definition.version)
        outcome = service.conclude(request, b"", now)
        return self._propose(
            service, state, [outcome], {UPDATE_KEY: msgpack.encode(definition)}, now
        )

    def _propose(
        self,
        service: LedService,
        state: ServiceState,
        outcomes: Sequence[RequestOutcome],
        rows: dict[str, bytes],
        now: Instant,
    ) -> list[Effect]:
        """Propose a state with new outcomes and rows, inline while they fit there."""
        group = service.group
        state = replace(state, writes_answers=service.row.writes_answers)
        if state.fits_inline(outcomes):
            return self._groups.propose(group, state.with_inline(outcomes), rows, now)
        state, written = state.with_rows(group.raft.pending_rows, outcomes)
        return self._groups.propose(group, state, rows | written, now)

    def _save(self, service: LedService) -> list[Effect]:
        """Store nothing, because a new term starts from the group's record alone."""
        return []

    def _stays(self, service: LedService, now: Instant, at: Instant) -> dict[NodeId, Instant]:
        """Narrow the choice for a service without a place to the nodes least likely to pause it.

        The leader is best, because the service then depends on no further node.
        """
        stays = super()._stays(service, now, at)
        if service.place is not None:
            return stays
        is_grounded = self._groups.recruitment.is_grounded
        definition = service.group.definition
        risks = {node: (is_grounded(definition, node), node != self._me) for node in stays}
        least = min(risks.values(), default=None)
        return {node: until for node, until in stays.items() if risks[node] == least}


def _is_new(service: LedService, request: str, text: str) -> bool:
    """Return whether a request is neither queued nor has an outcome, which may be uncommitted.

    Raises:
        MeshError: "request-exists" if its id has another text, or "no-quorum" if it is new but
            the service cannot take it.
    """
    group = service.group
    outcome = group.outcome_in(group.newest, request)
    queued = dict(service.requests).get(request)
    if service.update is not None and service.update.request == request:
        queued = update_text(service.update.spec)
    if queued == text or (outcome is not None and outcome.is_for(text)):
        return False
    if queued is not None or outcome is not None:
        message = f"{service.name} has had another text with the id {request!r}; use a new id"
        raise MeshError("request-exists", message)
    if group.is_stopping or not group.is_formed:
        raise MeshError("no-quorum", f"{service.name} is waiting for its guardians; try again")
    return True


def _updated(definition: ServiceDefinition, update: ProgramUpdate) -> ServiceDefinition:
    return replace(
        definition,
        spec=update.spec,
        every_ns=update.every_ns or definition.every_ns,
        version=definition.version + 1,
        project=update.project or definition.project,
    )


def _read_back(fields: object) -> ServiceDefinition:
    """Return a definition as a guardian will read it, or raise one of `UNREADABLE`."""
    definition = read_definition(msgpack.encode(fields))
    if len(msgpack.encode(definition)) > ROW_BYTES_MAX:
        raise ValueError(f"its job has over {ROW_BYTES_MAX} bytes; move data into files")
    return definition


def _notes(service: LedService) -> list[Effect]:
    """Return the notes on a turn and on an end that this leader has just committed."""
    group = service.group
    result = group.committed
    fields = {"service": service.name, "group": group.id}
    notes: list[Effect] = []
    if result.turn > service.noted_turn:
        service.noted_turn = result.turn
        state = result.state or ""
        notes.append(Note("service-committed", {**fields, "turn": result.turn, "state": state}))
    if group.is_stopped:
        reason = {"reason": group.reason} if group.reason else {}
        notes.append(Note("service-stopped", {**fields, **reason}))
    return notes
