"""Services, which are stateful programs that stay over a region by moving between satellites.

A service runs as a sequence of turns. Each turn is a single-shard job, pinned to one node, that
takes the latest state and any pending requests and outputs the next state. The leases and epochs of
jobs guarantee that each state derives from the previous one, whichever node fails.

`TurnDriver` keeps the turns on one satellite while it is over the region, and then moves them to
the satellite that will stay longest. Before the handover, the successor runs a copy of a turn as a
`WarmStandby`. `Services` stores each state in a `ServiceRow` on the node that started the service,
and the package `guarded` replicates it instead.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import Generic, TypeVar

import msgspec
from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import (
    Effect,
    Event,
    JobCancelled,
    JobForgotten,
    JobSubmitted,
    Note,
    OwnerKind,
    Persist,
    ReportJob,
    ServiceEnded,
    ServiceRequested,
    ServiceWanted,
    Started,
    TimerFired,
)
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.core.storage import DAMAGED
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.routing.availability import AwaitedRole, Reachability
from meshd.scheduler.jobs.identity import service_of
from meshd.scheduler.jobs.job_ids import turn_id
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus, job_specs
from meshd.scheduler.placement.broker import NODES_MAX
from meshd.scheduler.placement.constraints import PlacementConstraints, is_unconstrained, regions_of
from meshd.scheduler.placement.succession import (
    AHEAD_NS,
    PassFinder,
    Place,
    PlacePasses,
    is_drained,
    longest_stay,
)
from protocols.appended import LastFieldOptional, shortened
from protocols.jobspec import JobSpec, PlacementSpec
from protocols.types import MINUTE, SECOND, Cid, Duration, Instant, JobId, NodeId

SERVICES_MAX = 64
"""Maximum number of running services that one node manages."""

SERVICES_KEPT_MAX = 256
"""Maximum number of services, running or stopped, that one node remembers.

A new service then replaces the stopped one that was started first, whose last state is released.
"""

TENURES_MAX = 256
"""Maximum number of `Tenure` records in a service's history. The oldest is dropped first."""

REQUESTS_MAX = 256
"""Maximum number of requests that can be queued for one service."""

TAKEN_MAX = 16
"""Maximum number of queued requests that are passed to one turn of a service."""

LOOK_AGAIN_NS = SECOND
"""Interval at which a service is re-evaluated."""

FAILURE_BACKOFF = Backoff(SECOND, MINUTE)
"""Pause before a service's next turn, which grows with each consecutive failed turn."""

TURN_MARGIN_NS = SECOND
"""Time that a satellite must stay over the region beyond a turn's estimate to keep serving."""


class ServiceRow(LastFieldOptional, frozen=True, array_like=True):
    """The persistent record of a service, which survives a restart of the node that manages it."""

    optional_items = 2

    spec: JobSpec
    """The single-shard job that each turn runs. Its placement region is the service's region."""
    every_ns: Duration
    """Interval between the starts of consecutive turns, unless a turn takes longer."""
    begun_at: Instant
    turns: int = 0
    """Number of turns after which the service stops; 0 to run until it is stopped explicitly."""
    stopped: bool = False
    runs: int = 0
    """Number of jobs ever submitted for this service, used to give each a unique id."""
    turn: int = 0
    """Number of turns completed, each of which produced a new state."""
    state: Cid | None = None
    """CID of the service's latest state, or None before the first turn has completed."""
    maker: JobId | None = None
    """The job that produced the latest state. Its result is kept until the next state is stored."""
    job: JobId | None = None
    """The job of the turn in progress, or None between turns."""
    node: NodeId | None = None
    """The node that currently runs the service's turns; None at first and after a failure."""
    reason: str | None = None
    """The error code with which the service was cancelled, or None if it was not."""
    user: str | None = None
    """The user whose jobs the turns are, or None for the daemon's owner."""


SERVICE_ROW = RowKind("service/", packed(ServiceRow), RowPolicy.REWRITTEN)
"""A `ServiceRow`. The service's name follows the prefix."""


@dataclass(slots=True)
class Tenure:
    """A period in which one node ran consecutive turns of a service."""

    node: NodeId
    begin: Instant
    gap_ns: Duration
    """Downtime before this tenure: from when a turn was due until this node accepted it."""
    finish: Instant = 0
    """Time at which this tenure's latest state was stored; 0 until its first turn completes."""
    turns: int = 0
    why: str = ""
    """The reason why this tenure began.

    It is "begun" for a new service, "restarted" after a restart of the managing node, "left" if the
    previous satellite left the region, "draining" if it was drained, "outage" if it has a planned
    outage, "silent" if it became unavailable between two turns, "elected" if another guardian has
    become the leader, or else the error code of the turn that failed.
    """


@dataclass(slots=True)
class WarmStandby:
    """A trial run of a service's turn on the satellite that is to take over next.

    Its output is discarded. It ensures that the program and state are in place before the handover,
    and reveals in advance if the successor cannot run them.
    """

    job: JobId
    node: NodeId
    done: bool = False


@dataclass(slots=True)
class Service:
    """The in-memory state of one service on the node that manages it."""

    name: str
    row: ServiceRow
    due_at: Instant
    """Time at which the next turn should start."""
    look_at: Instant
    """Time at which the service is next re-evaluated, unless one of its jobs ends earlier."""
    begun_at: Instant = 0
    """Time at which a node accepted the current or most recent turn."""
    standby: WarmStandby | None = None
    excluded: dict[NodeId, Instant] = field(default_factory=dict)
    """Nodes on which a turn failed, each with the time until which the service avoids it."""
    failures: int = 0
    """Number of consecutive failed turns."""
    code: str = ""
    """The error code of the last turn, or empty if it succeeded."""
    why: str = "begun"
    """The reason that will be recorded in `Tenure.why` when the next tenure begins."""
    tenures: deque[Tenure] = field(default_factory=lambda: deque(maxlen=TENURES_MAX))
    requests: deque[tuple[str, str]] = field(default_factory=deque)
    """Queue of unanswered requests, as (id, text). It is not persisted across a restart."""
    taken: int = 0
    """Number of requests, from the front of the queue, that were passed to the current turn."""
    one_by_one: bool = False
    """Whether each turn gets only one request, in order to isolate one that causes failures.

    It is set when turns with several requests fail repeatedly, and cleared once the queue is empty.
    """

    @property
    def place(self) -> Place | None:
        """The region that the service follows, or else sunlight, or None if it runs anywhere."""
        regions = regions_of(self.row.spec.placement)
        return Place("", regions[0], has_radius=True) if regions else None

    def take_answered(self) -> list[tuple[str, str]]:
        """Dequeue the requests that the completed turn has processed, and return them."""
        answered = [self.requests.popleft() for _ in range(self.taken)]
        self.taken = 0
        self.one_by_one = self.one_by_one and bool(self.requests)
        return answered

    def take_refused(self) -> tuple[str, str] | None:
        """Dequeue the request of a failed turn that had only one, and return it, or else None.

        The request is not retried. If the turn had several, later turns get one request each.
        """
        self.one_by_one = self.one_by_one or self.taken > 1
        return self.requests.popleft() if self.taken == 1 else None


Driven = TypeVar("Driven", bound=Service)


class TurnDriver(ABC, Generic[Driven]):
    """Submits the turns of services as jobs. A subclass decides how their states are stored."""

    def __init__(self, context: NodeContext, scheduler: Scheduler, trust: Trust) -> None:
        self._me = context.me
        router = self._router = context.router
        self._absences = context.absences
        self._scheduler = scheduler
        self._trust = trust
        self._constraints = PlacementConstraints(router)
        self._finder = PassFinder(router)
        self._jobs: dict[JobId, Driven] = {}
        """The service to which each running turn or warm standby job belongs, by job id."""
        self.turns = self._jobs.keys()
        """A live view of the jobs that are turns or standbys, whose reports this machine needs."""

    def passes(self, service: Service, now: Instant) -> PlacePasses:
        """Return the passes of the known satellites over a service's region, if it has one."""
        return self._finder.passes(service.place, now) if service.place else PlacePasses({})

    def _on_report(self, report: ReportJob, now: Instant) -> list[Effect]:
        """Handle a job's progress report if the job is a service's turn or warm standby."""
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

    @abstractmethod
    def _advance(self, service: Driven, now: Instant) -> list[Effect]:
        """Call `_settle`, and then `_schedule` if the service may go on."""

    @abstractmethod
    def _save(self, service: Driven) -> list[Effect]:
        """Return the effects that store a service's changed row."""

    @abstractmethod
    def _on_turn(
        self, service: Driven, before: ServiceRow, taken: list[tuple[str, str]], now: Instant
    ) -> list[Effect]:
        """Store the state that a turn has made from that in `before` and the `taken` requests."""

    @abstractmethod
    def _on_refused(
        self, service: Driven, request: tuple[str, str], code: str, now: Instant
    ) -> list[Effect]:
        """Report a request, as (id, text), that has made a turn fail and is not retried."""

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
            if service.why == "left" and is_drained(self._router, service.row.node):
                service.why = "draining"
            elif service.why == "left" and self._meets_outage(service, service.row.node, now):
                service.why = "outage"
            elif service.why == "left" and self._leaves_at(service, now) >= _turn_end(service, now):
                service.why = "silent"
        service.taken = min(len(service.requests), 1 if service.one_by_one else TAKEN_MAX)
        texts = tuple(text for _, text in service.requests)[: service.taken]
        turn = self._job_for(service, node, texts)
        service.row = replace(service.row, job=turn.job, node=node)
        return [*effects, *self._save(service), turn]

    def _settle(self, service: Driven, now: Instant) -> list[Effect]:
        """Record the new state, or the failure, if the service's current turn has ended."""
        row = service.row
        view = None if row.job is None else self._scheduler.coordinator.find(row.job)
        if row.job is None or (view is not None and view.row.status is JobStatus.RUNNING):
            return []
        if view is None or view.row.status is not JobStatus.COMPLETED:
            return self._fail(service, view.row.code if view else "unknown-job", now)
        self._release(row.job)
        turn = row.turn + 1
        state = self._scheduler.sink.result(row.job, 0)
        service.row = replace(row, turn=turn, state=state, maker=row.job, job=None)
        service.failures = 0
        service.code = ""
        taken = service.take_answered()
        service.due_at = now if service.requests else max(now, service.begun_at + row.every_ns)
        if service.tenures:
            service.tenures[-1].finish = now
            service.tenures[-1].turns += 1
        return self._on_turn(service, row, taken, now)

    def _fail(self, service: Driven, code: str, now: Instant) -> list[Effect]:
        """Handle a failed turn: exclude its node, and retry from the same state with backoff."""
        row = service.row
        if row.node is not None:
            service.excluded[row.node] = self._excluded_until(row.node, now)
        service.code = code
        service.why = code
        refused = service.take_refused() if self._blames_requests(service) else None
        if service.failures:  # Retry a first failure at once: it may be the node's fault.
            pause_ns = FAILURE_BACKOFF.delay_ns(service.failures)
            service.due_at = max(service.due_at, now + pause_ns)
        service.failures += 1
        service.row = replace(row, job=None, node=None)
        effects = [*self._save(service), *self._drop(row.job)]
        if refused is not None:
            effects += self._on_refused(service, refused, code, now)
        return effects

    def _blames_requests(self, service: Driven) -> bool:
        """Return whether the turn that has just failed may have done so because of its requests."""
        return service.failures > 0

    def _on_taken(self, service: Driven, now: Instant) -> None:
        """Record that a node accepted the turn, and open a new tenure if that is a handover."""
        service.begun_at = now
        node = service.row.node
        assert node is not None
        if service.tenures and service.tenures[-1].node == node and service.why == "left":
            return
        gap_ns = max(0, now - service.due_at)
        service.tenures.append(Tenure(node, now, gap_ns, why=service.why))
        service.why = "left"

    def _job_for(
        self, service: Driven, node: NodeId, requests: tuple[str, ...] = ()
    ) -> JobSubmitted:
        """Build the job that runs one turn on `node`, with `requests` appended as arguments."""
        row = service.row
        runs = row.runs + 1
        while self._scheduler.named(job := turn_id(service.name, runs)):
            runs += 1  # A user has given this id to a job, which the turn must not hide.
        service.row = replace(row, runs=runs)
        self._follow(job, service)
        spec = replace(
            with_requests(row, requests),
            name=job,
            sink=self._me,
            placement=PlacementSpec(nodes=(node,)),
            guardians=1,  # No replication: only this node decides which state is current.
        )
        return JobSubmitted(job, msgpack.encode(spec), user=row.user or msgspec.UNSET)

    # --- the successor --------------------------------------------------------------------------

    def _prepare_standby(self, service: Driven, now: Instant) -> list[Effect]:
        """Start a warm standby on the best successor if the serving satellite leaves soon."""
        serving = service.row.node
        if service.standby is not None or serving is None or service.place is None:
            return []
        leaves_at = self._leaves_at(service, now)
        if leaves_at - now > AHEAD_NS:
            return []
        node = longest_stay(self._stays(service, now, leaves_at), taken=(serving,))
        if node is None:
            return []
        copy = self._job_for(service, node)
        service.standby = WarmStandby(copy.job, node)
        return [*self._save(service), copy]

    def _wanted_sites(self, service: Driven, now: Instant) -> list[int]:
        """Return the sites to look up: the nodes that the service names, or else successors."""
        if nodes := service.row.spec.placement.nodes:
            return [site for site in map(self._router.directory.site, nodes) if site is not None]
        if (place := service.place) is None:
            return []
        at = max(now, self._leaves_at(service, now) - (_turn_end(service, now) - now))
        stays = self._stays(service, now, at)
        others = [
            stays[node] for node in stays if node not in (*service.excluded, service.row.node)
        ]
        return self._finder.unknown_successors(place, others, 1, at, now)

    def _on_standby_report(
        self, service: Driven, standby: WarmStandby, report: ReportJob, now: Instant
    ) -> list[Effect]:
        if report.what == "completed":
            standby.done = True
            self._release(standby.job)
            return [JobForgotten(standby.job)]
        if report.what in ("replaced", "starved", "failed", "refused"):
            service.excluded[standby.node] = self._excluded_until(standby.node, now)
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
            if node is not None and stays.get(node, now) >= _turn_end(service, now):
                return node
        if service.place is None:
            return min(stays, key=lambda node: (service.excluded.get(node, 0), node), default=None)
        return longest_stay(stays)

    def _excluded_until(self, node: NodeId, now: Instant) -> Instant:
        """Return the time until which a service avoids a node that has just failed it."""
        return now + self._absences.patience_ns(AwaitedRole.SERVICE_HOST, node, now)

    def _is_in_reach(self, node: NodeId, now: Instant) -> bool:
        return self._absences.availability(node, now).state is Reachability.IN_REACH

    def _meets_outage(self, service: Driven, node: NodeId | None, at: Instant) -> bool:
        """Return whether a turn that starts at `at` could run into a planned outage of a node."""
        spec = service.row.spec
        outages = self._router.outages
        if node is None or not outages.may_stop(node):
            return False
        expected_ns = self._scheduler.coordinator.broker.expect(spec, spec.shards[0])
        turn_ns = max(_turn_end(service, at) - at, expected_ns + TURN_MARGIN_NS)
        return outages.obstacle(node, at, turn_ns) is not None

    def _stays(self, service: Driven, now: Instant, at: Instant) -> dict[NodeId, Instant]:
        """Return the eligible nodes that are over the region at time `at`, and when each leaves."""
        spec = service.row.spec
        if service.place or not service.failures:  # Slow failures must not outlast exclusions.
            service.excluded = {node: end for node, end in service.excluded.items() if end > now}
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
        good = {node: until for node, until in stays.items() if node not in service.excluded}
        return good or stays  # An excluded node is better than no node at all.

    def _leaves_at(self, service: Driven, now: Instant) -> Instant:
        """Return when the last serving node leaves the region, or `now` if it is not over it."""
        nodes = [service.row.node] if service.row.node else []
        return max(self._overhead(service, nodes, now, now).values(), default=now)

    def _overhead(
        self, service: Driven, nodes: list[NodeId], now: Instant, at: Instant
    ) -> dict[NodeId, Instant]:
        """Return those of some nodes that are over the region at `at`, and when each has to stop.

        A node also stops for a planned outage, and for an eclipse if the service needs sunlight.
        """
        router = self._router
        passes = self.passes(service, now)
        sunlight = regions_of(service.row.spec.placement)[1:]
        stays = {}
        for node in nodes:
            site = router.directory.site(node)
            until = router.geometry.stays_until(site, sunlight, at, passes.leaves_at(node, at))
            if until > at:
                stops_at = router.outages.work_ends_at(node, at)
                stays[node] = until if stops_at is None else min(until, max(at, stops_at))
        return stays

    # --- jobs -----------------------------------------------------------------------------------

    def _follow(self, job: JobId, service: Driven) -> None:
        self._jobs[job] = service
        self._scheduler.coordinator.store.service_turns.add(job)

    def _release(self, job: JobId) -> None:
        del self._jobs[job]
        self._scheduler.coordinator.store.service_turns.discard(job)

    def _drop_jobs(self, service: Driven) -> list[Effect]:
        """Cancel and delete a service's turn and its warm standby."""
        effects = [*self._drop(service.row.job), *self._drop_standby(service)]
        service.row = replace(service.row, job=None)
        return effects

    def _drop(self, job: JobId | None) -> list[Effect]:
        """Cancel and delete one of a service's jobs, whose output is no longer needed."""
        if job is None or job not in self._jobs:
            return []
        self._release(job)
        return [JobCancelled(job), JobForgotten(job)]


class Services(TurnDriver[Service]):
    """Manages the services without guardians, whose states only this node stores."""

    def __init__(self, context: NodeContext, scheduler: Scheduler, trust: Trust) -> None:
        super().__init__(context, scheduler, trust)
        self._services: dict[str, Service] = {}

    def view(self) -> tuple[Service, ...]:
        """Return all services, including stopped ones. The caller must not modify them."""
        return tuple(self._services.values())

    def has_room_for(self, name: str) -> bool:
        """Return whether a service of this name can start without exceeding `SERVICES_MAX`."""
        return sum(not each.row.stopped for each in self._services.values()) < SERVICES_MAX

    def next_deadline(self) -> Instant | None:
        services = self._services.values()
        return min(
            (service.look_at for service in services if not service.row.stopped), default=None
        )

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
        """Start a service. Reusing a stopped one's name resets its state but not its job
        numbers.
        """
        known = self._services.get(wanted.service)
        if known is not None and not known.row.stopped:
            return [Note("service-exists", {"service": wanted.service})]
        if not self.has_room_for(wanted.service):
            return [Note("services-full", {"service": wanted.service})]
        runs = known.row.runs if known else 0
        spec = job_specs.decode(wanted.spec)
        row = ServiceRow(
            spec, wanted.every_ns, now, wanted.turns, runs=runs, user=wanted.user or None
        )
        service = self._services[wanted.service] = Service(wanted.service, row, now, now)
        self._hold(service)
        return [*self._evict(), *self._save(service), *self._advance(service, now)]

    def _evict(self) -> list[Effect]:
        """Forget the oldest stopped service and its last state, if too many services are known."""
        if len(self._services) <= SERVICES_KEPT_MAX:
            return []
        stopped = (each for each in self._services.values() if each.row.stopped)
        oldest = min(stopped, key=lambda each: (each.row.begun_at, each.name))
        del self._services[oldest.name]
        forgotten = [] if oldest.row.maker is None else [JobForgotten(oldest.row.maker)]
        return [*forgotten, Persist(SERVICE_ROW.prefix + oldest.name, None)]

    def _stop(self, service: Service, reason: str | None = None) -> list[Effect]:
        """Stop a service and cancel its jobs, but keep its latest state."""
        effects = self._drop_jobs(service)
        service.row = replace(service.row, stopped=True, reason=reason)
        self._hold(service)
        note = Note("service-stopped", {"service": service.name})
        if reason is not None:
            note = Note(note.code, {**note.fields, "reason": reason})
        return [*self._save(service), *effects, note]

    def _on_request(self, request: ServiceRequested, now: Instant) -> list[Effect]:
        """Queue a request, unless its service has stopped or has too many."""
        service = self._services.get(request.service)
        if service is None or service.row.stopped or len(service.requests) >= REQUESTS_MAX:
            fields = {"service": request.service, "request": request.request}
            return [Note("request-refused", dict(fields))]
        return self._queue(service, request.request, request.text, now)

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Reload the services after a restart, resume their turns and cancel any standby jobs."""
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
        self, service: Service, before: ServiceRow, taken: list[tuple[str, str]], now: Instant
    ) -> list[Effect]:
        turn = service.row.turn
        answered = [
            Note("service-answered", {"service": service.name, "request": request, "turn": turn})
            for request, _ in taken
        ]
        forgotten = [] if before.maker is None else [JobForgotten(before.maker)]
        return [*self._save(service), *forgotten, *answered]

    def _on_refused(
        self, service: Service, request: tuple[str, str], code: str, now: Instant
    ) -> list[Effect]:
        fields = {"service": service.name, "request": request[0], "code": code}
        return [Note("request-failed", dict(fields))]

    def _save(self, service: Service) -> list[Effect]:
        return [Persist(SERVICE_ROW.prefix + service.name, msgpack.encode(shortened(service.row)))]

    def _hold(self, service: Service) -> None:
        """Hold a service's program until it stops. Its state is kept as a job result."""
        cids = () if service.row.stopped else service.row.spec.cids
        self._scheduler.holds.declare(OwnerKind.SERVICE, service.name, cids)


def with_requests(row: ServiceRow, requests: tuple[str, ...]) -> JobSpec:
    """Return a service's job with its state as the input, and `requests` as further arguments."""
    turn = row.spec.shards[0]
    shard = replace(turn, input=row.state, command=(*turn.command, *requests))
    return replace(row.spec, shards=(shard,))


def _turn_end(service: Service, now: Instant) -> Instant:
    """Return the time until which a node must stay over the region to run a turn starting now."""
    return now + round(service.row.spec.estimate_s * SECOND) + TURN_MARGIN_NS
