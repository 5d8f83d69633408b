"""Runs the turns of services, with or without guardians.

Each turn is a single-shard job, pinned to one node, that takes the latest state and any pending
requests and outputs the next state. The leases and epochs of jobs guarantee that each state derives
from the previous one, whichever node fails.

The turns stay on one satellite while it is over the region, and then move to the satellite that
will stay longest. Before the handover, the successor runs a copy of a turn as a `WarmStandby`.

After a failed turn, the rules in `trials` decide whether a request or the node is at fault.
"""

import dataclasses
from abc import ABC, abstractmethod
from functools import partial

import msgspec
from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import (
    Effect,
    JobCancelled,
    JobForgotten,
    JobSubmitted,
    OwnerKind,
    ReportJob,
)
from meshd.core.storage import DAMAGED
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.routing.availability import AwaitedRole
from meshd.scheduler.jobs.coordinator.stages import INPUT_ERRORS
from meshd.scheduler.jobs.coordinator.turn_runs import last_run
from meshd.scheduler.jobs.job_ids import turn_id
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus, JobView
from meshd.scheduler.placement.job_keys import accepts_single_runs
from meshd.scheduler.placement.succession import AHEAD_NS, longest_stay
from meshd.scheduler.services.batch_size import BASE_BATCH, size_after_overflow, size_after_turn
from meshd.scheduler.services.service import (
    LoggedTurn,
    ProgramUpdate,
    RunKind,
    Service,
    ServiceRow,
    Tenure,
    WarmStandby,
    argument_fault,
    with_requests,
)
from meshd.scheduler.services.trials import ControlTrial, TurnFailure, UpdateTrial
from meshd.scheduler.services.turn_hosts import TurnHosts, turn_end
from protocols.bounds import DEADLINE_S_MAX
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, PlacementSpec
from protocols.types import MINUTE, SECOND, Instant, JobId, NodeId

LOOK_AGAIN_NS = SECOND
"""Interval at which a service is re-evaluated, unless it is idle."""

FAILURE_BACKOFF = Backoff(SECOND, MINUTE)
"""Pause before a service's next turn, which grows with each consecutive failed turn."""

DEADLINE_MARGIN_S = 30.0
"""Least time by which a turn's job outlasts its run, since a missed deadline blames no request."""


class TurnDriver[Driven: Service](ABC):
    """Submits the turns of services as jobs. A subclass decides how their states are stored."""

    def __init__(self, context: NodeContext, scheduler: Scheduler, trust: Trust) -> None:
        self._me = context.me
        self._router = context.router
        self._cluster = context.cluster
        self._absences = context.absences
        self._scheduler = scheduler
        self._trust = trust
        self._hosts = TurnHosts(context, scheduler)
        self.passes = self._hosts.passes
        self._jobs: dict[JobId, Driven] = {}
        """The service to which each running turn or warm standby job belongs, by job id."""
        self.turns = self._jobs.keys()
        """A live view of the jobs that are turns or standbys, whose reports this machine needs."""

    def _on_report(self, report: ReportJob, now: Instant) -> list[Effect]:
        """Handle a job's progress report if the job is a service's turn or warm standby."""
        service = self._jobs.get(report.job)
        if service is None:
            return []
        if service.standby is not None and service.standby.job == report.job:
            return self._on_standby_report(service, service.standby, report, now)
        match report.what:
            case "held" if service.trial is None:
                self._on_taken(service, now)
            case "replaced" | "starved":
                return self._on_job_failed(service, report.code, now) + self._advance(service, now)
            case "completed" | "failed" | "cancelled" | "refused":
                return self._advance(service, now)
        return []

    # --- one turn after another -----------------------------------------------------------------

    @abstractmethod
    def _advance(self, service: Driven, now: Instant) -> list[Effect]:
        """Call `_settle`, and then `_schedule` if the service may go on."""

    @abstractmethod
    def _save(self, service: Driven) -> list[Effect]:
        """Return the effects that store a service's changed row."""

    @abstractmethod
    def _on_turn(
        self,
        service: Driven,
        before: ServiceRow,
        taken: list[tuple[str, str]],
        answers: tuple[bytes, ...] | None,
        now: Instant,
    ) -> list[Effect]:
        """Store the state that a turn has made from that in `before` and the `taken` requests.

        Args:
            answers: The program's line for each request, or None if the state answers them all.
        """

    @abstractmethod
    def _on_refused(
        self, service: Driven, request: tuple[str, str], failure: TurnFailure, now: Instant
    ) -> list[Effect]:
        """Report a request, as (id, text), that has made a turn fail and is not retried."""

    @abstractmethod
    def _on_update(
        self, service: Driven, update: ProgramUpdate, failure: TurnFailure | None, now: Instant
    ) -> list[Effect]:
        """Store and hold the new program, which is in the row by now, or report its refusal."""

    def _queue(self, service: Driven, request: str, text: str, now: Instant) -> list[Effect]:
        """Queue a request, and start the next turn early unless the last turn failed."""
        service.requests.append((request, text))
        if service.failures == 0:
            service.due_at = min(service.due_at, now)
        return self._advance(service, now)

    def _schedule(self, service: Driven, now: Instant) -> list[Effect]:
        """Start the next turn or a warm standby, if one is due."""
        effects: list[Effect] = []
        wanted = partial(self._wanted_sites, service, now)
        effects += self._scheduler.coordinator.scout.look_up(
            wanted, now, (service.name, service.row.node)
        )
        effects += self._leave_busy_node(service, now)
        if service.row.job is None and (trial := self._start_trial(service, now)):
            return effects + trial
        lacks_node = service.row.job is None or (service.is_trying_update and service.is_queued)
        if service.update is not None and service.update.until <= now and lacks_node:
            return effects + self._expire_update(service, now)
        if service.row.job is not None:
            return [*effects, *self._prepare_standby(service, now)]
        if service.awaits_requests:  # Neither a restart nor an update leaves a turn due.
            service.due_at = now + service.row.every_ns
        if service.due_at > now:
            service.look_at = _next_look(service, now)
            return effects
        node = self._choose(service, now)
        if node is None:
            return effects
        if node != service.row.node:
            effects += self._drop_standby(service)
            if not service.is_tenure_interrupted:
                service.why = self._hosts.why_left(service, now)
        service.row = replace(service.row, node=node)
        spec = with_requests(service.row, service.take_batch())
        return effects + self._start(service, node, spec, now)

    def _start(self, service: Driven, node: NodeId, spec: JobSpec, now: Instant) -> list[Effect]:
        """Submit a turn or a trial turn as the service's current job."""
        submitted = self._job_for(service, node, spec)
        service.row = replace(service.row, job=submitted.job)
        service.submitted_at = now
        return [*self._save(service), submitted]

    def _settle(self, service: Driven, now: Instant) -> list[Effect]:
        """Record the outcome of the service's current job, if that has ended."""
        job = service.row.job
        view = None if job is None else self._scheduler.coordinator.find(job)
        if job is None or (view is not None and view.row.status is JobStatus.RUNNING):
            return []
        if view is None or view.row.status is not JobStatus.COMPLETED:
            return self._on_job_failed(service, view.row.code if view else "unknown-job", now)
        answers = last_run(self._scheduler.catalogue.led.get(job)).answers
        count = _request_count(service, view)
        failure = self._check_answers(service, answers, count) or self._check_state(service, job)
        self._on_job_ended(service, failure, now)
        if service.is_trying_update:
            return self._end_update(service, failure, now)
        if answers is not None:
            service.row = replace(service.row, writes_answers=True)
        elif count and service.job_node:
            service.row = replace(service.row, writes_answers=bool(service.row.writes_answers))
        if failure is not None:
            return self._on_program_failed(service, failure, now)
        service.on_success()
        if isinstance(service.trial, ControlTrial):
            return self._blame_requests(service, service.trial, now)
        return self._complete(service, job, count, answers, now)

    def _check_answers(
        self, service: Driven, answers: tuple[bytes, ...] | None, count: int
    ) -> TurnFailure | None:
        """Return the failure of a run whose answers to `count` requests cannot be used, or None."""
        if answers is not None and len(answers) != count:
            return TurnFailure(
                "bad-answers",
                "the program must write one line for each request to $MESHD_ANSWERS, but it wrote "
                f"{len(answers)} for {count}",
            )
        return None

    def _check_state(self, service: Driven, job: JobId) -> TurnFailure | None:
        """Return the failure of an update whose program would erase the state, or None.

        The state of a service that writes no answers may be just its last answer, which can go.
        """
        row = service.row
        if not (service.is_trying_update and row.writes_answers):
            return None
        empty = cid_of(b"")
        if row.state in (None, empty) or self._scheduler.sink.result(job, 0) != empty:
            return None
        return TurnFailure(
            "bad-service",
            "the new program wrote nothing to standard output, so its first turn would erase the "
            "state; it must write the state in every turn, also in one without requests",
        )

    def _complete(
        self,
        service: Driven,
        job: JobId,
        count: int,
        answers: tuple[bytes, ...] | None,
        now: Instant,
    ) -> list[Effect]:
        """Adopt the state of a turn that has succeeded with `count` requests."""
        row = service.row
        self._release(job)
        state = self._scheduler.sink.result(job, 0)
        service.row = replace(
            row, turn=row.turn + 1, state=state, maker=job, job=None, stored_at=now
        )
        taken = service.take_answered()  # A restart has lost the callers of a resumed turn.
        service.blame.on_turn_succeeded(row.node, count, [text for _, text in taken])
        if taken:
            took_ns = now - service.submitted_at
            service.batch_size = size_after_turn(row.spec, count, took_ns, answers)
        service.due_at = now if service.requests else max(now, service.begun_at + row.every_ns)
        if service.tenures:
            service.tenures[-1].finish = now
            service.tenures[-1].turns += 1
        return self._on_turn(service, row, taken, answers if taken else None, now)

    def _on_taken(self, service: Driven, now: Instant) -> None:
        """Record that a node accepted the turn, and open a new tenure if that is a handover."""
        service.begun_at = now
        node = service.row.node
        assert node is not None
        is_same_node = service.tenures and service.tenures[-1].node == node
        if is_same_node and not service.is_tenure_interrupted:
            return
        gap_ns = max(0, now - service.due_at)
        service.tenures.append(Tenure(node, now, gap_ns, why=service.why))
        service.why = "left"

    # --- failures -------------------------------------------------------------------------------

    def _on_job_failed(self, service: Driven, code: str, now: Instant) -> list[Effect]:
        """Handle a turn or trial turn that has failed, has lost its node, or has found none."""
        assert service.row.job is not None
        view = self._scheduler.coordinator.find(service.row.job)
        run = last_run(self._scheduler.catalogue.led.get(service.row.job))
        failure = TurnFailure(code, run.message, run.fault)
        self._on_job_ended(service, failure, now)
        has_run = view and view.rows[0].failures and code not in (*INPUT_ERRORS, DAMAGED)
        if service.is_trying_update:
            unrun = TurnFailure(code, "its node could not finish the trial turn; try again")
            return self._end_update(service, failure if has_run else unrun, now)
        if has_run:
            return self._on_program_failed(service, failure, now)
        service.message = failure.message
        return self._fail(service, code, now)

    def _on_program_failed(
        self, service: Driven, failure: TurnFailure, now: Instant
    ) -> list[Effect]:
        """Plan a trial turn if requests may have caused a failure, or else blame the node."""
        if failure.is_overflow and service.trial is None and service.taken > 1:
            service.batch_size = size_after_overflow(service.taken)
            return self._drop_current(service)
        if isinstance(service.trial, ControlTrial):
            trial = service.blame.second_control(service.trial, failure)
        else:
            trial = service.blame.on_turn_failed(service.row.node, failure, service.taken_ids)
        if trial is not None:
            effects = self._drop_current(service)
            service.trial = trial
            return effects
        if service.failures:  # The program may still work with the other requests.
            service.defer_taken()
        service.message = failure.message
        return self._fail(service, failure.code, now)

    def _blame_requests(self, service: Driven, trial: ControlTrial, now: Instant) -> list[Effect]:
        """Reject or retry the requests of a failed turn whose control trial has succeeded."""
        failure = trial.failure
        effects = self._drop_current(service)
        is_rejected = service.blame.on_control_succeeded(trial, service.taken_ids)
        if not is_rejected:
            return effects
        (request,) = service.take_answered()
        row = service.row
        if not service.requests:
            service.due_at = max(now, min(now, row.stored_at or now) + row.every_ns)
        return effects + self._on_refused(service, request, failure, now)

    def _fail(self, service: Driven, code: str, now: Instant) -> list[Effect]:
        """Handle a failed turn: exclude its node, and retry from the same state with backoff."""
        row = service.row
        if row.node is not None:
            service.excluded.add(row.node, self._excluded_until(row.node, now))
        service.code = code
        service.why = code
        service.blame.on_node_failed()
        if service.failures:  # Retry a first failure at once: it may be the node's fault.
            pause_ns = FAILURE_BACKOFF.delay_ns(service.failures)
            service.due_at = max(service.due_at, now + pause_ns)
        service.failures += 1
        service.row = replace(row, node=None)
        return self._drop_current(service)

    # --- trial turns and updates ----------------------------------------------------------------

    def _update(self, service: Driven, update: ProgramUpdate, now: Instant) -> list[Effect]:
        """Try a new program after the current turn. The outcome goes to `_on_update`.

        Raises:
            MeshError: "update-in-progress" if an update with another id is pending, or
                "bad-service" if the new command has no room for requests.
        """
        if service.update is not None:
            if service.update.request == update.request:
                return []
            message = f"{service.name} is trying another update; try again when that has ended"
            raise MeshError("update-in-progress", message)
        if fault := argument_fault(replace(service.row, spec=update.spec), ""):
            raise MeshError("bad-service", f"the new program cannot take requests: {fault}")
        self._set_update(service, update)
        return self._advance(service, now)

    def _set_update(self, service: Driven, update: ProgramUpdate | None) -> None:
        """Set or clear the pending update, whose program is held meanwhile."""
        service.update = update
        key = f"{service.name} (update of {service.row.begun_at})"
        self._scheduler.holds.declare(OwnerKind.SERVICE, key, update.spec.cids if update else ())

    def _start_trial(self, service: Driven, now: Instant) -> list[Effect]:
        """Start the trial turn that a failure or an update needs, or else return no effects."""
        if isinstance(trial := service.trial, ControlTrial):
            return self._start(service, trial.node, with_requests(service.row, trial.texts), now)
        if service.update is None:
            return []
        updated = dataclasses.replace(service, row=service.update.applied_to(service.row))
        node = self._choose(updated, now)
        if node is None or not (
            node == service.row.node or self._hosts.is_free(updated, node, now)
        ):
            return []  # Turns go on meanwhile.
        service.trial = UpdateTrial(node)
        return self._start(service, node, with_requests(updated.row, ()), now)

    def _expire_update(self, service: Driven, now: Instant) -> list[Effect]:
        service.look_at = now + 1  # The next turn starts once the refusal is stored.
        message = "no node was free to try the new program in time"
        return self._end_update(service, TurnFailure("time-out", message), now)

    def _end_update(
        self, service: Driven, failure: TurnFailure | None, now: Instant
    ) -> list[Effect]:
        """Switch to the new program, unless there is a `failure`."""
        update = service.update
        assert update is not None
        if failure is None:
            service.row = update.applied_to(service.row)
            pause_ns = 0 if service.failures else service.row.every_ns
            service.due_at = min(service.due_at, now + pause_ns)
            service.on_success()
            service.batch_size = BASE_BATCH
            service.blame.on_updated(service.job_node)
        effects = self._drop_current(service) if service.is_trying_update else []
        if failure is None:
            effects += self._drop_standby(service)
        self._set_update(service, None)
        return effects + self._on_update(service, update, failure, now)

    # --- the successor --------------------------------------------------------------------------

    def _prepare_standby(self, service: Driven, now: Instant) -> list[Effect]:
        """Start a warm standby on the best successor if the serving satellite leaves soon."""
        serving = service.row.node
        if service.standby is not None or serving is None or service.place is None:
            return []
        leaves_at = self._hosts.leaves_at(service, now)
        if leaves_at - now > AHEAD_NS:
            return []
        node = longest_stay(self._stays(service, now, leaves_at), taken=(serving,))
        if node is None:
            return []
        copy = self._job_for(service, node, with_requests(service.row, ()))
        service.standby = WarmStandby(copy.job, node)
        return [*self._save(service), copy]

    def _wanted_sites(self, service: Driven, now: Instant) -> list[int]:
        """Return the sites to look up: the nodes that the service names, or else successors."""
        if nodes := service.row.spec.placement.nodes:
            return [site for site in map(self._cluster.directory.site, nodes) if site is not None]
        if (place := service.place) is None:
            return []
        at = max(now, self._hosts.leaves_at(service, now) - (turn_end(service, now) - now))
        stays = self._stays(service, now, at)
        others = [
            stays[node] for node in stays if node not in (*service.excluded, service.row.node)
        ]
        finder = self._hosts.finder
        is_due = finder.is_search_due(at, now)
        return finder.unknown_successors(place, others, 1, at, now) if is_due else []

    def _on_standby_report(
        self, service: Driven, standby: WarmStandby, report: ReportJob, now: Instant
    ) -> list[Effect]:
        if report.what == "completed":
            standby.done = True
            self._release(standby.job)
            return [JobForgotten(standby.job)]
        if report.what in ("replaced", "starved", "failed", "refused"):
            self._log(service, standby.job, "standby", TurnFailure(report.code), now)
            service.excluded.add(standby.node, self._excluded_until(standby.node, now))
            return self._drop_standby(service)
        return []

    def _drop_standby(self, service: Driven) -> list[Effect]:
        standby = service.standby
        service.standby = None
        return [] if standby is None or standby.done else self._drop(standby.job)

    # --- the node of a turn ---------------------------------------------------------------------

    def _choose(self, service: Driven, now: Instant) -> NodeId | None:
        """Return the node for the next turn, or None if no eligible node is over the region.

        The serving node is preferred if it stays long enough, then a standby that is ready, and
        then the satellite that stays longest. A service without a region tries all nodes in turn.
        """
        stays = self._stays(service, now, now)
        standby = service.standby.node if service.standby and service.standby.done else None
        for node in (service.row.node, standby):
            if node is not None and stays.get(node, now) >= turn_end(service, now):
                return node
        if service.place is None:
            return min(stays, default=None)
        return longest_stay(stays)

    def _excluded_until(self, node: NodeId, now: Instant) -> Instant:
        """Return the time until which a service avoids a node that has just failed it."""
        return now + self._absences.patience_ns(AwaitedRole.SERVICE_HOST, node, now)

    def _stays(self, service: Driven, now: Instant, at: Instant) -> dict[NodeId, Instant]:
        """Return the best nodes for a turn at time `at`, and when each leaves the region."""
        return self._hosts.stays(service, now, at)

    def _leave_busy_node(self, service: Driven, now: Instant) -> list[Effect]:
        """Withdraw a job that waits behind other work, if another node is free."""
        service.is_queued = service.row.job is not None and self._hosts.seems_queued(service, now)
        node = self._choose(service, now) if service.is_queued else None
        if node is None or node == service.job_node or not self._hosts.is_free(service, node, now):
            return []
        service.is_queued = False
        service.moves += 1
        if isinstance(service.trial, ControlTrial):  # Its requests must fail again, so they wait.
            service.defer_taken()
        return self._drop_current(service)

    # --- jobs -----------------------------------------------------------------------------------

    def _job_for(self, service: Driven, node: NodeId, turn: JobSpec) -> JobSubmitted:
        """Build the job that runs one turn on `node`."""
        row = service.row
        runs = row.runs + 1
        while self._scheduler.catalogue.named(job := turn_id(service.name, runs)):
            runs += 1  # A user has given this id to a job, which the turn must not hide.
        service.row = replace(row, runs=runs)
        self._follow(job, service)
        wall_s = min(turn.limits.wall_s, turn.deadline_s)
        spec = replace(
            turn,
            limits=replace(turn.limits, wall_s=wall_s),
            deadline_s=min(max(turn.deadline_s, wall_s + DEADLINE_MARGIN_S), DEADLINE_S_MAX),
            verify="none" if accepts_single_runs(turn) else turn.verify,
            name=job,
            sink=self._me,
            placement=PlacementSpec(nodes=(node,)),
            guardians=1,  # No replication: only this node decides which state is current.
        )
        return JobSubmitted(job, msgpack.encode(spec), user=row.user or msgspec.UNSET)

    def _on_job_ended(self, service: Driven, failure: TurnFailure | None, now: Instant) -> None:
        assert service.row.job is not None
        service.ended_at = now
        service.moves = 0
        kind: RunKind = "trial" if service.trial else "turn"
        self._log(
            service, service.row.job, "update" if service.is_trying_update else kind, failure, now
        )

    def _log(
        self, service: Driven, job: JobId, kind: RunKind, failure: TurnFailure | None, now: Instant
    ) -> None:
        """Add a run to the service's log, if it has failed or has written to standard error."""
        stderr = last_run(self._scheduler.catalogue.led.get(job)).stderr
        if not (stderr or failure) or (view := self._scheduler.coordinator.find(job)) is None:
            return
        entry = LoggedTurn(
            turn=service.row.turn + 1,
            at=now,
            node=NodeId(view.row.spec.placement.nodes[0]),
            kind=kind,
            requests=_request_count(service, view),
            code=failure.code if failure else "",
            message=failure.message if failure else "",
            stderr=stderr,
        )
        service.log.append(entry)

    def _follow(self, job: JobId, service: Driven) -> None:
        self._jobs[job] = service
        self._scheduler.coordinator.mark_turn(job)

    def _release(self, job: JobId) -> None:
        del self._jobs[job]
        self._scheduler.coordinator.release_turn(job)

    def _drop_jobs(self, service: Driven) -> list[Effect]:
        """Cancel and delete a service's turn, its warm standby and its pending update."""
        self._set_update(service, None)
        return [*self._drop_current(service), *self._drop_standby(service)]

    def _drop_current(self, service: Driven) -> list[Effect]:
        """Cancel and delete a service's turn or trial turn."""
        job = service.row.job
        service.row = replace(service.row, job=None)
        service.trial = None
        return [*self._save(service), *self._drop(job)]

    def _drop(self, job: JobId | None) -> list[Effect]:
        """Cancel and delete one of a service's jobs, whose output is no longer needed."""
        if job is None or job not in self._jobs:
            return []
        self._release(job)
        return [JobCancelled(job), JobForgotten(job)]


def _next_look(service: Service, now: Instant) -> Instant | None:
    """Return when to re-evaluate a service whose next turn is not due yet, or None for never.

    A service that cannot run anywhere wakes `AHEAD_NS` early, to look up the hosts of that turn.
    """
    if service.awaits_requests:
        return None
    soon = min(now + LOOK_AGAIN_NS, service.due_at)
    if not service.is_idle:
        return soon
    is_placed = service.place is not None or service.row.spec.placement.nodes
    return max(soon, service.due_at - AHEAD_NS) if is_placed else service.due_at


def _request_count(service: Service, view: JobView) -> int:
    """Return the number of requests that a job was given, even if that was before a restart."""
    if service.is_trying_update:
        return 0
    return len(view.row.spec.shards[0].command) - len(service.row.spec.shards[0].command)
