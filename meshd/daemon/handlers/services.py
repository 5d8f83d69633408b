"""API handlers for services: stateful programs that a daemon runs in turns, usually over a region.

Each turn is a job of one shard, whose input is the state that the previous turn produced.
"""

from __future__ import annotations

import re
import secrets

import msgspec
import trio
from msgspec.structs import asdict, replace

from meshd.core import Note, ServiceEnded, ServiceRequested, ServiceWanted
from meshd.daemon.access.decision import is_visible
from meshd.daemon.access.owners import Holding
from meshd.daemon.access.work import RequestedWork
from meshd.daemon.api.schema.jobs import (
    AskServiceRequest,
    ServiceAnswer,
    ServiceDetail,
    ServiceSummary,
    ServiceTenure,
    StartServiceRequest,
)
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.handlers.job_admission import admit, read_spec, reclaim_blobs
from meshd.node.requests.job_admission import check_node_sizes, retirement_warnings
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.services import SERVICES_MAX, Service, Tenure
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import MILLISECOND, SECOND, Cid

EVERY_MIN_S = 0.1
"""Minimum interval between the turns (periodic runs) of a service."""

SHOWN_BYTES = 1_000
"""Maximum number of bytes of a service's state that responses include as text."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,23}", re.ASCII)
"""Pattern of a valid service name: 1 to 24 of a-z, 0-9 and "-", not starting with "-"."""


class ServicesApi:
    """The handlers for `/v1/services`, which also show this daemon's served models as services."""

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        self._applications = applications
        self._context = context
        self._driver = context.driver
        self._names = context.names

    def all(self) -> list[ServiceSummary]:
        """List the services and served models that were started on this daemon, sorted by name."""
        rows = [self._summary(service) for service in self._services().values()]
        rows += map(_summary_of, self._controlled_models().values())
        return sorted((row for row in rows if is_visible(row.user)), key=lambda row: row.service)

    def inventory(self) -> dict[str, Holding]:
        return {name: Holding(not each.row.stopped) for name, each in self._services().items()}

    def work(self, request: StartServiceRequest) -> RequestedWork:
        """Describe the work that `start` would start."""
        return RequestedWork.from_spec(request.service, read_spec(self._context, request.spec))

    def get(self, service: str) -> ServiceDetail:
        """Return a service's summary and the history of the nodes that have run it."""
        if (model := self._controlled_models().get(service)) is not None:
            return model
        known = self._find(service)
        tenures = [self._tenure(tenure) for tenure in known.tenures]
        return ServiceDetail(**asdict(self._summary(known)), tenures=tenures)

    async def start(self, request: StartServiceRequest) -> ServiceDetail:
        """Start a service, which runs one turn of its program every `every_s` seconds.

        Raises:
            InputError: "bad-service" if the name, the interval or the shape of the job is invalid.
            MeshError: "service-exists" if the name is in use, "services-full" if this daemon has
                the maximum number of services, or an error of job admission.
        """
        name = request.service
        every_s = request.every_s
        services = self._services()
        self._context.check_store()
        if not _NAME.fullmatch(name):
            message = f"{name!r} is not a valid service name (1 to 24 of a-z, 0-9 and -)"
            raise InputError("bad-service", message)
        if every_s < EVERY_MIN_S:
            message = f"the interval between a service's turns must be at least {EVERY_MIN_S:g} s"
            raise InputError("bad-service", message)
        spec = admit(self._context, request.spec)
        if len(spec.shards) != 1 or spec.shards[0].input is not None or spec.stages:
            message = "a service must be one shard with no input or stages: its input is its state"
            raise InputError("bad-service", message)
        if spec.reuse:
            raise InputError("bad-service", "a service cannot have 'reuse': every turn has to run")
        if spec.publish or spec.speculate:
            message = "a service cannot have 'publish' or 'speculate': a turn's output is its state"
            raise InputError("bad-service", message)
        warnings = check_node_sizes(self._context, spec)
        if (
            name in services and not services[name].row.stopped
        ) or name in self._controlled_models():
            message = f"{name} is already running; stop it with: meshd service stop {name}"
            raise MeshError("service-exists", message)
        if not self._context.node.services.has_room_for(name):
            message = f"this daemon runs {SERVICES_MAX} services already"
            raise MeshError("services-full", f"{message}; stop one with: meshd service stop NAME")
        every_ns = round(every_s * SECOND)
        reclaim_blobs(self._context, spec.cids)
        await self._driver.submit(ServiceWanted(name, msgspec.msgpack.encode(spec), every_ns))
        warnings += retirement_warnings(self._context, "the service ends with it", None)
        return replace(self.get(name), warnings=warnings)

    async def ask(self, service: str, request: AskServiceRequest) -> ServiceAnswer:
        """Send a request to a service and return the state produced by the turn that handles it.

        Raises:
            MeshError: "not-running" if the service was stopped, the error code of its turns if they
                fail, or "time-out". After a timeout the request may still be processed.
        """
        if service in self._controlled_models():
            raise MeshError(
                "wrong-kind", f"{service} is a model; ask it: meshd model infer {service}"
            )
        known = self._find(service)
        if known.row.stopped:
            raise MeshError("not-running", f"{service} was stopped")
        if known.failures > 1:  # a single failure may be the fault of the node that ran the turn
            raise MeshError(known.code, f"{service} does not answer: {self._diagnosis(known)}")
        number = secrets.token_hex(8)

        def concerned(notification: Notification) -> bool:
            return isinstance(notification, Note) and notification.fields.get("request") == number

        with self._driver.subscribe(concerned) as subscription, trio.move_on_after(request.wait_s):
            self._driver.post(ServiceRequested(service, number, request.text))
            note = await subscription.next()  # reported only after the new state is on disk
            assert isinstance(note, Note)
            if note.code == "request-failed":
                code = str(note.fields["code"])
                advice = _advice(self._find(service), code)
                raise MeshError(code, f"{service} failed on this request ({code}){advice}")
            if note.code != "service-answered":
                raise MeshError(note.code, f"{service} has too many requests already")
            state = self._find(service).row.state
            turn = note.fields["turn"]
            assert state is not None and isinstance(turn, int)
            return ServiceAnswer(service=service, turn=turn, state=state, text=self._text(state))
        raise self._timeout_error(service, request.wait_s)

    async def stop(self, service: str) -> ServiceDetail:
        """Stop a service so that it runs no more turns. Its last state is kept."""
        for application in self._applications.all if service in self._controlled_models() else ():
            if (stopped := await application.stop_service(service)) is not None:
                return stopped
        await self._driver.submit(ServiceEnded(self._find(service).name))
        return self.get(service)

    def _timeout_error(self, service: str, wait_s: float) -> MeshError:
        """Build the timeout error for an unanswered request, with the reason if one is known."""
        why = self._diagnosis(self._find(service))
        message = (
            f"{service} did not answer within {wait_s:g} s (the request may still be processed)"
        )
        return MeshError("time-out", f"{message}: {why}" if why else message)

    def _services(self) -> dict[str, Service]:
        return {service.name: service for service in self._context.node.services.view()}

    def _controlled_models(self) -> dict[str, ServiceDetail]:
        """Return the models that this daemon controls and the caller may see, by name."""
        owners = self._context.owners
        models = {row.service: row for each in self._applications.all for row in each.services()}
        for name, model in models.items():
            model.user = owners.user_of("model", name)
            model.user_name = owners.name_of(model.user)
        return {name: model for name, model in models.items() if is_visible(model.user)}

    def _find(self, name: str) -> Service:
        services = self._services()
        if name not in services:
            known = ", ".join(sorted(services)) or "none"
            message = f"this daemon has no service {name!r}; its services: {known}"
            raise NotFound("unknown-service", message)
        return services[name]

    # --- answers --------------------------------------------------------------------------------

    def _summary(self, service: Service) -> ServiceSummary:
        row = service.row
        name_of = self._names.name_of
        region = row.spec.placement.region
        standby = service.standby
        user = self._context.owners.user_of("service", service.name)
        return ServiceSummary(
            service=service.name,
            status="stopped" if row.stopped else "running",
            kind=row.spec.kind,
            region=None if region is None else msgspec.to_builtins(region),
            every_s=row.every_ns / SECOND,
            begun_at=format_time(row.begun_at),
            turns=row.turn,
            state=row.state,
            text=self._text(row.state),
            node=row.node,
            node_name=None if row.node is None else name_of(row.node),
            next=None if standby is None else standby.node,
            next_name=None if standby is None else name_of(standby.node),
            hand_overs=len(service.gaps_ns),
            gap_ms_max=max(service.gaps_ns, default=0) / MILLISECOND,
            code=row.reason or service.code,
            message=self._diagnosis(service),
            user=user,
            user_name=self._context.owners.name_of(user),
        )

    def _tenure(self, tenure: Tenure) -> ServiceTenure:
        return ServiceTenure(
            node=tenure.node,
            node_name=self._names.name_of(tenure.node),
            begin=format_time(tenure.begin),
            finish=format_time(tenure.finish) if tenure.finish else None,
            turns=tenure.turns,
            gap_ms=tenure.gap_ns / MILLISECOND,
            why=tenure.why,
        )

    def _text(self, state: Cid | None) -> str | None:
        """Return the first `SHOWN_BYTES` of a state blob as text; None if missing or not UTF-8."""
        size = None if state is None else self._context.blobs.size(state)
        if state is None or size is None:
            return None
        data = self._context.blobs.read(state, 0, min(size, SHOWN_BYTES))
        try:
            return None if data is None else data.decode("utf-8")
        except UnicodeDecodeError:
            return None

    def _diagnosis(self, service: Service) -> str:
        """Explain why a service is failing, stalled or cancelled, or else return ""."""
        row = service.row
        now = self._context.clock.now()
        if row.stopped:
            return "it was cancelled, because this node was revoked" if row.reason else ""
        if service.code:
            return f"its last turn failed ({service.code}){_advice(service, service.code)}"
        if row.job is not None or service.due_at > now:
            return ""
        if service.place is None or not self._context.node.router.geometry.has_orbits:
            return "no node is available to run its next turn"
        passes = self._context.node.services.passes(service, now)
        if passes.stays(now):
            return "no node over its region is available to run its next turn"
        if (rise := passes.next_to_rise(now, ())) is None:
            return "no node known here is over its region, or comes there soon"
        at, node = rise
        return f"no node is over its region; {self._names.name_of(node)} comes at {format_time(at)}"


def _advice(service: Service, code: str) -> str:
    """Return the explanation that follows the error code of a failed turn, or "" if it has none."""
    if code != "wall-limit":
        return ""
    return (
        "; a service's program must exit after each turn, and this one still ran after "
        f"{service.row.spec.limits.wall_s:g} s. Print the new state and exit, or run a program "
        "that keeps running with meshd job run"
    )


def _summary_of(detail: ServiceDetail) -> ServiceSummary:
    return msgspec.convert(detail, ServiceSummary, from_attributes=True)
