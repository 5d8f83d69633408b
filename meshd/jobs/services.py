"""Services: programs with a state that stay over a region while satellites pass.

A service runs in turns. Each turn is a job of one shard, for one node alone: it takes the last
state and the requests that wait, and puts out the next state. Leases, epochs and results of jobs
see to it that one state follows from another, whichever node fails.

`Services` has each turn run by the satellite that stays longest over the region. Before that
leaves, its successor runs a copy of a turn (`WarmStandby`). `ServiceRow` survives a restart.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

import msgspec
from msgspec import msgpack
from msgspec.structs import replace

from meshd.contacts.coverage import coverage_of
from meshd.core import (
    BlobUnwanted,
    BlobWanted,
    Effect,
    Event,
    JobCancelled,
    JobForgotten,
    JobSubmitted,
    Note,
    Persist,
    ReportJob,
    ServiceEnded,
    ServiceRequested,
    ServiceWanted,
    Started,
    TimerFired,
)
from meshd.jobs.scheduler import Scheduler
from meshd.jobs.states import JobStatus, job_specs
from meshd.placement.constraints import PlacementConstraints
from meshd.placement.succession import AHEAD_NS, longest_stay, satellite_site
from meshd.routing.router import Router
from protocols.jobspec import JobSpec, PlacementSpec, RegionSpec
from protocols.types import MINUTE, SECOND, Cid, Duration, Instant, JobId, NodeId

SERVICE_ROW = "service/"
SERVICES_MAX = 64

TENURES_MAX = 256
"""Remembered of a service; the oldest is forgotten first."""

REQUESTS_MAX = 256
"""Requests that wait for one service."""

TAKEN_MAX = 16
"""Requests that one turn takes."""

LOOK_AGAIN_NS = SECOND
EXCLUDED_NS = MINUTE
"""How long a node that failed a service is not asked again."""

PAUSE_MAX_NS = MINUTE
"""The longest pause after turns that failed one after another."""

TURN_MARGIN_NS = SECOND
"""A turn begins where its satellite stays for so much longer than the turn should take."""


class ServiceRow(msgspec.Struct, frozen=True, array_like=True):
    """What must survive a restart of the node that keeps a service."""

    spec: JobSpec
    """Its one shard is a turn; the region it names is where the service stays."""
    every_ns: Duration
    """From the beginning of a turn to that of the next, unless it takes longer."""
    begun_at: Instant
    turns: int = 0
    """How many it is to take; 0: it goes on until it is stopped."""
    stopped: bool = False
    runs: int = 0
    """Jobs submitted for it, ever: each has a name of its own."""
    turn: int = 0
    """States made."""
    state: Cid | None = None
    maker: JobId | None = None
    """The job that made it. Its result is kept until the next state is here."""
    job: JobId | None = None
    """The turn that is under way."""
    node: NodeId | None = None
    """The node that serves."""


service_rows: msgspec.msgpack.Decoder[ServiceRow] = msgspec.msgpack.Decoder(ServiceRow)


@dataclass(slots=True)
class Tenure:
    """The turns that one node took one after another."""

    node: NodeId
    begin: Instant
    gap_ns: Duration
    """How long the service was due and no node had taken it on."""
    finish: Instant = 0
    """When its last state was here; 0 before the first."""
    turns: int = 0
    why: str = ""
    """What ended the tenure before: "left" its region, "silent" between two turns, or the code by
    which a turn was lost.
    """


@dataclass(slots=True)
class WarmStandby:
    """The successor runs a copy of a turn, whose output is thrown away: code and state are there
    when it takes over, and a node that cannot run them is known before.
    """

    job: JobId
    node: NodeId
    done: bool = False


@dataclass(slots=True)
class Service:
    """One service as its keeper works on it."""

    name: str
    row: ServiceRow
    due_at: Instant
    """When the next turn should begin."""
    look_at: Instant
    """When there is something to do, unless a job ends before."""
    begun_at: Instant = 0
    """When the turn under way was taken on."""
    standby: WarmStandby | None = None
    excluded: dict[NodeId, Instant] = field(default_factory=dict)
    """Nodes that failed it, and until when they are not asked again."""
    failures: int = 0
    """Turns that failed since one succeeded."""
    code: str = ""
    """Why the last turn failed; empty after one that succeeded."""
    why: str = "begun"
    """What will have ended the present tenure, as in `Tenure.why`."""
    tenures: deque[Tenure] = field(default_factory=lambda: deque(maxlen=TENURES_MAX))
    requests: deque[tuple[str, str]] = field(default_factory=deque)
    """Requests that wait, with their ids. A restart forgets them."""
    taken: int = 0
    """How many of them the turn under way has."""
    one_by_one: bool = False
    """Turns failed that had several of them: each has a turn of its own until all are answered."""

    @property
    def gaps_ns(self) -> list[Duration]:
        """How long the service stood still at each hand-over, in order."""
        return [tenure.gap_ns for tenure in self.tenures if tenure.why != "begun"]

    def take_answered(self) -> list[str]:
        """The requests that the last turn had: the state it made answers them."""
        answered = [self.requests.popleft()[0] for _ in range(self.taken)]
        self.taken, self.one_by_one = 0, self.one_by_one and bool(self.requests)
        return answered

    def take_refused(self) -> str | None:
        """The request with which a turn fails that has no other: no turn takes it again."""
        self.one_by_one = self.one_by_one or self.taken > 1
        return self.requests.popleft()[0] if self.taken == 1 else None


class Services:
    """Keeps the services that were asked for at this node."""

    def __init__(self, me: NodeId, router: Router, scheduler: Scheduler) -> None:
        self._me = me
        self._router = router
        self._scheduler = scheduler
        self._constraints = PlacementConstraints(router)
        self._services: dict[str, Service] = {}
        self._jobs: dict[JobId, Service] = {}
        """The service whose turn or copy a job is."""

    def view(self) -> tuple[Service, ...]:
        """Every service, also those that were stopped. Not to be changed."""
        return tuple(self._services.values())

    def next_deadline(self) -> Instant | None:
        services = self._services.values()
        return min(
            (service.look_at for service in services if not service.row.stopped), default=None
        )

    # --- what happens ---------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case ReportJob():
                return self._on_report(event, now)
            case ServiceWanted():
                return self._begin(event, now)
            case ServiceEnded(service=name):
                service = self._services.get(name)
                return [] if service is None or service.row.stopped else self._stop(service)
            case ServiceRequested():
                return self._on_request(event, now)
            case Started(rows=rows):
                return self._restore(rows, now)
            case _:
                assert isinstance(event, TimerFired)
        effects: list[Effect] = []
        for service in self._services.values():
            if not service.row.stopped and service.look_at <= now:
                effects += self._advance(service, now)
        return effects

    def _begin(self, wanted: ServiceWanted, now: Instant) -> list[Effect]:
        """A service with the name of a stopped one begins afresh, its jobs numbered on."""
        known = self._services.get(wanted.service)
        if known is not None and not known.row.stopped:
            return [Note("service-exists", {"service": wanted.service})]
        if known is None and len(self._services) >= SERVICES_MAX:
            return [Note("services-full", {"service": wanted.service})]
        runs = known.row.runs if known else 0
        spec = job_specs.decode(wanted.spec)
        row = ServiceRow(spec, wanted.every_ns, now, wanted.turns, runs=runs)
        service = self._services[wanted.service] = Service(wanted.service, row, now, now)
        return [_persist(service), *self._pin(row), *self._advance(service, now)]

    def _stop(self, service: Service) -> list[Effect]:
        """No further turn; its last state stays."""
        effects = [*self._drop(service.row.job), *self._drop_standby(service)]
        effects += [BlobUnwanted(cid) for cid in service.row.spec.cids]
        service.row = replace(service.row, stopped=True, job=None)
        return [_persist(service), *effects, Note("service-stopped", {"service": service.name})]

    def _on_request(self, request: ServiceRequested, now: Instant) -> list[Effect]:
        """The next turn takes it, and begins as soon as it may."""
        service = self._services.get(request.service)
        if service is None or service.row.stopped or len(service.requests) >= REQUESTS_MAX:
            fields = {"service": request.service, "request": request.request}
            return [Note("request-refused", dict(fields))]
        service.requests.append((request.request, request.text))
        if service.failures == 0:
            service.due_at = min(service.due_at, now)
        return self._advance(service, now)

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Go on with the turns that were under way; copies of them are forgotten."""
        effects: list[Effect] = []
        for key, value in rows:
            if key.startswith(SERVICE_ROW):
                name = key[len(SERVICE_ROW) :]
                row = service_rows.decode(value)
                service = self._services[name] = Service(name, row, now, now, why="restarted")
                if row.job is not None:
                    self._jobs[row.job] = service
                effects += [] if row.stopped else self._pin(row)
        for job in (view.job for view in self._scheduler.coordinator.view()):
            known = self._services.get(job.rpartition(".")[0])
            if known is not None and job not in (known.row.job, known.row.maker):
                effects += [JobCancelled(job), JobForgotten(job)]
        return effects

    def _on_report(self, report: ReportJob, now: Instant) -> list[Effect]:
        """A job was held, lost or ended: maybe the turn under way, or a copy of one."""
        service = self._jobs.get(report.job)
        if service is None:
            return []
        if service.standby is not None and service.standby.job == report.job:
            return self._on_standby_report(service, service.standby, report, now)
        match report.what:
            case "held":
                self._on_taken(service, now)
            case "replaced" | "starved":
                return [*self._fail(service, report.code, now), *self._advance(service, now)]
            case "completed" | "failed" | "cancelled" | "refused":
                return self._advance(service, now)
        return []

    # --- one turn after another -----------------------------------------------------------------

    def _advance(self, service: Service, now: Instant) -> list[Effect]:
        """Take in the last turn, and begin the next one or a copy, if it is time."""
        effects = self._settle(service, now)
        if 0 < service.row.turns <= service.row.turn:
            return [*effects, *self._stop(service)]
        service.look_at = now + LOOK_AGAIN_NS
        if service.row.job is not None:
            return [*effects, *self._prepare_standby(service, now)]
        if service.due_at > now:
            service.look_at = min(service.look_at, service.due_at)
            return effects
        node = self._choose(service, now)
        if node is None:
            return effects
        if node != service.row.node:
            effects += self._drop_standby(service)
            if service.why == "left" and self._should_still_serve(service, now):
                service.why = "silent"
        service.taken = min(len(service.requests), 1 if service.one_by_one else TAKEN_MAX)
        texts = tuple(text for _, text in service.requests)[: service.taken]
        turn = self._job_for(service, node, texts)
        service.row = replace(service.row, job=turn.job, node=node)
        return [*effects, _persist(service), turn]

    def _settle(self, service: Service, now: Instant) -> list[Effect]:
        """If the turn under way has ended, take in its state, or its failure."""
        row = service.row
        view = None if row.job is None else self._scheduler.coordinator.find(row.job)
        if row.job is None or (view is not None and view.row.status is JobStatus.RUNNING):
            return []
        if view is None or view.row.status is not JobStatus.COMPLETED:
            return self._fail(service, view.row.code if view else "unknown-job", now)
        del self._jobs[row.job]
        turn = row.turn + 1
        state = self._scheduler.sink.result(row.job, 0)
        service.row = replace(row, turn=turn, state=state, maker=row.job, job=None)
        service.failures = 0
        service.code = ""
        answered = [
            Note("service-answered", {"service": service.name, "request": request, "turn": turn})
            for request in service.take_answered()
        ]
        service.due_at = now if service.requests else max(now, service.begun_at + row.every_ns)
        if service.tenures:
            service.tenures[-1].finish = now
            service.tenures[-1].turns += 1
        forgotten = [] if row.maker is None else [JobForgotten(row.maker)]
        return [_persist(service), *forgotten, *answered]

    def _fail(self, service: Service, code: str, now: Instant) -> list[Effect]:
        """The turn has failed on its node: another is to take it, from the same state."""
        row = service.row
        if row.node is not None:
            service.excluded[row.node] = now + EXCLUDED_NS
        service.code = code
        service.why = code
        refused = service.take_refused() if service.failures else None
        if service.failures:  # once may be the node's fault
            pause_ns = min(PAUSE_MAX_NS, LOOK_AGAIN_NS << min(service.failures, 10))
            service.due_at = max(service.due_at, now + pause_ns)
        service.failures += 1
        service.row = replace(row, job=None, node=None)
        effects = [_persist(service), *self._drop(row.job)]
        if refused is not None:
            fields = {"service": service.name, "request": refused, "code": code}
            effects.append(Note("request-failed", dict(fields)))
        return effects

    def _on_taken(self, service: Service, now: Instant) -> None:
        """A node has taken on the turn: if it is another than before, a tenure begins."""
        service.begun_at, node = now, service.row.node
        assert node is not None
        if service.tenures and service.tenures[-1].node == node and service.why == "left":
            return
        gap_ns = max(0, now - service.due_at)
        service.tenures.append(Tenure(node, now, gap_ns, why=service.why))
        service.why = "left"

    def _job_for(
        self, service: Service, node: NodeId, requests: tuple[str, ...] = ()
    ) -> JobSubmitted:
        """A turn as a job for one node alone. Requests are its last arguments."""
        row = service.row
        job = JobId(f"{service.name}.{row.runs + 1}")
        service.row = replace(row, runs=row.runs + 1)
        self._jobs[job] = service
        turn = row.spec.shards[0]
        spec = replace(
            row.spec,
            name=job,
            shards=(replace(turn, input=row.state, command=(*turn.command, *requests)),),
            sink=self._me,
            placement=PlacementSpec(nodes=(node,)),
            guardians=1,  # the keeper alone decides which state counts
        )
        return JobSubmitted(job, msgpack.encode(spec))

    # --- the successor --------------------------------------------------------------------------

    def _prepare_standby(self, service: Service, now: Instant) -> list[Effect]:
        """If the serving satellite leaves soon, the one that stays longest then runs a copy."""
        serving = service.row.node
        region = service.row.spec.placement.region
        if service.standby is not None or serving is None or region is None:
            return []
        leaves_at = self._until(region, serving, now) or now
        if leaves_at - now > AHEAD_NS:
            return []
        node = longest_stay(self._stays(service, now, leaves_at), taken=(serving,))
        if node is None:
            return []
        copy = self._job_for(service, node)
        service.standby = WarmStandby(copy.job, node)
        return [_persist(service), copy]

    def _on_standby_report(
        self, service: Service, standby: WarmStandby, report: ReportJob, now: Instant
    ) -> list[Effect]:
        if report.what == "completed":
            standby.done = True
            del self._jobs[standby.job]
            return [JobForgotten(standby.job)]
        if report.what in ("replaced", "starved", "failed", "refused"):
            service.excluded[standby.node] = now + EXCLUDED_NS
            return self._drop_standby(service)
        return []

    def _drop_standby(self, service: Service) -> list[Effect]:
        standby = service.standby
        service.standby = None
        return [] if standby is None or standby.done else self._drop(standby.job)

    # --- the node of a turn ---------------------------------------------------------------------

    def _choose(self, service: Service, now: Instant) -> NodeId | None:
        """The serving node while it stays; then a standby that is ready; else the longest stay."""
        stays = self._stays(service, now, now)
        standby = service.standby.node if service.standby and service.standby.done else None
        for node in (service.row.node, standby):
            if node is not None and stays.get(node, now) >= _turn_end(service, now):
                return node
        return longest_stay(stays)

    def _should_still_serve(self, service: Service, now: Instant) -> bool:
        """Whether the last serving node should still be over the region for a turn."""
        node = service.row.node
        region = service.row.spec.placement.region
        leaves_at = None if node is None or region is None else self._until(region, node, now)
        return leaves_at is not None and leaves_at >= _turn_end(service, now)

    def _stays(self, service: Service, now: Instant, at: Instant) -> dict[NodeId, Instant]:
        """Nodes that could take a turn and are over the region at an instant: until when."""
        spec = service.row.spec
        service.excluded = {node: end for node, end in service.excluded.items() if end > now}
        candidates = self._scheduler.loads.candidates(spec.kind, self._me, now)
        nodes = [candidate.node for candidate in candidates]
        barred = self._constraints.permanent_reasons(spec, nodes)
        nodes = [node for node in nodes if node not in barred]
        region = spec.placement.region
        if region is None:
            return dict.fromkeys(nodes, now + AHEAD_NS + MINUTE)
        times = ((node, self._until(region, node, at)) for node in nodes)
        stays = {node: until for node, until in times if until is not None}
        good = {node: until for node, until in stays.items() if node not in service.excluded}
        return good or stays  # a node that has failed is better than none

    def _until(self, region: RegionSpec, node: NodeId, at: Instant) -> Instant | None:
        """How long a satellite that is over a region at an instant stays there."""
        plan = self._router.plan
        site = satellite_site(self._router, node)
        if plan is None or site is None:
            return None
        return coverage_of(plan, region).until(site, at)

    # --- jobs and files -------------------------------------------------------------------------

    def _drop(self, job: JobId | None) -> list[Effect]:
        """The output of this job is needed no more."""
        if job is None or self._jobs.pop(job, None) is None:
            return []
        return [JobCancelled(job), JobForgotten(job)]

    def _pin(self, row: ServiceRow) -> list[Effect]:
        """Its program stays here between two turns. The state stays as a result."""
        return [BlobWanted(cid, self._me, PAUSE_MAX_NS) for cid in row.spec.cids]


def _persist(service: Service) -> Persist:
    return Persist(SERVICE_ROW + service.name, msgpack.encode(service.row))


def _turn_end(service: Service, now: Instant) -> Instant:
    """How long a node must stay to take a turn."""
    return now + round(service.row.spec.estimate_s * SECOND) + TURN_MARGIN_NS
