"""The commands `meshd service run` and `update`, which give a service its program."""

import shlex
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.base.service_arguments import parse_interval
from meshd.base.units import parse_seconds
from meshd.cli.blob import content_of
from meshd.cli.job_options import with_option_groups
from meshd.cli.output import Home, Json, print_outcome
from meshd.cli.project_tables import ProjectFolder, describe, given_options
from meshd.cli.services import Address, print_warnings
from meshd.client.connection import Client
from meshd.client.options.groups import option_of_key
from meshd.client.options.program import Command, Texts
from meshd.client.options.service import (
    ServiceOptions,
    ServiceProgramOptions,
    TurnOptions,
)
from meshd.client.project.described import DescribedWork
from meshd.client.project.service_item import ServiceRequest
from meshd.client.saved_state import ids_beside
from meshd.host.adapters.terminal import print_warning, working
from meshd.host.jobfiles.service_settings import SETTINGS
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError

_SETTING_OF_OPTION = {
    option: key for key, option in option_of_key(ServiceOptions).items() if key in SETTINGS
}
"""The key of each option whose value an update keeps, by the option's name without dashes."""

Name = Annotated[str, Argument(metavar="NAME", help="Name of the service.")]
RefusedState = Annotated[
    Path | None, Option("--state", hidden=True, help="Refused: an update keeps the state.")
]
NewInterval = Annotated[
    str | None,
    Option(
        "--interval", help="New interval between two turns, or `never`. Default: the present one."
    ),
]
Reset = Annotated[
    Texts,
    Option(
        "--reset",
        metavar="OPTION",
        help=f"Drop the earlier value of one of {', '.join(sorted(_SETTING_OF_OPTION))}. Can be "
        "repeated.",
    ),
]
UpdateTimeout = Annotated[
    str,
    Option("--timeout", help="Maximum time to wait for the trial turn and the update."),
]


@with_option_groups
def run(
    context: click.Context,
    name: Name,
    command: Command = None,
    project: ProjectFolder = None,
    *,
    options: ServiceOptions,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a stateful service, anywhere or over a place.

    The program runs periodically and on request, and each run is called a turn. A turn reads the
    previous state from stdin, writes the new state to stdout, and exits. Requests are its last
    arguments, and it may write one line for each to the file $MESHD_ANSWERS. After the script of
    `sh -c`, add a word for $0. After that of `perl -e` or `node -e`, add `--`.

    Without a program, the table tool.meshd.service.NAME of pyproject.toml describes the service.
    Its keys are `program` and the long options below, which override them.

    Example: meshd service run bank --file bank.py -- python3 bank.py
    """
    work = describe(context, "service", DescribedWork(name, command or [], options), project)
    request = _build(Client(home), work)
    state = work.options.state
    if state is not None and options.state is None:
        state = work.folder / state
    with (
        content_of(state, BLOB_BYTES_MAX) if state else nullcontext() as first,
        working(f"starting {name}"),
    ):
        answer = request.start(first, None if str(state) == "-" else ids_beside(state))
    print_warnings(answer)
    print_outcome(answer, _started(answer, work.options.job.turn), json)


@with_option_groups
def update(
    context: click.Context,
    name: Address,
    command: Command = None,
    project: ProjectFolder = None,
    *,
    every: NewInterval = None,
    state: RefusedState = None,
    job: ServiceProgramOptions,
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

    Without a program, the table in pyproject.toml describes the whole service, as for `run`.

    Example: meshd service update bank --file bank.py -- python3 bank.py
    """
    if state is not None:
        advice = "to replace it, stop the service and use: meshd service run --state FILE"
        raise InputError("usage", f"an update keeps the state; {advice}")
    every_s = None if every is None else parse_interval(every)
    wait_s = parse_seconds(timeout)
    replaced = _replaced_settings(context, reset or [])
    typed = DescribedWork(name.partition("@")[0], command or [], ServiceOptions(job=job))
    work = describe(context, "service", typed, project)
    if work.table and reset:
        raise InputError("usage", "a table keeps no earlier setting; remove the key from it")
    request = _build(Client(home), work)
    with working(f"trying the new program of {name}"):
        if work.table:
            answer = request.update(name, wait_s)
        else:
            answer = request.amend(name, every_s, replaced, wait_s)
    print_warnings(answer)
    if fault := request.guardians_fault(answer):
        print_warning(fault)
    print_outcome(answer, f"{answer['service']} runs its new program", json)


def _replaced_settings(context: click.Context, reset: list[str]) -> list[str]:
    """Return the keys of the options that are reset, or are given, perhaps with their defaults."""
    names = [name.removeprefix("--") for name in reset]
    if unknown := [name for name in names if name not in _SETTING_OF_OPTION]:
        choices = ", ".join(sorted(_SETTING_OF_OPTION))
        raise InputError("usage", f"cannot --reset {unknown[0]!r}; choose from {choices}")
    names += (each.opts[0][2:] for each in given_options(context) if each.name != "env")
    return [key for name, key in _SETTING_OF_OPTION.items() if name in names]


def _build(client: Client, work: DescribedWork[ServiceOptions]) -> ServiceRequest:
    with working("reading the job's files"):
        return ServiceRequest.from_work(client, work, print_warning)


def _started(answer: dict[str, Any], turn: TurnOptions) -> str:
    name = answer["service"]
    where = "on the chosen nodes" if turn.node or turn.label else "anywhere"
    where = where if turn.region is None else f"over {turn.region}"
    if not answer.get("address"):
        return f"{name} runs {where}; its state: meshd service show {name}"
    guardians = ", ".join(answer["guardians"])
    command = f"meshd service show {shlex.quote(answer['address'])}"
    return f"{name} has started, guarded by {guardians}; its state, at any node: {command}"
