"""The options of a job that runs once, and the decorator that gives a command grouped options."""

from collections.abc import Callable
from dataclasses import dataclass, is_dataclass
from functools import wraps
from inspect import Signature, signature
from typing import Annotated, Any

from meshd.base.options import Option
from meshd.base.units import parse_seconds
from meshd.cli.job import (
    JobId,
    Reuse,
)
from meshd.client.options.groups import assemble, options_of
from meshd.client.options.program import NodeOptions
from protocols.errors import InputError
from protocols.jobspec import DEFAULT_PRIORITY


def _read_title(text: str) -> str:
    if not text:
        raise InputError("usage", "--name needs a name; omit it to use the program's name")
    return text


Shards = Annotated[
    int,
    Option(
        "--shards",
        sets="shards",
        help="Number of parallel copies (shards) to run. {shard} in an argument is replaced "
        "by the index of the copy, counted from 0.",
    ),
]
Deadline = Annotated[
    str,
    Option(
        "--deadline",
        sets="deadline_s",
        read=parse_seconds,
        affects=("limits.wall_s",),
        help="Time limit for the job, such as 90s or 5m. --timeout means the same.",
    ),
]
Detach = Annotated[
    bool,
    Option("--detach", "-d", help="Print the job's id and return without waiting for its output."),
]
Stdin = Annotated[
    bool,
    Option(
        "--stdin",
        "-i",
        help="Read standard input to its end and send it to the command, split by lines among the "
        "shards. Without this option, nothing is read.",
    ),
]
KeepGoing = Annotated[
    bool,
    Option(
        "--keep-going",
        sets="keep_going",
        help="Let the other shards finish after a shard has failed.",
    ),
]
Publish = Annotated[
    str | None,
    Option(
        "--publish",
        sets="publish",
        metavar="PREFIX",
        help="Publish the outputs under this prefix on the nodes that made them, for later jobs.",
    ),
]
PublishCopies = Annotated[
    int | None,
    Option(
        "--publish-copies",
        sets="publish_copies",
        min=1,
        max=2,
        help="Number of nodes that hold each published output. Default: 1.",
    ),
]
Speculate = Annotated[
    bool,
    Option(
        "--speculate",
        sets="speculate",
        read=lambda is_given: is_given or None,
        help="Start a backup copy of a shard that is much slower than the others. The program must "
        "be safe to run twice at once.",
    ),
]
Priority = Annotated[
    int,
    Option(
        "--priority",
        sets="priority",
        min=0,
        max=9,
        help="Priority of the job from 0 to 9. Shards with a higher priority start first.",
    ),
]
Title = Annotated[
    str | None,
    Option(
        "--name",
        sets="name",
        read=_read_title,
        metavar="NAME",
        help="Name of the job in listings, which need not be unique. Default: the program's name.",
    ),
]
Region = Annotated[
    str | None,
    Option(
        "--region",
        sets="placement.region.place",
        affects=("placement.region",),
        metavar="PLACE",
        help="Run only on nodes that are over this region: a name from meshd region catalog, a "
        "GeoJSON file, or coordinates such as 51.5,-0.1.",
    ),
]
Radius = Annotated[
    float | None,
    Option(
        "--radius-km",
        sets="placement.region.radius_km",
        help="Radius of the region, in kilometres. Default: 1000.",
    ),
]


@dataclass(frozen=True)
class JobOptions(NodeOptions):
    """The options of a job that runs once: its shards, its outputs and its placement."""

    stdin: Stdin = False
    shards: Shards = 1
    keep_going: KeepGoing = False
    reuse: Reuse = None
    speculate: Speculate = False
    publish: Publish = None
    publish_copies: PublishCopies = None
    region: Region = None
    radius_km: Radius = None
    deadline: Deadline = "10m"
    priority: Priority = DEFAULT_PRIORITY
    title: Title = None
    name: JobId = None
    detach: Detach = False

    def __post_init__(self) -> None:
        if self.region is None and self.radius_km is not None:
            raise InputError("usage", "--radius-km needs --region")


def with_option_groups(command: Callable[..., None]) -> Callable[..., None]:
    """Replace each parameter of a command that is a dataclass with an option for each field."""
    groups: dict[str, Any] = {}
    parameters = []
    for name, parameter in signature(command, eval_str=True).parameters.items():
        if not is_dataclass(parameter.annotation):
            parameters.append(parameter)
            continue
        groups[name] = parameter.annotation
        parameters += [
            parameter.replace(name=each.name, default=each.default, annotation=each.annotation)
            for each in options_of(groups[name])
        ]
    own = signature(command).parameters.keys() - groups.keys()

    @wraps(command)
    def grouped(**options: Any) -> None:
        assembled = {name: assemble(group, options) for name, group in groups.items()}
        command(**{name: options[name] for name in own}, **assembled)

    grouped.__signature__ = Signature(parameters)  # type: ignore[attr-defined]
    return grouped
