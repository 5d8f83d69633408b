"""The commands `meshd service run` and `update`, which give a service its program."""

from __future__ import annotations

import shlex
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.base.intake.documents import ParsedDocument
from meshd.base.python_version import python_version
from meshd.base.service_arguments import parse_interval
from meshd.base.units import parse_seconds
from meshd.cli.blob import content_of
from meshd.cli.job import build_job
from meshd.cli.job_options import with_option_groups
from meshd.cli.output import Home, Json, print_outcome
from meshd.cli.region import PLACE_HELP, Heading, Radius, Speed
from meshd.cli.serve import EVERYWHERE
from meshd.cli.services import Address, print_warnings
from meshd.client.connection import Client
from meshd.client.options.program import (
    PROGRAM_OPTION_OF_KEY,
    Command,
    ContainerOptions,
    NodeOptions,
    ProgramOptions,
    Texts,
    naming_options,
    program_keys,
    with_option_names,
)
from meshd.client.services import request_service, request_update, upload_turn
from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.terminal import print_warning, working
from meshd.host.jobfiles.build import BuiltJob, build
from meshd.host.jobfiles.read import check_job
from meshd.host.jobfiles.service_settings import SETTINGS
from protocols.bounds import BLOB_BYTES_MAX, WORK_S_MAX
from protocols.errors import InputError
from protocols.jobspec import Limits

SERVICE_OPTION_OF_KEY = PROGRAM_OPTION_OF_KEY | {
    "limits.wall_s": "--turn-timeout",
    "placement.region.speed_km_h": "--speed-km-h",
    "placement.region.heading_deg": "--heading-deg",
    "estimate_s": "--estimate-s",
    "kind": "--kind",
    "model": "--model",
}
"""The option of `meshd service run` that sets each key of a job file."""

_SETTING_OF_OPTION = {
    option.removeprefix("--"): key
    for key, option in SERVICE_OPTION_OF_KEY.items()
    if key in SETTINGS
}
"""The key of each option whose value an update keeps, by the option's name without dashes."""

RADIUS_KM = 1_000.0
"""Default radius of the region over which a service runs."""

Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the service.")]
Place = Annotated[
    str | None,
    typer.Option("--region", help=f"{PLACE_HELP} Default: everywhere, which allows any node."),
]
Guardians = Annotated[
    int | None,
    typer.Option(
        "--guardians",
        help="Number of nodes that replicate the state. With 3, 5 or 7, the service outlives this "
        "daemon, and any daemon can ask, show and stop it. Default: 3 where three nodes stay in "
        "contact, and otherwise 1.",
    ),
]
Kind = Annotated[
    str,
    typer.Option(
        "--kind",
        help="Kind of program: command (a native program) or wasm (the WebAssembly module "
        "given with --model).",
    ),
]
Module = Annotated[
    Path | None, typer.Option("--model", help="WebAssembly module to run with --kind wasm.")
]
Interval = Annotated[
    str,
    typer.Option(
        "--interval",
        help="Interval between two runs (turns) of the program, such as 500ms or 1m. With "
        "`never`, it runs once at the start, and then only for requests.",
    ),
]
Estimate = Annotated[
    float,
    typer.Option("--estimate-s", help="Expected duration of one run of the program, in seconds."),
]
TurnTimeout = Annotated[
    str,
    typer.Option("--turn-timeout", help="Time after which a turn is killed, such as 10s."),
]
State = Annotated[
    Path | None,
    typer.Option(
        "--state",
        metavar="FILE",
        help="File with the first state, as `meshd service state` saves it, or - for stdin. It "
        "carries no request ids. Default: an empty state.",
    ),
]
RefusedState = Annotated[
    Path | None, typer.Option("--state", hidden=True, help="Refused: an update keeps the state.")
]
NewInterval = Annotated[
    str | None,
    typer.Option(
        "--interval", help="New interval between two turns, or `never`. Default: the present one."
    ),
]
Reset = Annotated[
    Texts,
    typer.Option(
        "--reset",
        metavar="OPTION",
        help=f"Drop the earlier value of one of {', '.join(sorted(_SETTING_OF_OPTION))}. Can be "
        "repeated.",
    ),
]
Packages = Annotated[
    Texts,
    typer.Option(
        "--with",
        help="Python requirement, or the path of a wheel, for a command that starts with `python`. "
        "Can be repeated.",
    ),
]
UpdateTimeout = Annotated[
    str,
    typer.Option("--timeout", help="Maximum time to wait for the trial turn and the update."),
]


@dataclass(frozen=True)
class TurnOptions(NodeOptions):
    """The options for where a service's turns run, and for how long."""

    place: Place = None
    radius_km: Radius = RADIUS_KM
    speed_km_h: Speed = 0.0
    heading_deg: Heading = 0.0
    kind: Kind = "command"
    model: Module = None
    turn_timeout: TurnTimeout = f"{Limits().wall_s:g}s"
    estimate_s: Estimate = 1.0

    @property
    def region(self) -> str | None:
        """The place that the service follows, or None if it runs anywhere."""
        return None if self.place is None or self.place.lower() == EVERYWHERE else self.place

    def to_keys(self) -> dict[str, Any]:
        """Return the keys of a job file, or raise an `InputError` if an option is invalid."""
        if parse_seconds(self.turn_timeout) > WORK_S_MAX:
            raise InputError("usage", f"--turn-timeout is at most {WORK_S_MAX // 86_400} days")
        model = {} if self.model is None else {"model": str(self.model.absolute())}
        placement = self.to_placement() | self._region_keys()
        return {"kind": self.kind, "estimate_s": self.estimate_s, "placement": placement, **model}

    def _region_keys(self) -> dict[str, Any]:
        motion = {"speed_km_h": self.speed_km_h, "heading_deg": self.heading_deg}
        if self.region is None:
            if self.radius_km != RADIUS_KM or any(motion.values()):
                raise InputError("usage", "a radius, speed or heading needs a place for --region")
            return {}
        if not self.region:
            raise InputError("usage", "--region needs a place, such as London")
        from meshd.orbits.sky.regions import find_region

        # Checking the job would report these errors too, but not with their own codes.
        label, outline = read_outline(self.region, self.radius_km, warn=lambda _: None)
        find_region(label, self.radius_km, outline)
        return {"region": {"place": self.region, "radius_km": self.radius_km, **motion}}


@with_option_groups
def run(
    name: Name,
    command: Command = None,
    *,
    guardians: Guardians = None,
    every: Interval = "10s",
    state: State = None,
    program: ProgramOptions,
    packages: Packages = None,
    turn: TurnOptions,
    container: ContainerOptions,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a stateful service, anywhere or over a place.

    The program runs periodically and on request, and each run is called a turn. A turn reads the
    previous state from stdin, writes the new state to stdout, and exits. Requests are its last
    arguments, and it may write one line for each to the file $MESHD_ANSWERS. After the script of
    `sh -c`, add a word for $0. After that of `perl -e` or `node -e`, add `--`.

    Example: meshd service run bank --file bank.py -- python3 bank.py
    """
    client = Client(home)
    every_s = parse_interval(every)
    keys = _keys(command, program, turn, container)
    with naming_options(keys | {"name": name}, SERVICE_OPTION_OF_KEY):
        spec = _upload(client, name, keys, packages)
        with (
            content_of(state, BLOB_BYTES_MAX) if state else nullcontext() as first,
            working(f"starting {name}"),
        ):
            answer = request_service(client, name, spec, every_s, guardians, first)
    print_warnings(answer)
    print_outcome(answer, _started(answer, turn), json)


@with_option_groups
def update(
    context: typer.Context,
    name: Address,
    command: Command = None,
    *,
    every: NewInterval = None,
    state: RefusedState = None,
    program: ProgramOptions,
    packages: Packages = None,
    turn: TurnOptions,
    container: ContainerOptions,
    reset: Reset = None,
    timeout: UpdateTimeout = "3m",
    home: Home = None,
    json: Json = False,
) -> None:
    """Replace a service's program, and keep its state and ids.

    Give the whole program again: its command, files, requirements, and image or module. Variables,
    limits and nodes stay as they were unless you give or --reset them, whatever defaults are listed
    below. The update takes effect between two turns, and is refused if the new program fails a
    trial turn.

    Example: meshd service update bank --file bank.py -- python3 bank.py
    """
    if state is not None:
        advice = "to replace it, stop the service and use: meshd service run --state FILE"
        raise InputError("usage", f"an update keeps the state; {advice}")
    client = Client(home)
    every_s = None if every is None else parse_interval(every)
    wait_s = parse_seconds(timeout)
    replaced = _replaced_settings(context, reset or [])
    keys = _keys(command, program, turn, container)
    with naming_options(keys | {"name": name}, SERVICE_OPTION_OF_KEY):
        spec = _upload(client, name.partition("@")[0], keys, packages)
        with working(f"trying the new program of {name}"):
            answer = request_update(client, name, spec, every_s, replaced, wait_s)
    for warning in answer["warnings"]:
        print_warning(with_option_names(warning, SERVICE_OPTION_OF_KEY))
    print_outcome(answer, f"{answer['service']} runs its new program", json)


def _replaced_settings(context: typer.Context, reset: list[str]) -> list[str]:
    """Return the keys of the options that are reset, or are given, perhaps with their defaults."""
    names = [name.removeprefix("--") for name in reset]
    if unknown := [name for name in names if name not in _SETTING_OF_OPTION]:
        choices = ", ".join(sorted(_SETTING_OF_OPTION))
        raise InputError("usage", f"cannot --reset {unknown[0]!r}; choose from {choices}")
    for option in context.command.params:
        source = context.get_parameter_source(str(option.name))
        if source is not None and source.name == "COMMANDLINE" and option.name != "env":
            names.append(option.opts[0].removeprefix("--"))
    return [key for name, key in _SETTING_OF_OPTION.items() if name in names]


def _keys(
    command: Texts, program: ProgramOptions, turn: TurnOptions, container: ContainerOptions
) -> dict[str, Any]:
    """Return the keys of a job file that describe a service's turns."""
    keys = program.to_keys(turn.turn_timeout) | turn.to_keys() | container.to_keys()
    if turn.kind == "command" and command:
        return keys | program_keys(command, container.image, program.file)
    return keys | {"command": command or []}


def _upload(client: Client, name: str, keys: dict[str, Any], packages: Texts) -> dict[str, Any]:
    """Validate and upload the job of a service's turns, and return its specification."""
    client.get("/v1/id")  # Fail before reading any files if no daemon is running.
    if packages:
        built = _build_with_packages(client, name, keys, packages)
    else:
        built = build_job(check_job(ParsedDocument(keys), Path(), "the job", name))
    with working("sending the program"):
        return upload_turn(client, built, keys)


def _build_with_packages(
    client: Client, name: str, keys: dict[str, Any], packages: list[str]
) -> BuiltJob:
    """Build the job of a Python program, with the wheels of its requirements."""
    from meshd.client.generated_job import check_generated_job
    from meshd.client.requirements import add_requirements

    if keys.get("image"):
        raise InputError("usage", "an --image brings its own packages, so it takes no --with")
    if keys["command"][:1] != ["python"]:
        message = "--with needs a command whose first word is `python`, as in: -- python app.py"
        raise InputError("usage", message)
    with working("reading the job's files"):
        built = build(check_generated_job(keys, Path(), "the job", name))
    built.spec["python"] = python_version()
    add_requirements(client, built, packages, warn=print_warning)
    return built


def _started(answer: dict[str, Any], turn: TurnOptions) -> str:
    name = answer["service"]
    where = "on the chosen nodes" if turn.node or turn.label else "anywhere"
    where = where if turn.region is None else f"over {turn.region}"
    if not answer.get("address"):
        return f"{name} runs {where}; its state: meshd service show {name}"
    guardians = ", ".join(answer["guardians"])
    command = f"meshd service show {shlex.quote(answer['address'])}"
    return f"{name} has started, guarded by {guardians}; its state, at any node: {command}"
