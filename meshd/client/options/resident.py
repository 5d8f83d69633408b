"""The options that describe a resident program."""

import os
from dataclasses import dataclass
from typing import Annotated

from meshd.base.intake.key_faults import fields_of
from meshd.base.options import Option
from meshd.base.program_styles import Library
from meshd.base.units import parse_mebibytes, parse_seconds
from meshd.client.options.completion import complete_node
from meshd.client.options.program import (
    ContainerOptions,
    Exclusions,
    ProcessOptions,
    Texts,
    VariableName,
)
from meshd.host.jobfiles.default_memory import GPU_WORK_MEMORY_MB
from protocols.bounds import Name
from protocols.errors import InputError
from protocols.jobspec import Limits, ResidentSpec
from protocols.reservations import PYTHON_MEMORY_MB


def read_secrets(names: Texts) -> dict[str, str | None]:
    """Return the value of each secret in the caller's environment, or None if it is not set."""
    for text in names or ():
        name, has_value, _ = text.partition("=")
        if has_value:
            advice = f"set {name} in your environment, and write --secret {name}"
            raise InputError("usage", f"other users can see a command's arguments; {advice}")
    return {name: os.environ.get(name) for name in names or ()}


Nodes = Annotated[
    Texts,
    Option(
        "--on",
        help="Node that runs the program, or a pattern of names such as 's-*'. Can be repeated.",
        autocompletion=complete_node,
    ),
]
OnlyNode = Annotated[
    str | None,
    Option(
        "--on", help="Node or pattern to show. Default: all nodes.", autocompletion=complete_node
    ),
]
Packages = Annotated[
    Texts,
    Option(
        "--with",
        argument="requirements",
        help="Python requirement, or the path of a wheel. Can be repeated.",
    ),
]
Ports = Annotated[
    Texts,
    Option(
        "--port",
        sets="resident.ports",
        key_type=Name | fields_of(ResidentSpec)["ports"].type,
        help="Port whose letters the program may read. Can be repeated. Default: NAME.",
    ),
]
Services = Annotated[
    Texts,
    Option(
        "--service",
        sets="resident.services",
        key_type=Name | fields_of(ResidentSpec)["services"].type,
        help="Name of a service that the program may ask. Can be repeated.",
    ),
]
HealthyAfter = Annotated[
    str | None,
    Option(
        "--healthy-after",
        sets="resident.healthy_after_s",
        read=parse_seconds,
        metavar="TIME",
        help="Time for which a version must run without a failure to be proven. Default: 2h.",
    ),
]
Watchdog = Annotated[
    str | None,
    Option(
        "--watchdog",
        sets="resident.watchdog_s",
        read=parse_seconds,
        metavar="TIME",
        help="Count it as a failure if the program sends no heartbeat for this time, such as 5m.",
    ),
]
Memory = Annotated[
    str | None,
    Option(
        "--memory",
        sets="limits.memory_mb",
        read=parse_mebibytes,
        metavar="SIZE",
        help=f"Memory limit, such as 2G, or a number of MiB. Default: {PYTHON_MEMORY_MB} for a "
        f"function or with requirements, {GPU_WORK_MEMORY_MB} with a GPU, and otherwise "
        f"{Limits().memory_mb}.",
    ),
]
FolderSize = Annotated[
    str | None,
    Option(
        "--folder-size",
        sets="limits.scratch_mb",
        read=parse_mebibytes,
        argument="folder_mb",
        metavar="SIZE",
        help="Size limit of the program's folder on each node. Default: a job's scratch space.",
    ),
]
SecretNames = Annotated[
    Texts,
    Option(
        "--secret",
        read=read_secrets,
        argument="secrets",
        key_type=VariableName | tuple[VariableName, ...],
        metavar="NAME",
        help="Variable to pass on from your environment, whose value meshd never shows. If it is "
        "not set there, an update keeps its present value. Can be repeated.",
    ),
]
LibraryName = Annotated[
    str | None,
    Option(
        "--library",
        key_type=Library,
        metavar="asyncio|trio",
        help="Event loop of an async function. Default: the one that its code appears to use.",
    ),
]


@dataclass(frozen=True, kw_only=True)
class VersionOptions(ProcessOptions):
    """The options that describe one version of a resident program."""

    exclude: Exclusions = None
    packages: Packages = None
    secret: SecretNames = None
    port: Ports = None
    service: Services = None
    healthy_after: HealthyAfter = None
    watchdog: Watchdog = None
    memory: Memory = None
    folder_size: FolderSize = None
    library: LibraryName = None
    container: ContainerOptions


@dataclass(frozen=True, kw_only=True)
class ResidentRunOptions:
    """The options of `meshd resident run` that are also the keys of a program's table."""

    nodes: Nodes = None
    version: VersionOptions
