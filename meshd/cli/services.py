"""The `meshd service` commands, which run stateful programs on the satellites over a place.

A service runs periodically on a satellite over a region. Each run is called a turn. When the
satellite leaves the region, it passes the latest state to its successor.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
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
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_warning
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

Name = Annotated[
    str,
    typer.Argument(metavar="NAME", help="Name of the service.", autocompletion=complete_service),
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
    place: Annotated[str, typer.Option("--region", help=PLACE_HELP)] = "",
    radius_km: Radius = 1_000.0,
    speed_km_h: Speed = 0.0,
    heading_deg: Heading = 0.0,
    kind: Kind = "command",
    *,
    container: ContainerOptions,
    model: Module = None,
    every: Interval = "10s",
    estimate_s: Estimate = 1.0,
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
        spec = _turn(name, work, place, motion, client)
        answer = client.post("/v1/services", service=name, spec=spec, every_s=every_s)
    for warning in answer.get("warnings", ()):
        print_warning(warning)
    print_outcome(answer, f"{name} runs over {place}; its state: meshd service show {name}", json)


def _turn(
    name: str, work: dict[str, Any], place: str, motion: dict[str, float], client: Client
) -> dict[str, Any]:
    """Return the job specification for one turn of a service, after uploading its program.

    The options are validated in the same way as a job file.
    """
    from meshd.base.intake.documents import ParsedDocument
    from meshd.host.jobfiles import build, read
    from meshd.orbits.sky.regions import find_region

    label, outline = read_outline(place, motion["radius_km"], warn=print_warning)
    region = find_region(label, motion["radius_km"], outline)
    document = ParsedDocument({**work, "placement": {"region": {"place": place, **motion}}})
    job = build.build(read.check_job(document, Path(), "the job", name))
    if region.area and region.area.sunlit:  # Only a region makes a service hand over in time.
        job.spec["placement"] |= {"region": msgspec.to_builtins(region), "sunlit": False}
    if "image" in job.spec and not work["command"] and work["entrypoint"] is None:
        job.spec["shards"][0]["command"] = _own_arguments(job)
    upload(client, job.blobs)
    return job.spec


def _own_arguments(job: BuiltJob) -> list[str]:
    """Return the `Cmd` of a service's image, which a request must follow instead of replacing it.

    Raises:
        InputError: "usage" if it differs between the image's platforms.
    """
    configs = (bytes(job.blobs.blobs[each["config"]]) for each in job.spec["image"].values())
    settings = (msgspec.json.decode(config).get("config") or {} for config in configs)
    first, *others = (each.get("Cmd") or [] for each in settings)
    if any(other != first for other in others):
        raise InputError("usage", "the image's platforms have different commands; give a command")
    return list(first)


def ls(home: Home = None, json: Json = False) -> None:
    """List the services that this daemon manages.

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
    return f"{row['status']} (last turn: {row['code']})" if row["code"] else str(row["status"])


def _brief(text: str | None) -> str | None:
    line = (text or "").strip().partition("\n")[0]
    return line[:40] or None


def show(name: Name, home: Home = None, json: Json = False) -> None:
    """Show a service's state and the satellites that ran it.

    Example: meshd service show count
    """
    answer = Client(home).get(_path(name))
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
        ]
    )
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


_WHY = {
    "begun": "the service started",
    "left": "the satellite before left the region",
    "restarted": "this daemon restarted",
}
"""Text for the WHY column of `meshd service show`, by the reason a satellite took over."""


def _path(name: str) -> str:
    return f"/v1/services/{quote(name, safe='') or '-'}"


def ask(
    name: Name,
    text: Annotated[
        str,
        typer.Argument(
            metavar="TEXT", help="Text to append to the program's arguments for this run."
        ),
    ],
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a service's program once with an extra argument.

    The command prints the state that this run produces.

    Example: meshd service ask count 5
    """
    answer = Client(home).post(f"{_path(name)}/ask", text=text)
    if json:
        print_json(answer)
    else:
        print_bytes((answer["text"] or answer["state"]).rstrip("\n").encode() + b"\n")


def stop(name: Name, home: Home = None, json: Json = False) -> None:
    """Stop a service. This daemon keeps its last state.

    Example: meshd service stop count
    """
    answer = Client(home).post(f"{_path(name)}/stop")
    print_outcome(answer, f"{name} has stopped after {answer['turns']} turns", json)
