"""Builds, starts and updates a service from its options, and compares it with its table."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Any

from meshd.base.intake.documents import ParsedDocument
from meshd.base.names import some_names
from meshd.base.python_version import python_version
from meshd.base.service_arguments import parse_interval
from meshd.client.archive_changes import with_archives_opened
from meshd.client.connection import Client
from meshd.client.options.program import job_keys, program_keys
from meshd.client.options.service import ServiceOptions
from meshd.client.project.described import DescribedWork
from meshd.client.project.files import with_own_wheels
from meshd.client.project.item import ItemPlan, Planning, Record
from meshd.client.project.metadata import dependency_warnings, python_warnings
from meshd.client.saved_state import download_state, ids_beside
from meshd.client.services import (
    json_interval,
    request_service,
    request_state,
    request_update,
    service_path,
    turn_spec,
)
from meshd.client.upload import blob_sizes, upload
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.read import check_job
from protocols.errors import InputError, MeshError, blaming
from protocols.faults import keyed

CHECK_S = 15.0
"""Seconds for which a comparison waits for the guardians of a service."""


@dataclass(frozen=True)
class ServiceRequest:
    """A service whose program is built, and which can be checked, started and updated."""

    client: Client
    work: DescribedWork[ServiceOptions]
    job: BuiltJob
    every_s: float

    @classmethod
    def from_work(
        cls, client: Client, work: DescribedWork[ServiceOptions], warn: Callable[[str], None]
    ) -> ServiceRequest:
        """Check a service's options and read its files, or raise an `InputError`."""
        with work.naming_keys():
            with blaming("--interval"):
                every_s = parse_interval(work.options.every)
            keys = _keys(work, warn)
            client.get("/v1/id")  # Fail before reading any files if no daemon is running.
            job = _build(client, work, keys, warn)
            turn_spec(job, keys)
        return cls(client, work, job, every_s)

    def check_start(self) -> Record:
        """Return the `PlannedChanges` of `start`."""
        body = {"service": self.work.name, "guardians": self.work.options.guardians}
        return self._check("/v1/services/check", **body)

    def start(self, state: Content | None, request_ids: Content | None) -> Record:
        """Upload the program, start the service, and return its `ServiceDetail`."""
        work = self.work
        with self.work.naming_keys():
            upload(self.client, self.job.blobs)
            settings = (self.every_s, work.options.guardians, state, request_ids, work.project)
            return request_service(self.client, work.name, self.job.spec, *settings)

    def resume(self, wait_s: float) -> Record:
        """Start the service from the last state and the request ids of its stopped namesake."""
        state = download_state(self.client, request_state(self.client, self.work.name, wait_s))
        return self.start(Content.of(state), ids_beside(state))

    def check_update(self) -> Record:
        """Return the `PlannedChanges` of `update`."""
        return self._check(service_path(self.work.name, "/check"), wait_s=CHECK_S)

    def update(self, address: str, wait_s: float) -> Record:
        """Replace the program, all settings and the interval of a running service."""
        with self.work.naming_keys():
            upload(self.client, self.job.blobs)
            path = service_path(address, "/update")
            return dict(self.client.patient(wait_s).post(path, **self._body, wait_s=wait_s))

    def amend(
        self, address: str, every_s: float | None, reset: Collection[str], wait_s: float
    ) -> Record:
        """Replace the program of a running service, and keep the settings that are not `reset`."""
        with self.work.naming_keys():
            upload(self.client, self.job.blobs)
            return request_update(self.client, address, self.job.spec, every_s, reset, wait_s)

    def guardians_fault(self, present: Record) -> str:
        """Return how the wanted number of guardians differs from a running service's, or ""."""
        wanted = self.work.options.guardians
        if wanted is None or wanted == (count := present["guardians_wanted"]):
            return ""
        return f"its number of guardians is {count}, which cannot change while it runs"

    @property
    def _body(self) -> Record:
        body = {"spec": self.job.spec, "every_s": json_interval(self.every_s)}
        return body | {"project": self.work.project}

    def _check(self, path: str, **body: Any) -> Record:
        with self.work.naming_keys():
            sizes = blob_sizes(self.job.blobs)
            answer = self.client.patient(60).post(path, **self._body, **body, blob_sizes=sizes)
        return with_archives_opened(self.client, answer, self.job)


def plan(planning: Planning, item: ItemPlan, listed: Record | None) -> None:
    """Compare a service's table with the service of that name, wherever it was started."""
    work = DescribedWork.from_table(planning.file, "service", item.name)
    request = ServiceRequest.from_work(planning.client, work, planning.warn)
    item.sends(request.job.blobs, request.job.spec)
    again = "apply again at the next contact"
    try:
        present = _find(planning.client, item.name)
        if present and planning.is_foreign(item, present):
            return None
        if present is None or present["status"] == "stopped":
            return _plan_start(planning, item, request, present)
        planned = request.check_update()
    except MeshError as error:
        if error.code != "no-quorum":
            raise
        message = "no majority of its guardians is in reach, so it cannot be compared"
        return item.needs(f"{message}; {again}", "show", item.name)
    if absent := planned["absent_nodes"]:
        item.changes = planned["changes"]
        message = f"its update needs a trial turn, but it has no contact with {some_names(absent)}"
        item.needs(f"{message}; {again}", "show", item.name)
    else:
        item.propose(planned, partial(request.update, item.name, planning.wait_s), is_new=False)
        hosts = filter(None, (present["node_name"], *present["guardians"]))
        item.receivers = dict.fromkeys(hosts, True)
    if fault := request.guardians_fault(present):
        item.needs(f"{fault}; stop it and apply again, which keeps its state", "stop", item.name)


def listing(client: Client) -> dict[str, Record]:
    """Return the services by name. Of several with one name, a running one comes first."""
    rows = [row for row in client.get("/v1/services") if not row["kind"].startswith("model:")]
    return {row["service"]: row for row in sorted(rows, key=lambda row: row["status"] == "running")}


def waiting(summary: Record) -> list[str]:
    """Return no nodes, because a change of a service is complete once it is answered."""
    return []


def stop(client: Client, name: str) -> Record:
    return dict(client.post(service_path(name, "/stop")))


def _find(client: Client, name: str) -> Record | None:
    """Return a service's `ServiceDetail` as its leader reports it, or None if there is no service.

    Raises:
        MeshError: "no-quorum" if no leader answers, since a guardian's copy may be out of date.
    """
    deadline = client.machine.monotonic() + CHECK_S
    while True:
        try:
            present = dict(client.get(service_path(name)))
        except MeshError as error:
            if error.code == "unknown-service":
                return None
            raise
        if present["is_current"]:
            return None if present["kind"].startswith("model:") else present
        if client.machine.monotonic() >= deadline:
            raise MeshError("no-quorum", f"{name} has no leader in reach")
        client.machine.sleep(1.0)


def _plan_start(
    planning: Planning, item: ItemPlan, request: ServiceRequest, stopped: Record | None
) -> None:
    planned = request.check_start()
    if stopped and stopped["state"]:
        planned["changes"] = [f"started again from its state after turn {stopped['turns']}"]
        return item.propose(planned, partial(request.resume, planning.wait_s), is_new=True)
    path = request.work.options.state
    with request.work.naming_keys():
        if path and not (request.work.folder / path).is_file():
            raise InputError("missing-file", keyed(t"<--state> names no file: {str(path)!r}"))
    first = Content.of(request.work.folder / path) if path else None
    request_ids = ids_beside(request.work.folder / path) if path else None
    item.propose(planned, partial(request.start, first, request_ids), is_new=True)


def _keys(work: DescribedWork[ServiceOptions], warn: Callable[[str], None]) -> dict[str, Any]:
    """Return the keys of a job file that describe a service's turns."""
    job = work.options.job
    turn = job.turn
    keys: dict[str, Any] = job_keys(job) | {"command": work.program}
    with blaming("--region"):
        turn.check_region(work.folder)
    if turn.region is None:
        del keys["placement"]["region"]
    if turn.model:
        keys["model"] = str((work.folder / turn.model).absolute())
    if turn.kind == "command" and work.program:
        keys |= program_keys(work.program, job.container.image, job.program.file, work.folder)
    elif turn.kind == "command" and job.container.image is None:
        raise InputError("usage", work.lacking_program("service", keyed(t"or an <--image>")))
    return keys | {"files": work.files(keys.get("files", []), job.exclude or [], warn)}


def _build(
    client: Client,
    work: DescribedWork[ServiceOptions],
    keys: dict[str, Any],
    warn: Callable[[str], None],
) -> BuiltJob:
    """Build the job of a service's turns, with the wheels of any requirements."""
    packages = work.options.job.packages
    if "image" in keys:
        client.machine.require_installation("image")
    elif work.table and work.program[:1] in (["python"], ["python3"]):
        data = work.table.document.data
        nodes = keys["placement"].get("nodes", [])
        for warning in python_warnings(data, client, nodes, has_requirements=bool(packages)):
            warn(warning)
        for warning in dependency_warnings(data) if packages is None else ():
            warn(warning)
    if packages:
        return _build_with_packages(client, work, keys, warn)
    parsed = check_job(ParsedDocument(keys), work.folder, "the job", work.name)
    for warning in parsed.warnings:
        warn(warning)
    return build(parsed)


def _build_with_packages(
    client: Client,
    work: DescribedWork[ServiceOptions],
    keys: dict[str, Any],
    warn: Callable[[str], None],
) -> BuiltJob:
    from meshd.client.generated_job import check_generated_job
    from meshd.client.requirements import add_requirements

    if "image" in keys:
        raise InputError(
            "usage", keyed(t"an <--image> brings its own packages, so it takes no <--with>")
        )
    if keys["command"][:1] != ["python"]:
        needs = "a command whose first word is `python`, as in: -- python app.py"
        raise InputError("usage", keyed(t"<--with> needs {needs}"))
    client.machine.require_installation("requirements")
    built = build(check_generated_job(keys, work.folder, "the job", work.name))
    built.spec["python"] = python_version()
    packages = with_own_wheels(work.folder, work.options.job.packages or ())
    folder = work.folder.absolute() if work.table else None
    add_requirements(client, built, packages, folder=folder, is_portable=True, warn=warn)
    return built
