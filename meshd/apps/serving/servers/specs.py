"""Build and check the description of a user's own server."""

from msgspec import UNSET

from meshd.apps.serving.schema import ServeRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import parse_spec
from meshd.scheduler.placement.job_keys import key_fault
from protocols.errors import InputError
from protocols.faults import keyed
from protocols.jobspec import ANY_ACCELERATOR, ResidentSpec
from protocols.servers import ServerSpec


def requested_server(context: DaemonContext, request: ServeRequest) -> ServerSpec | None:
    """Return the server of a request without its secrets, or None if the request has none.

    Raises:
        InputError: "bad-job" if the program is invalid, or "bad-service" if it is not one that a
            served model can have.
    """
    if request.server is None:
        return None
    job = parse_spec(context, {"resident": {}} | request.server.spec)
    server = ServerSpec(job, request.server.settings)
    if request.kind != "server":
        raise InputError("bad-service", "only a model of the kind 'server' has a 'server'")
    if request.accelerator != ANY_ACCELERATOR:
        advice = t"a server chooses its own hardware; replace <--accelerator> with <--gpus>"
        raise InputError("bad-service", keyed(advice))
    others = request.memory_mb, request.gpus, request.gpu_memory_mb
    if any((*others, request.vocabulary, request.context)):
        message = "a server has no vocabulary or context, and its limits belong in its 'spec'"
        raise InputError("bad-service", message)
    if fault := server_fault(server):
        raise InputError("bad-service", fault)
    return server


def server_fault(server: ServerSpec) -> str:
    """Return why a server, which may have come from a peer, cannot run, or "" if it is valid."""
    job = server.job
    if job.resident != ResidentSpec():
        return "a server is a command, and has none of the settings of a resident program"
    if job.network not in ("none", UNSET):
        return "a server cannot have the node's network; send the files that it needs with it"
    return key_fault(job, "a resident program")
