"""Services without guardians, which are stateful programs whose state only one node stores.

`TurnDriver` runs a service as a sequence of turns. `Services` stores each state in a `ServiceRow`
on the node that started the service, and the package `guarded` replicates it instead.
"""

from itertools import zip_longest

from msgspec import msgpack
from msgspec.structs import replace

from meshd.core import (
    Effect,
    Event,
    JobCancelled,
    JobForgotten,
    Note,
    OwnerKind,
    Persist,
    ReportJob,
    ServiceEnded,
    ServiceRequested,
    ServiceUpdateWanted,
    ServiceWanted,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.core.rows import RowKind, RowPolicy, decode_count
from meshd.core.storage import DAMAGED
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.identity import service_of
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import job_specs
from meshd.scheduler.services.service import (
    REQUESTS_MAX,
    SERVICE_ROW,
    LocalOutcome,
    ProgramUpdate,
    Service,
    ServiceRow,
    check_request,
)
from meshd.scheduler.services.trials import TurnFailure
from meshd.scheduler.services.turn_driver import LOOK_AGAIN_NS, TurnDriver
from protocols.appended import shortened
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.types import Instant

SERVICES_MAX = 64
"""Maximum number of running services that one node manages."""

SERVICES_KEPT_MAX = 256
"""Maximum number of services, running or stopped, that one node remembers.

A new service then replaces the stopped one that was started first, whose last state is released.
"""

OUTCOMES_MAX = 2 * REQUESTS_MAX
"""Maximum number of outcomes that a service keeps for its callers. The oldest is dropped first."""

REMOVED_RUNS_ROW = RowKind("service-runs", decode_count, RowPolicy.FACT)
"""The highest number that a job of any removed service has had."""


class Services(TurnDriver[Service]):
    """Manages the services without guardians, whose states only this node stores."""

    def __init__(self, context: NodeContext, scheduler: Scheduler, trust: Trust) -> None:
        super().__init__(context, scheduler, trust)
        self._services: dict[str, Service] = {}
        self._removed_runs = 0
        """The number after which a new service's jobs begin, as hosts may remember earlier ids."""

    def view(self) -> tuple[Service, ...]:
        """Return all services, including stopped ones. The caller must not modify them."""
        return tuple(self._services.values())

    @property
    def room(self) -> int:
        """The number of further services that can start without exceeding `SERVICES_MAX`."""
        return SERVICES_MAX - sum(not each.row.stopped for each in self._services.values())

    def next_deadline(self) -> Instant | None:
        services = self._services.values()
        return min(
            (
                each.look_at
                for each in services
                if each.look_at is not None and not each.row.stopped
            ),
            default=None,
        )

    def remove(self, service: Service) -> list[Effect]:
        """Delete a stopped service and its last state. The caller must return the effects."""
        del self._services[service.name]
        self._removed_runs = max(self._removed_runs, service.row.runs)
        return [
            *self._release_state(service),
            Persist(SERVICE_ROW.prefix + service.name, None),
            Persist(REMOVED_RUNS_ROW.prefix, str(self._removed_runs).encode()),
        ]

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case ReportJob():
                return self._on_report(event, now)
            case ServiceWanted():
                return [] if event.guardians else self._begin(event, now)
            case ServiceEnded(service=name):
                service = self._services.get(name)
                return [] if service is None or service.row.stopped else self._stop(service)
            case ServiceRequested():
                return self._on_request(event, now)
            case ServiceUpdateWanted():
                return self._on_update_wanted(event, now)
            case Started(rows=rows):
                return self._restore(rows, now)
            case StatementAccepted():  # It may have revoked this node.
                for service in self._services.values():
                    service.look_at = now
                return []
            case _:
                assert isinstance(event, TimerFired)
        effects: list[Effect] = []
        for service in self._services.values():
            if not service.row.stopped and service.is_look_due(now):
                effects += self._advance(service, now)
        return effects

    def _begin(self, wanted: ServiceWanted, now: Instant) -> list[Effect]:
        """Start a service. Reusing a stopped one's name resets its state but not its job
        numbers.
        """
        known = self._services.get(wanted.service)
        if known is not None and not known.row.stopped:
            return [Note("service-exists", {"service": wanted.service})]
        if self.room <= 0:
            return [Note("services-full", {"service": wanted.service})]
        runs = known.row.runs if known else self._removed_runs
        spec = job_specs.decode(wanted.spec)
        row = ServiceRow(spec, wanted.every_ns, now, wanted.turns, runs=runs)
        row = replace(row, user=wanted.user or None, project=wanted.project or None)
        if wanted.state:
            row = replace(row, state=wanted.state, stored_at=now)
        if wanted.request_ids:
            row = replace(row, request_ids=cid_of(wanted.request_ids))
        released = self._release_state(known) if known else []
        service = self._services[wanted.service] = Service(wanted.service, row, now, now)
        self._hold(service)
        return [*self._evict(), *self._save(service), *released, *self._advance(service, now)]

    def _evict(self) -> list[Effect]:
        """Forget the oldest stopped service and its last state, if too many services are known."""
        if len(self._services) <= SERVICES_KEPT_MAX:
            return []
        stopped = (each for each in self._services.values() if each.row.stopped)
        oldest = min(stopped, key=lambda each: (each.row.begun_at, each.name))
        return self.remove(oldest)

    def _stop(self, service: Service, reason: str | None = None) -> list[Effect]:
        """Stop a service and cancel its jobs, but keep its latest state."""
        failure = TurnFailure("not-running", f"{service.name} was stopped")
        for request, _ in service.requests:
            _record(service, request, failure)
        if service.update is not None:
            _record(service, service.update.request, failure)
        service.row = replace(service.row, stopped=True, reason=reason)
        effects = self._drop_jobs(service)
        self._hold(service)
        note = Note("service-stopped", {"service": service.name})
        if reason is not None:
            note = Note(note.code, {**note.fields, "reason": reason})
        return [*effects, note]

    def _on_request(self, request: ServiceRequested, now: Instant) -> list[Effect]:
        """Queue a request, unless its service has stopped or cannot take it."""
        if (service := self._services.get(request.service)) is not None:
            try:
                _check_running(service)
                check_request(service, request.text)
            except MeshError as error:
                _record(service, request.request, TurnFailure(error.code, error.message))
            else:
                return self._queue(service, request.request, request.text, now)
        return [Note("request-refused", {"service": request.service, "request": request.request})]

    def _on_update_wanted(self, wanted: ServiceUpdateWanted, now: Instant) -> list[Effect]:
        """Try a new program, unless the update has an outcome already."""
        service = self._services.get(wanted.service)
        if service is None or wanted.request in service.outcomes:
            return []
        spec = job_specs.decode(wanted.spec)
        try:
            _check_running(service)
            project = wanted.project or ""
            update = ProgramUpdate(wanted.request, spec, wanted.until, wanted.every_ns, project)
            return self._update(service, update, now)
        except MeshError as error:
            _record(service, wanted.request, TurnFailure(error.code, error.message))
            return []

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Reload the services after a restart, resume their turns and cancel any standby jobs."""
        self._removed_runs = REMOVED_RUNS_ROW.read_one(rows) or 0
        effects: list[Effect] = []
        for key, value in rows:
            if key.startswith(SERVICE_ROW.prefix):
                name = key[len(SERVICE_ROW.prefix) :]
                row = SERVICE_ROW.decode(value)
                service = self._services[name] = Service(name, row, now, now, why="restarted")
                if row.job is not None:
                    self._follow(row.job, service)
                self._hold(service)
        for view in self._scheduler.coordinator.view():
            job = view.job
            known = self._services.get(service_of(job, view.row.spec) or "")
            if known is not None and job not in (known.row.job, known.row.maker):
                effects += [JobCancelled(job), JobForgotten(job)]
        return effects

    # --- turns and states -------------------------------------------------------------------------

    def _advance(self, service: Service, now: Instant) -> list[Effect]:
        """Process a turn that has ended, then start the next turn or a warm standby if due."""
        if self._trust.is_revoked(self._me):
            return self._stop(service, "revoked")
        effects = self._settle(service, now)
        if 0 < service.row.turns <= service.row.turn:
            return [*effects, *self._stop(service)]
        service.look_at = now + LOOK_AGAIN_NS
        if service.failures and self._is_damaged(service.row):
            return [*effects, *self._stop(service, DAMAGED)]
        return effects + self._schedule(service, now)

    def _is_damaged(self, row: ServiceRow) -> bool:
        """Return whether a service's program or state has been damaged, and cannot be repaired."""
        damage = self._scheduler.damage
        cids = filter(None, (row.state, *row.spec.cids))
        return any(damage.was_damaged(cid) and damage.is_beyond_repair(cid) for cid in cids)

    def _on_turn(
        self,
        service: Service,
        before: ServiceRow,
        taken: list[tuple[str, str]],
        answers: tuple[bytes, ...] | None,
        now: Instant,
    ) -> list[Effect]:
        row = service.row
        effects = self._save(service)
        if before.maker is None:
            self._hold(service)
        else:
            effects.append(JobForgotten(before.maker))
        for (request, _), answer in zip_longest(taken, answers or ()):
            _record(service, request, answer=answer)
            fields = {"service": service.name, "request": request}
            effects.append(Note("service-answered", {**fields, "turn": row.turn}))
        return effects

    def _on_refused(
        self, service: Service, request: tuple[str, str], failure: TurnFailure, now: Instant
    ) -> list[Effect]:
        _record(service, request[0], failure)
        fields = {"service": service.name, "request": request[0], "code": failure.code}
        return [Note("request-failed", dict(fields))]

    def _on_update(
        self, service: Service, update: ProgramUpdate, failure: TurnFailure | None, now: Instant
    ) -> list[Effect]:
        _record(service, update.request, failure)
        self._hold(service)
        return self._save(service)

    def _save(self, service: Service) -> list[Effect]:
        """Store a service's row without its trial turn, which a restart would take for a turn."""
        row = replace(service.row, job=None) if service.trial else service.row
        return [Persist(SERVICE_ROW.prefix + service.name, msgpack.encode(shortened(row)))]

    def _hold(self, service: Service) -> None:
        """Hold a running service's program, a first state and its ids. Later states are results."""
        row = service.row
        program = () if row.stopped else row.spec.cids
        state = (row.state,) if row.state and row.maker is None else ()
        ids = (row.request_ids,) if row.request_ids else ()
        self._scheduler.holds.declare(OwnerKind.SERVICE, service.name, (*program, *state, *ids))

    def _release_state(self, service: Service) -> list[Effect]:
        """Release the last state of a stopped service."""
        self._scheduler.holds.declare(OwnerKind.SERVICE, service.name, ())
        return [] if service.row.maker is None else [JobForgotten(service.row.maker)]


def _check_running(service: Service) -> None:
    if service.row.stopped:
        raise MeshError("not-running", f"{service.name} was stopped")


def _record(
    service: Service, request: str, failure: TurnFailure | None = None, answer: bytes | None = None
) -> None:
    """Keep the outcome of a request or an update for its caller."""
    row = service.row
    code, message, _ = failure or TurnFailure("")
    service.outcomes[request] = LocalOutcome(row.turn, row.state, answer, code, message)
    if len(service.outcomes) > OUTCOMES_MAX:
        del service.outcomes[next(iter(service.outcomes))]
