"""The `meshd region` commands, which list the satellites over a place and run services there.

A service is a stateful program that runs periodically on a satellite over a region. Each run is
called a turn. When the satellite leaves the region, it passes the latest state to its successor.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
import typer

from meshd.cli.completion import complete_service
from meshd.cli.output import (
    Catalog,
    Constellation,
    Home,
    Json,
    format_duration,
    format_ms,
    print_fields,
    print_table,
)
from meshd.cli.region_capacity import (
    Origin,
    Slots,
    Start,
    idle_fleet,
    print_forecast,
    refuse_offline_options,
)
from meshd.client.connection import Client
from meshd.client.upload import upload
from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.terminal import print_bytes, print_json, print_line, print_status, working
from protocols.errors import InputError

PLACE_HELP = (
    "A continent, an ocean, a country, sunlit, a GeoJSON file, a city, or LAT,LON such as "
    "50.1,-20.3 or 33.9S,18.4E."
)
"""Help text shared by the PLACE argument and the `--place` option."""

LATTICE_ROWS_SHOWN = 10
"""Number of current passes, and of upcoming ones, in the table for a lattice or a large
region. --json has all."""

Radius = Annotated[
    float,
    typer.Option(
        "--radius-km", help="Distance from the point or the outline that counts as inside, in km."
    ),
]
Speed = Annotated[
    float, typer.Option("--speed-km-h", help="Speed of a moving place, such as a ship, in km/h.")
]
Heading = Annotated[
    float,
    typer.Option(
        "--heading-deg", help="Heading of a moving place, in degrees clockwise from north."
    ),
]
Name = Annotated[
    str,
    typer.Argument(metavar="NAME", help="Name of the service.", autocompletion=complete_service),
]
Span = Annotated[
    str, typer.Option("--for", help="Period for which passes are listed, such as 10m or 2h.")
]
Ahead = Annotated[
    str, typer.Option("--forecast", help="Length of the forecast of capacity, such as 24h.")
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
        "--every", help="Interval between two runs (turns) of the program, such as 500ms or 1m."
    ),
]
Estimate = Annotated[
    float,
    typer.Option("--estimate-s", help="Expected duration of one run of the program, in seconds."),
]


def show(
    place: Annotated[str, typer.Argument(metavar="PLACE", help=PLACE_HELP)],
    radius_km: Radius = 1_000.0,
    speed_km_h: Speed = 0.0,
    heading_deg: Heading = 0.0,
    span: Span = "1h",
    ahead: Ahead = "6h",
    start: Start = None,
    slots: Slots = None,
    origin: Origin = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """Show a region's satellites, capacity and earliest start.

    With --constellation or --catalog, no daemon is needed. For an outline, and for a lattice such
    as spacex-odc, the table shows only the satellites that stay longest and those that come next.
    --json lists all.

    Example: meshd region show London --constellation starlink-1 --for 10m
    """
    name, outline = read_outline(place, radius_km)
    query: dict[str, Any] = {"place": name, "radius_km": radius_km, "speed_km_h": speed_km_h}
    query |= {"heading_deg": heading_deg, "for": span, **({"outline": outline} if outline else {})}
    if constellation or catalog:
        passes, forecast = _predict(constellation, catalog, query, ahead, (start, slots, origin))
    else:
        refuse_offline_options(start, slots, origin)
        with working("predicting passes"):
            passes = _ask(Client(home), "/v1/region", query)
            forecast = _ask(Client(home), "/v1/regions/forecast", query | {"for": ahead})
    if json:
        del forecast["rings"], forecast["bands"], forecast["centre"]  # These serve to draw it.
        print_json({"slots_basis": forecast.pop("basis"), **forecast, **passes})
    else:
        _print_region(passes, forecast["capacity"]["kind"])
        print_line("")
        print_forecast(forecast)


def _ask(client: Client, path: str, query: dict[str, Any]) -> Any:
    """Send a query about a region. One with an outline is too long for a URL, so it is posted."""
    if "outline" in query:
        return client.post(path, **query)
    return client.get(path, {key: str(value) for key, value in query.items()})


def _predict(
    constellation: str | None,
    catalog: list[str] | None,
    query: dict[str, Any],
    ahead: str,
    options: tuple[str | None, int | None, str | None],
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Compute a region's passes and its forecast offline. `options` are --at, --slots, --from."""
    from meshd.host.adapters.sky_files import check_memory
    from meshd.host.offline import OfflineSource  # imports NumPy (150 ms)
    from meshd.queries.region import RegionQuery, region_coverage
    from meshd.queries.region_capacity import region_forecast

    start, slots, origin = options
    context = OfflineSource(constellation, catalog).open((), allow_lattice=True)
    assert context.loaded is not None and context.policy is not None
    sky = context.loaded.sky
    at = context.at(start)
    region = RegionQuery(**{"span" if key == "for" else key: query[key] for key in query})
    longer = msgspec.structs.replace(region, span=ahead)
    context.report_source(at, max(region.length(), longer.length()))
    if not context.is_lattice:
        check_memory(sky.n_sites, region.length())
    with working("predicting passes"):
        passes = region_coverage(sky, context.policy, region, at)
        forecast = region_forecast(idle_fleet(sky, slots, origin, at), longer, at)
    return passes, msgspec.to_builtins(forecast)


def _print_region(answer: dict[str, Any], kind: str) -> None:
    region = f"{answer['radius_km']:g} km around {answer['place']}"
    print_status(f"{kind if kind == 'sunlit' else region}, {answer['from']} to {answer['until']}")
    if not answer.get("passes_listed", True):
        return print_line("a lattice lists single passes only over a city or a point")
    rows = [*answer["now"], *answer["next"]]
    if answer.get("basis") == "lattice" or not answer["nearest"]:
        staying = sorted(answer["now"], key=lambda row: -row["stays_s"])
        rows = [*staying[:LATTICE_ROWS_SHOWN], *answer["next"][:LATTICE_ROWS_SHOWN]]
    print_table(
        ("SATELLITE", "ENTERS", "LEAVES", "STAYS", "NODE"),
        [
            (
                row["satellite"],
                row["begin"] or "inside now",
                row["finish"] or "later",
                format_duration(row["stays_s"]),
                row.get("node"),
            )
            for row in rows
        ],
        "no satellite enters the region in that time",
    )
    if len(rows) < len(answer["now"]) + len(answer["next"]):
        counts = f"{len(answer['now']):,} satellites inside now, {len(answer['next']):,} passes"
        print_line(f"{counts} to come; --json lists them all")
    if not answer["nearest"]:
        return
    current, *later = answer["nearest"]
    away = f", {format_ms(current['light_ms'])} away" if current["satellite"] else ""
    then = f"; from {later[0]['begin']}: {_nearest(later[0])}" if later else ""
    print_line(f"nearest now: {_nearest(current)}{away}{then}")


def _nearest(row: dict[str, Any]) -> str:
    """Describe the satellite that a client at the centre of the region would link to."""
    if row["satellite"] is None:
        return "no satellite is in sight"
    return f"{row['satellite']}{'' if row['inside'] else ' (outside the region)'}"


def run(
    name: Name,
    command: Command = None,
    place: Annotated[str, typer.Option("--place", help=PLACE_HELP)] = "",
    radius_km: Radius = 1_000.0,
    speed_km_h: Speed = 0.0,
    heading_deg: Heading = 0.0,
    kind: Kind = "command",
    model: Module = None,
    every: Interval = "10s",
    estimate_s: Estimate = 1.0,
    home: Home = None,
    json: Json = False,
) -> None:
    """Run a stateful service on the satellites over a place.

    The program runs periodically, and each run is called a turn. A turn reads the previous state
    from stdin and writes the new state to stdout. When a satellite leaves the region, it passes the
    state to its successor. --place is required.

    Example: meshd region run count --place London -- sh -c 'read n; echo $((n + 1))'
    """
    from meshd.orbits.sky.timescale import parse_duration  # imports NumPy
    from protocols.types import SECOND

    if not place:
        raise InputError("usage", "say where the service should run, such as --place London")
    motion = {"radius_km": radius_km, "speed_km_h": speed_km_h, "heading_deg": heading_deg}
    work = {"kind": kind, "command": command or [], "estimate_s": estimate_s}
    if model is not None:
        work["model"] = str(model.absolute())
    client = Client(home)
    every_s = parse_duration(every) / SECOND
    client.get("/v1/id")  # Fail before reading any files if no daemon is running.
    spec = _turn(name, work, place, motion, client)
    answer = client.post("/v1/services", service=name, spec=spec, every_s=every_s)
    if json:
        print_json(answer)
    else:
        print_status(f"{name} runs over {place}; its state: meshd region status {name}")


def _turn(
    name: str, work: dict[str, Any], place: str, motion: dict[str, float], client: Client
) -> dict[str, Any]:
    """Return the job specification for one turn of a service, after uploading its program.

    The options are validated in the same way as a job file.
    """
    from meshd.host.jobfiles import build, read
    from meshd.host.jobfiles.parser import JobDocument
    from meshd.orbits.sky.regions import find_region

    label, outline = read_outline(place, motion["radius_km"])
    region = find_region(label, motion["radius_km"], outline)
    document = JobDocument({**work, "placement": {"region": {"place": place, **motion}}}, {})
    job = build.build(read.check_job(document, Path(), name, name))
    if region.area and region.area.sunlit:  # Only a region makes a service hand over in time.
        job.spec["placement"] |= {"region": msgspec.to_builtins(region), "sunlit": False}
    upload(client, job.blobs)
    return job.spec


def ls(home: Home = None, json: Json = False) -> None:
    """List the services that this daemon manages.

    Example: meshd region ls
    """
    rows = Client(home).get("/v1/services")
    if json:
        print_json(rows)
        return
    print_table(
        ("SERVICE", "STATUS", "TURNS", "NOW ON", "NEXT", "HAND-OVERS", "LONGEST GAP", "STATE"),
        [
            (
                row["service"],
                _status(row),
                row["turns"],
                row["node_name"],
                row["next_name"],
                row["hand_overs"],
                f"{row['gap_ms_max']:.0f} ms",
                _brief(row["text"]),
            )
            for row in rows
        ],
        "no services; start one with: meshd region run NAME --place CITY -- COMMAND",
    )


def _status(row: dict[str, Any]) -> str:
    if row["code"] == "revoked" and row["status"] == "stopped":
        return "stopped (revoked)"
    return f"{row['status']} (last turn: {row['code']})" if row["code"] else str(row["status"])


def _brief(text: str | None) -> str | None:
    line = (text or "").strip().partition("\n")[0]
    return line[:40] or None


def status(name: Name, home: Home = None, json: Json = False) -> None:
    """Show a service's state and the satellites that ran it.

    Example: meshd region status count
    """
    answer = Client(home).get(_path(name))
    if json:
        print_json(answer)
        return
    if answer["kind"].startswith("model:"):
        from meshd.cli import model

        return model.status(name, home)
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
    print_table(
        ("SATELLITE", "FROM", "LAST STATE", "TURNS", "GAP BEFORE", "WHY"),
        [
            (
                row["node_name"],
                row["begin"],
                row["finish"],
                row["turns"],
                f"{row['gap_ms']:.0f} ms",
                _WHY.get(row["why"], f"the satellite before failed [{row['why']}]"),
            )
            for row in answer["tenures"]
        ],
        "no satellite has run it yet",
    )


_WHY = {
    "begun": "the service started",
    "left": "the satellite before left the region",
    "restarted": "this daemon restarted",
}
"""Text for the WHY column of `meshd region status`, by the reason a satellite took over."""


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

    Example: meshd region ask count 5
    """
    answer = Client(home).post(f"{_path(name)}/ask", text=text)
    if json:
        print_json(answer)
    else:
        print_bytes((answer["text"] or answer["state"]).rstrip("\n").encode() + b"\n")


def stop(name: Name, home: Home = None, json: Json = False) -> None:
    """Stop a service. This daemon keeps its last state.

    Example: meshd region stop count
    """
    answer = Client(home).post(f"{_path(name)}/stop")
    if json:
        print_json(answer)
    else:
        print_status(f"{name} has stopped after {answer['turns']} turns")
