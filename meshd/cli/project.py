"""The commands `meshd diff` and `meshd apply`, which make a mesh match a project's tables."""

from collections import Counter
from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.names import some_names
from meshd.base.options import Option
from meshd.base.units import parse_seconds
from meshd.cli.output import (
    FAILED,
    NEEDS_ATTENTION,
    USAGE,
    Home,
    Json,
    format_bytes,
    format_duration,
    print_error,
)
from meshd.client.mesh import Mesh
from meshd.host.adapters.terminal import (
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from protocols.errors import MeshError

DIFFERS = 1
"""Exit code of `meshd diff` if anything would change, as that of diff(1) and `kubectl diff`."""

_MARKS = {"start": "+", "update": "~", "stop": "-", "none": "="}
"""The sign that begins the line of an item, by its action."""

_DONE = {"start": "started", "update": "updated", "stop": "stopped"}
"""The past participle of each action that changes something."""

Folder = Annotated[
    Path,
    Option("--project", metavar="FOLDER", help="Folder that has the pyproject.toml."),
]
Prune = Annotated[
    bool,
    Option(
        "--prune",
        help="Stop the project's work that has no table any more. No data is deleted, so work that "
        "returns has its folders, results and state.",
    ),
]
Timeout = Annotated[
    str,
    Option("--timeout", help="Maximum time to wait for the trial turn of each service."),
]


def diff(
    project: Folder = Path(), prune: Prune = False, home: Home = None, json: Json = False
) -> None:
    """Show what `meshd apply` would change.

    It compares the tables in pyproject.toml with what this daemon has ordered. The exit code is 1
    if anything would change, and otherwise 0, or 8 if a difference needs a person. An error never
    has the code 1. Orders that wait for a pass are listed, but are no difference. Each change
    comes with an estimate of the bytes that it sends, and of the time that they take.

    Example: meshd diff --prune
    """
    try:
        with working("comparing"):
            plan = Mesh(home).diff(project, prune=prune, warn=print_warning)
    except MeshError as error:
        code = print_error(error, json, by_line=True)
        raise click.exceptions.Exit(USAGE if code == FAILED else code) from None
    if json:
        print_json(plan)
    else:
        for item in plan["items"]:
            _print_item(item, f"would be {_DONE.get(item['action'])}")
        _print_total(plan, "would be ")
    if plan["changed"] or plan["needs_attention"]:
        raise click.exceptions.Exit(DIFFERS if plan["changed"] else NEEDS_ATTENTION)


def apply(
    project: Folder = Path(),
    prune: Prune = False,
    timeout: Timeout = "3m",
    home: Home = None,
    json: Json = False,
) -> None:
    """Make the mesh run what pyproject.toml describes; `diff` previews it.

    The tables tool.meshd.KIND.NAME describe resident programs, standing jobs, services and served
    models. Everything is checked before anything is changed, and updates keep their canaries,
    states and results. A repeat changes nothing, or finishes a run that was interrupted.

    Nodes get their orders at their next contact. A difference that needs a person, such as a
    rollback, is listed with the command that helps, and the exit code is then 8.

    Example: meshd apply --prune
    """

    def report(item: dict[str, Any]) -> None:
        if not json:
            _print_item(item, f"is {_DONE.get(item['action'])}")

    wait_s = parse_seconds(timeout)
    try:
        with working("applying"):
            mesh = Mesh(home)
            plan = mesh.apply(
                project, prune=prune, wait_s=wait_s, warn=print_warning, report=report
            )
    except MeshError as error:
        raise click.exceptions.Exit(print_error(error, json, by_line=True)) from None
    if json:
        print_json(plan)
    else:
        _print_total(plan, "")
    if plan["needs_attention"]:
        raise click.exceptions.Exit(NEEDS_ATTENTION)


def _print_item(item: dict[str, Any], outcome: str) -> None:
    """Print a line for an item, and below it its changes and whatever needs patience or action."""
    mark = _MARKS[item["action"]]
    if item["action"] == "none" and item["attention"]:
        mark = "!"
        outcome = "needs a person"
    elif item["action"] == "none" and not item["is_listed"]:
        outcome = "has no table any more; --prune stops it"
    elif item["action"] == "none":
        outcome = "is unchanged"
    details = [*item["changes"], *map(_describe_transfer, item["transfers"])]
    if item["waiting"]:
        details.append(f"waiting for {some_names(item['waiting'])}")
    details += (f"! {each['message']}: {each['command']}" for each in item["attention"])
    heading = f"{mark} {item['kind']} {item['name']} {outcome}"
    print_line(heading, *(f"    {line}" for line in details))


def _describe_transfer(transfer: dict[str, Any]) -> str:
    whole = format_bytes(transfer["whole_bytes"])
    packed = format_bytes(transfer["bytes"])
    is_packed = packed != whole
    node = transfer["node"] or "a node"
    if transfer["takes_s"] is None:
        text = f"sends up to {whole} to {node}"
        text += f", or about {packed} over a slow route" if is_packed else ""
    else:
        size = f"about {packed} instead of {whole}" if is_packed else whole
        text = f"sends {size} to {node}, in about {format_duration(transfer['takes_s'])}"
    return "; ".join((text, *transfer["notes"]))


def _print_total(plan: dict[str, Any], tense: str) -> None:
    counts = Counter(item["action"] for item in plan["items"])
    totals = [f"{counts[action]} {tense}{done}" for action, done in _DONE.items() if counts[action]]
    print_status(", ".join(totals) or "nothing to change")
