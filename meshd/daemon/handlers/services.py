"""API handlers for services: stateful programs that a daemon runs in turns, usually over a region.

Each turn is a job of one shard, whose input is the state that the previous turn produced.
"""

from __future__ import annotations

import secrets

import msgspec
import trio
from msgspec.structs import asdict, replace

from meshd.core import Note
from meshd.core.answers import RequestResult
from meshd.core.operator_requests import (
    AskService,
    StartService,
    StopService,
)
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
from meshd.daemon.handlers.job_admission import (
    parse_spec,
    read_spec,
    reclaim_blobs,
)
from meshd.node.requests.services import diagnosis, failure_advice, find_service
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.services import Service, Tenure
from protocols.errors import MeshError
from protocols.types import MILLISECOND, SECOND, Cid

SHOWN_BYTES = 1_000
"""Maximum number of bytes of a service's state that responses include as text."""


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
        known = find_service(self._context, service)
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
        context = self._context
        spec = parse_spec(context, request.spec)
        is_model = name in self._controlled_models()
        body = StartService(
            name, msgspec.msgpack.encode(spec), request.every_s, names_model=is_model
        )
        reclaim_blobs(context, spec.cids)
        result = await context.ask(body, RequestResult, context.facts_for(spec.cids))
        return replace(self.get(name), warnings=list(result.warnings))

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
        number = secrets.token_hex(8)

        def concerned(notification: Notification) -> bool:
            return isinstance(notification, Note) and notification.fields.get("request") == number

        with self._driver.subscribe(concerned) as subscription:
            await self._context.ask(AskService(service, number, request.text), RequestResult)
            with trio.move_on_after(request.wait_s):
                note = await subscription.next()  # reported only after the new state is on disk
                assert isinstance(note, Note)
                return self._answer(find_service(self._context, service), note)
        raise self._timeout_error(service, request.wait_s)

    async def stop(self, service: str) -> ServiceDetail:
        """Stop a service so that it runs no more turns. Its last state is kept."""
        for application in self._applications.all if service in self._controlled_models() else ():
            if (stopped := await application.stop_service(service)) is not None:
                return stopped
        await self._context.ask(StopService(service), RequestResult)
        return self.get(service)

    def _answer(self, service: Service, note: Note) -> ServiceAnswer:
        """Return the state of the turn that a note reports, or raise the code of its failure."""
        if note.code == "request-failed":
            code = str(note.fields["code"])
            advice = failure_advice(service, code)
            raise MeshError(code, f"{service.name} failed on this request ({code}){advice}")
        state = service.row.state
        turn = note.fields["turn"]
        assert state is not None and isinstance(turn, int)
        return ServiceAnswer(service=service.name, turn=turn, state=state, text=self._text(state))

    def _timeout_error(self, service: str, wait_s: float) -> MeshError:
        """Build the timeout error for an unanswered request, with the reason if one is known."""
        why = diagnosis(self._context, find_service(self._context, service))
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
            message=diagnosis(self._context, service),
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


def _summary_of(detail: ServiceDetail) -> ServiceSummary:
    return msgspec.convert(detail, ServiceSummary, from_attributes=True)
