"""Builds a user's own HTTP server as a resident program is built, so that it can be served."""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgspec

from meshd.apps.serving.models.package import ModelPackage
from meshd.base.intake.documents import ParsedDocument
from meshd.base.intake.key_faults import shape_faults
from meshd.client.connection import Client
from meshd.client.models import BuiltModel
from meshd.client.options.groups import arguments_of, keys_of
from meshd.client.options.model import ModelOptions
from meshd.client.options.program import job_keys, program_keys
from meshd.client.project.described import DescribedWork
from meshd.client.resident_program import ResidentOptions, build_resident
from meshd.client.resident_project import ResidentProject
from meshd.host.jobfiles.build import BuiltJob
from meshd.host.jobfiles.default_memory import with_default_memory
from protocols.errors import InputError
from protocols.faults import keyed
from protocols.servers import ServerSettings

FILE_COPIES = 2
"""Number of copies of its files for which a server's default memory limit has room.

A loader may hold the weights both as it has read them and as it has converted them.
"""


def build_server(
    client: Client, work: DescribedWork[ModelOptions], project: str, warn: Callable[[str], None]
) -> BuiltModel:
    """Build a server with its files and wheels, without changing anything at the daemon.

    Raises:
        InputError: If an option is invalid or does not apply, or as `build_resident` does.
    """
    options = work.options
    if options.stages or options.bits or options.context_tokens:
        message = t"<--split>, <--bits> and <--context> are not for a server; use its own options"
        raise InputError("usage", keyed(message))
    job_keys(options.server.container)  # It refuses options that conflict.
    settings = keys_of(options).get("settings", {})
    if faults := list(shape_faults({"settings": settings}, _Checked)):
        raise InputError("usage", ParsedDocument({}).report(faults), faults=faults)
    keys = options.request_keys(work.folder, warn)
    given = arguments_of(options)
    secrets = given.get("secrets", {})
    if both := sorted(secrets.keys() & given.get("env", {})):
        raise InputError("usage", f"{both[0]} is both a variable and a secret; remove one")
    job = _build_program(client, work, keys["on"], given, warn)
    if options.memory is None:
        limits = with_default_memory(options.limits, is_python=True)
        memory_mb = limits["memory_mb"] + math.ceil(FILE_COPIES * job.blobs.size / (1 << 20))
        job.spec["limits"] |= {"memory_mb": memory_mb, "reserved_mb": 0}
    server = {"spec": job.spec, "settings": settings, "secrets": secrets}
    package = ModelPackage(job.blobs, {"kind": "server", "server": server}, "an HTTP server")
    return BuiltModel(work.name, package, package.fields | keys | {"project": project})


class _Checked(msgspec.Struct):
    settings: ServerSettings


def _build_program(
    client: Client,
    work: DescribedWork[ModelOptions],
    nodes: list[str],
    given: dict[str, Any],
    warn: Callable[[str], None],
) -> BuiltJob:
    arguments = {key: given[key] for key in given if key in ResidentOptions.__annotations__}
    software = [key for key in ("image", "requirements") if arguments.get(key)]
    if software and client.machine.models_servers:
        # Their names join the command, so that a change of them is still an update.
        names = [f"{key}={arguments.pop(key)}" for key in software]
        work = replace(work, program=[*(work.program or ["image"]), *names])
    if work.table:
        arguments.setdefault("env", {})
        table = ResidentProject(work.table, work.folder, work.program, nodes, {}, arguments)
        return table.build(client, nodes, warn)
    arguments["files"] = program_keys(work.program, given.get("image"), given.get("files"))["files"]
    return build_resident(client, work.name, work.program, nodes, arguments, warn)
