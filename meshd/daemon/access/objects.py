"""Looks up whose objects a request concerns, and how many slots a token's work needs."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from meshd.base.names import matching_models
from meshd.daemon.access.decision import OwnedObject, current_principal
from meshd.daemon.access.programs import ProgramIdentity
from meshd.daemon.access.rules import ASK_SERVICE, Subject
from meshd.daemon.access.work import RequestedWork, unfinished_slots
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.letters import unread_letter
from meshd.node.requests.job_lookup import find_job, find_results, user_of_job
from meshd.node.requests.services import may_have_guardians
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.identity import is_void
from meshd.scheduler.jobs.states import JobStatus
from protocols.errors import NotFound
from protocols.types import JobId

_UNKNOWN: dict[Subject, str] = {
    "service": "unknown-service",
    "standing job": "unknown-job",
    "model": "unknown-model",
    "executor": "unknown-executor",
}
"""The error code for a name that no lasting work of each kind has."""


def named_object(context: DaemonContext, subject: Subject, name: str) -> OwnedObject:
    """Return the object that a request names.

    Raises:
        MeshError: If there is no such object, or the name of a job is ambiguous. Unlike the errors
            of the handlers, it does not list the names of other users' objects.
    """
    if subject == "job":
        return _job(context, f"the job {name}", first_id(find_job(context, name)))
    if subject == "result":
        return _job(context, f"the job {name}", find_results(context, name)[0])
    owners = context.owners
    if subject == "model":
        name = next(iter(matching_models(name, owners.inventories["model"]())), name)
    elif subject == "service" and not owners.exists(subject, name) and owners.exists("model", name):
        subject = "model"  # Models are listed as services too.
    elif subject == "service" and may_have_guardians(context, name):
        # Only its guardians know whose it is, so the node's request makes this check.
        return OwnedObject(f"the service {name}", current_principal.get().user)
    if not owners.exists(subject, name):
        raise NotFound(_UNKNOWN[subject], f"you have no {subject} {name!r} at this daemon")
    return OwnedObject(f"the {subject} {name}", owners.user_of(subject, name))


def replaced_objects(
    context: DaemonContext, subject: Subject, work: RequestedWork
) -> Iterator[OwnedObject]:
    """Yield the existing objects that new work would repeat or replace."""
    if work.name and subject == "job":
        for view in context.node.scheduler.catalogue.named(JobId(work.name)):
            if not is_void(view):
                yield _job(context, f"the existing job {work.name}", first_id(view))
    elif work.name:
        # Models and services share their names.
        for kind in (subject, "service") if subject == "model" else (subject,):
            if kind == "service" and context.owners.exists(kind, work.name):
                yield OwnedObject(
                    f"the service {work.name}", context.owners.user_of(kind, work.name)
                )
            with suppress(NotFound):
                yield named_object(context, kind, work.name)


def program_objects(
    context: DaemonContext, program: ProgramIdentity, request: str, arguments: dict[str, Any]
) -> Iterator[OwnedObject]:
    """Yield the port, letter, files or service that a resident program's request names.

    Raises:
        NotFound: "unknown-letter" if the program takes a letter that is not in the mailbox.
    """
    match request:
        case "GET /v1/mail" | "POST /v1/mail/next":
            yield _port(program, arguments["request"].port)
        case "POST /v1/mail/{number:int}/taken":
            yield _port(program, unread_letter(context, arguments["number"]).letter.port)
        case "GET /v1/letters/{letter}":
            letter = arguments["letter"]
            user = program.user if program.has_sent(letter) else None
            yield OwnedObject(f"the letter {letter!r}", user)
        case "POST /v1/files":
            yield _files(program, arguments["request"].name)
        case "POST /v1/files/remove":
            yield _files(program, arguments["request"].pattern)
        case _ if request == ASK_SERVICE:
            yield _service(program, arguments["service"])


def _port(program: ProgramIdentity, port: str) -> OwnedObject:
    user = program.user if port in program.ports else None
    remedy = "name that port with --port (in Python: ports) when you start or update the program"
    return OwnedObject(f"the port {port!r}", user, remedy=remedy)


def _service(program: ProgramIdentity, address: str) -> OwnedObject:
    name = address.partition(":")[0].partition("@")[0]
    user = program.user if name in program.services else None
    remedy = "name it with --service (in Python: services) when you start or update the program"
    return OwnedObject(f"the service {name!r}", user, remedy=remedy)


def _files(program: ProgramIdentity, name: str) -> OwnedObject:
    user = program.user if name.startswith(f"{program.name}/") else None
    return OwnedObject(f"the file name {name!r}", user, remedy=f"begin it with {program.name}/")


def slots_in_use(context: DaemonContext, token: str, subject: Subject, name: str) -> int:
    """Count the slots of a token's unfinished work, apart from the named work that is replaced."""
    catalogue = context.node.scheduler.catalogue
    repeated = catalogue.named(JobId(name)) if name and subject == "job" else []
    covered = {view.job for view in repeated}
    total = 0
    for other_subject, other_name, slots, jobs in context.owners.running(token):
        covered |= jobs
        if (other_subject, other_name) != (subject, name):
            total += slots
    for job in context.driver.accounting.ledger.running_under(token):
        view = None if job in covered else catalogue.find(job)
        if view is not None and view.row.status is JobStatus.RUNNING:
            total += unfinished_slots(view)
    return total


def _job(context: DaemonContext, what: str, job: JobId) -> OwnedObject:
    client = current_principal.get().client
    token = context.driver.accounting.ledger.token_of(job, client) if client else None
    trust = context.node.trust
    is_of_client = token is not None and not any(
        trust.is_token_revoked(operator.id, token) for operator in trust.policy.operators
    )
    return OwnedObject(what, user_of_job(context, job), is_of_client)
