"""The `meshd service` commands, which run stateful programs on the satellites over a place.

A service runs periodically on a satellite over a region. Each run is called a turn. When the
satellite leaves the region, it passes the latest state to its successor.
"""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.base.units import parse_seconds
from meshd.cli.completion import complete_service
from meshd.cli.job_options import (
    ContainerOptions,
    naming_options,
    with_option_groups,
)
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    print_fields,
    print_outcome,
    print_records,
    user_column,
)
from meshd.cli.region import PLACE_HELP, Heading, Radius, Speed
from meshd.cli.serve import EVERYWHERE
from meshd.client.connection import Client
from meshd.client.mesh import Mesh
from meshd.client.services import request_service
from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_warning, working
from meshd.host.jobfiles.build import BuiltJob
from protocols.errors import InputError

SERVICE_OPTION_OF_KEY = {
    "placement.region": "--region",
    "placement.region.place": "--region",
    "placement.region.radius_km": "--radius-km",
    "placement.region.speed_km_h": "--speed-km-h",
    "placement.region.heading_deg": "--heading-deg",
    "entrypoint": "--entrypoint",
    "estimate_s": "--estimate-s",
    "image": "--image",
    "kind": "--kind",
    "model": "--model",
    "network": "--network",
    "shm_mb": "--shm-size",
    "user": "--user",
}
"""The option of `meshd service run` that sets each key of a job file."""

RADIUS_KM = 1_000.0
"""Default radius of the region over which a service runs."""

Name = Annotated[
    str,
    typer.Argument(metavar="NAME", help="Name of the service.", autocompletion=complete_service),
]
Address = Annotated[
    str,
    typer.Argument(
        metavar="NAME",
        help="Name of the service, or the address of one with guardians.",
        autocompletion=complete_service,
    ),
]
Place = Annotated[
    str, typer.Option("--region", help=f"{PLACE_HELP} With everywhere, any node runs the turns.")
]
Guardians = Annotated[
    int,
    typer.Option(
        "--guardians",
        help="Number of nodes that replicate the state. With 3, 5 or 7, the service outlives this "
        "daemon, and any daemon can ask, show and stop it.",
    ),
]
RequestId = Annotated[
    str | None,
    typer.Option(
        "--id",
        help="Id for the request to a service with guardians. Makes the command idempotent: the "
        "request changes the state once, even if it is repeated at another daemon.",
    ),
]
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="If no majority of the guardians answers, delete the service and its state from the "
        "nodes in reach. Use it only if that majority is lost for good.",
    ),
]
Timeout = Annotated[
    str, typer.Option("--timeout", help="Maximum time to wait for the answer, such as 2m.")
]
Command = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[-- COMMAND...]",
        help="Program to run in each turn and its arguments, after a double dash.",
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
        "--interval", help="Interval between two runs (turns) of the program, such as 500ms or 1m."
    ),
]
Estimate = Annotated[
    float,
    typer.Option("--estimate-s", help="Expected duration of one run of the program, in seconds."),
]


@with_option_groups
def run(
    name: Name,
    command: Command = None,
    place: Place = "",
    radius_km: Radius = RADIUS_KM,
    speed_km_h: Speed = 0.0,
    heading_deg: Heading = 0.0,
    kind: Kind = "command",
    *,
    container: ContainerOptions,
    model: Module = None,
    every: Interval = "10s",
    estimate_s: Estimate = 1.0,
    guardians: Guardians = 1,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a stateful service on the satellites over a place.

    The program runs periodically, and each run is called a turn. A turn reads the previous state
    from stdin, writes the new state to stdout, and exits. When a satellite leaves the region, it
    passes the state to its successor. --region is required.

    Example: meshd service run count --region London -- sh -c 'read n; echo $((n + 1))'
    """
    if not place:
        raise InputError("usage", "say where the service should run, such as --region London")
    motion = {"radius_km": radius_km, "speed_km_h": speed_km_h, "heading_deg": heading_deg}
    work = {"kind": kind, "command": command or [], "estimate_s": estimate_s}
    work |= container.to_keys()
    if model is not None:
        work["model"] = str(model.absolute())
    client = Client(home)
    every_s = parse_seconds(every)
    client.get("/v1/id")  # Fail before reading any files if no daemon is running.
    with naming_options(work | {"name": name, "place": place}, SERVICE_OPTION_OF_KEY):
        keys = work | _placement(place, motion)
        turn = _build_turn(name, keys)
        with working(f"starting {name}"):
            answer = request_service(client, name, turn, keys, every_s, guardians)
    _print_warnings(answer)
    print_outcome(answer, _started(answer, place), json)


def _started(answer: dict[str, Any], place: str) -> str:
    name = answer["service"]
    where = "anywhere" if place.lower() == EVERYWHERE else f"over {place}"
    if not answer.get("address"):
        return f"{name} runs {where}; its state: meshd service show {name}"
    guardians = ", ".join(answer["guardians"])
    command = f"meshd service show {shlex.quote(answer['address'])}"
    return f"{name} has started, guarded by {guardians}; its state, at any node: {command}"


def _print_warnings(answer: dict[str, Any]) -> None:
    for warning in answer.get("warnings", ()):
        print_warning(warning)


def _placement(place: str, motion: dict[str, float]) -> dict[str, Any]:
    """Check the options that give a service's region, and return them as keys of a job file."""
    from meshd.orbits.sky.regions import find_region

    if place.lower() != EVERYWHERE:
        label, outline = read_outline(place, motion["radius_km"], warn=print_warning)
        find_region(label, motion["radius_km"], outline)
        return {"placement": {"region": {"place": place, **motion}}}
    if motion != {"radius_km": RADIUS_KM, "speed_km_h": 0, "heading_deg": 0}:
        raise InputError("usage", "--region everywhere has no radius, speed or heading; omit them")
    return {}


def _build_turn(name: str, keys: dict[str, Any]) -> BuiltJob:
    """Build the job of a service's turns, validating its keys as those of a job file."""
    from meshd.base.intake.documents import ParsedDocument
    from meshd.host.jobfiles import build, read

    return build.build(read.check_job(ParsedDocument(keys), Path(), "the job", name))


def ls(home: Home = None, json: Json = False) -> None:
    """List the services that this daemon has started or guards.

    Example: meshd service ls
    """
    rows = Client(home).get("/v1/services")
    columns: Columns = {
        "SERVICE": "service",
        **user_column(rows),
        "STATUS": _status,
        "TURNS": "turns",
        "NOW ON": "node_name",
        "NEXT": "next_name",
        "HAND-OVERS": "hand_overs",
        "LONGEST GAP": lambda row: f"{row['gap_ms_max']:.0f} ms",
        "STATE": lambda row: _brief(row["text"]),
    }
    empty = "no services; start one with: meshd service run NAME --region CITY -- COMMAND"
    print_records(rows, columns, empty, json=json)
    for row in () if json else rows:
        if row["code"] == "wall-limit" and row["message"]:
            print_warning(f"{row['service']}: {row['message']}")


def _status(row: dict[str, Any]) -> str:
    if row["code"] == "revoked" and row["status"] == "stopped":
        return "stopped (revoked)"
    if not row.get("is_current", True):
        return f"{row['status']} (as last heard)"
    return f"{row['status']} (last turn: {row['code']})" if row["code"] else str(row["status"])


def _brief(text: str | None) -> str | None:
    line = (text or "").strip().partition("\n")[0]
    return line[:40] or None


def show(name: Address, home: Home = None, json: Json = False) -> None:
    """Show a service's state and the satellites that ran it.

    Example: meshd service show count
    """
    answer = Mesh(home).service(name)
    name = answer["service"]
    _print_warnings(answer)
    if json:
        print_json(answer)
        return
    if answer["kind"].startswith("model:"):
        from meshd.cli import model

        return model.show(name, home)
    print_fields(
        [
            ("service", f"{name} ({answer['kind']}), a turn every {answer['every_s']:g} s"),
            ("status", ": ".join(filter(None, (answer["status"], answer["message"])))),
            ("turns", answer["turns"]),
            ("state", _brief(answer["text"]) or answer["state"]),
            ("now on", answer["node_name"]),
            ("next", answer["next_name"]),
            *(_replication(answer) if answer.get("address") else ()),
        ]
    )
    if answer["turns"] and not answer["tenures"]:  # The history ends with a restart or a leader.
        return
    print_line("")
    columns: Columns = {
        "SATELLITE": "node_name",
        "FROM": "begin",
        "LAST STATE": "finish",
        "TURNS": "turns",
        "GAP BEFORE": lambda row: f"{row['gap_ms']:.0f} ms",
        "WHY": lambda row: _WHY.get(row["why"], f"the satellite before failed [{row['why']}]"),
    }
    print_records(answer["tenures"], columns, "no satellite has run it yet")


def _replication(answer: dict[str, Any]) -> list[tuple[str, object]]:
    """Return the fields that `meshd service show` adds for a service with guardians."""
    age_s = answer["state_age_s"]
    stale = "none with a majority is in reach, so there may be a newer state"
    return [
        ("state age", None if age_s is None else f"{age_s:,.1f} s"),
        ("leader", answer["leader_name"] if answer["is_current"] else stale),
        ("guardians", ", ".join(answer["guardians"])),
        ("address", answer["address"]),
    ]


_WHY = {
    "begun": "the service started",
    "left": "the satellite before left the region",
    "elected": "another guardian became the leader",
    "restarted": "this daemon restarted",
}
"""Text for the WHY column of `meshd service show`, by the reason a satellite took over."""


def ask(
    name: Address,
    text: Annotated[
        str,
        typer.Argument(
            metavar="TEXT", help="Text to append to the program's arguments for this run."
        ),
    ],
    id: RequestId = None,
    timeout: Timeout = "30s",
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a service's program once with an extra argument.

    The command prints the state that this run produces.

    Example: meshd service ask count 5
    """
    with working(f"waiting for {name}"):
        answer = Mesh(home).ask_service(name, text, id=id, wait_s=parse_seconds(timeout))
    if json:
        print_json(answer)
    else:
        print_bytes((answer["text"] or answer["state"]).rstrip("\n").encode() + b"\n")


def stop(name: Address, force: Force = False, home: Home = None, json: Json = False) -> None:
    """Stop a service. Its last state is kept.

    Example: meshd service stop count
    """
    with working(f"stopping {name}"):
        answer = Mesh(home).stop_service(name, force=force)
    _print_warnings(answer)
    outcome = "has stopped" if answer["status"] == "stopped" else "was abandoned"
    print_outcome(answer, f"{name} {outcome} after {answer['turns']} turns", json)
