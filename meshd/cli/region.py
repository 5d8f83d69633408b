"""The `meshd region` commands, which show the satellites over a place and their capacity."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import msgspec

from meshd.base.options import Argument, Option
from meshd.cli.output import (
    Catalog,
    Columns,
    Constellation,
    Home,
    Json,
    format_duration,
    format_ms,
    print_records,
)
from meshd.client.connection import Client
from meshd.client.options.place import PLACE_HELP, Heading, Radius, Speed
from meshd.host.adapters.region_files import read_outline
from meshd.host.adapters.terminal import (
    print_json,
    print_line,
    print_status,
    print_warning,
    working,
)
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.orbits.sky.sky import Sky
    from meshd.queries.region_capacity import Fleet

LATTICE_ROWS_SHOWN = 10
"""Number of current passes, and of upcoming ones, in the table for a lattice or a large
region. --json has all."""

_BASES = {
    "prediction": "slots assume an idle fleet",
    "gossip": "slots as gossiped to this daemon",
    "zones": "slots from zone summaries",
}
"""Describes each source of the figures on slots."""

Span = Annotated[
    str, Option("--for", help="Period for which passes are listed, such as 10m or 2h.")
]
Ahead = Annotated[
    str, Option("--forecast", help="Length of the forecast of capacity, such as 24h.")
]
Start = Annotated[
    str | None,
    Option(
        "--at",
        help="Start time, as 2026-06-28T12:00:00Z or relative to now, as +20m. Only with "
        "--constellation or --catalog. Default: now.",
    ),
]
Slots = Annotated[
    int | None,
    Option(
        "--slots",
        min=1,
        max=1_000_000,
        help="Slots assumed on each satellite. Only with --constellation or --catalog. Default: 1.",
    ),
]
Origin = Annotated[
    str | None,
    Option(
        "--from",
        metavar="PLACE",
        help="City or LAT,LON from which the round trip is measured, as the lower bound that the "
        "speed of light sets. Only with --constellation or --catalog.",
    ),
]
Everything = Annotated[
    bool, Option("--all", help="List every country and city too, as --json does.")
]


def catalog(
    everything: Everything = False,
    start: Start = None,
    slots: Slots = None,
    origin: Origin = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """List the named regions, with their satellites and slots.

    A satellite is in a region while the point below it is inside the outline or within 1,000 km of
    it. With --constellation or --catalog, no daemon is needed. The outlines are simplified from
    Natural Earth.

    Example: meshd region catalog --constellation starlink-1 --from London
    """
    everything = everything or json
    if constellation or catalog:
        from meshd.host.offline import OfflineSource  # imports NumPy (150 ms)
        from meshd.queries.region_capacity import catalog_regions, region_catalog

        context = OfflineSource(constellation, catalog).open((), allow_lattice=True)
        assert context.loaded is not None
        at = context.at(start)
        context.report_source(at, 1)
        with working("counting satellites"):
            fleet = _idle_fleet(context.loaded.sky, slots, origin, at)
            counted = region_catalog(fleet, catalog_regions(everything=everything), at)
        answer = msgspec.to_builtins(counted)
    else:
        _refuse_offline_options(start, slots, origin)
        with working("counting satellites"):
            answer = Client(home).get("/v1/regions", {"all": "yes" if everything else "no"})
    if json:
        return print_json(answer)
    print_status(f"regions at {answer['at']}; {_BASES[answer['basis']]}")
    _print_capacities(answer["regions"])
    if not everything:
        print_status("--all adds countries and cities; meshd region show NAME gives a forecast")


def show(
    place: Annotated[str, Argument(metavar="PLACE", help=PLACE_HELP)],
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
    name, outline = read_outline(place, radius_km, warn=print_warning)
    query: dict[str, Any] = {"place": name, "radius_km": radius_km, "speed_km_h": speed_km_h}
    query |= {"heading_deg": heading_deg, "for": span, **({"outline": outline} if outline else {})}
    if constellation or catalog:
        passes, forecast = _predict(constellation, catalog, query, ahead, (start, slots, origin))
    else:
        _refuse_offline_options(start, slots, origin)
        with working("predicting passes"):
            passes = _ask(Client(home), "/v1/region", query)
            forecast = _ask(Client(home), "/v1/regions/forecast", query | {"for": ahead})
    if json:
        del forecast["rings"], forecast["bands"], forecast["centre"]  # These serve to draw it.
        print_json({"slots_basis": forecast.pop("basis"), **forecast, **passes})
    else:
        _print_region(passes, forecast["capacity"]["kind"])
        print_line("")
        _print_forecast(forecast)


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
    context.check_passes(region.length())
    with working("predicting passes"):
        passes = region_coverage(sky, context.policy, region, at)
        forecast = region_forecast(_idle_fleet(sky, slots, origin, at), longer, at)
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
    columns: Columns = {
        "SATELLITE": "satellite",
        "ENTERS": lambda row: row["begin"] or "inside now",
        "LEAVES": lambda row: row["finish"] or "later",
        "STAYS": lambda row: format_duration(row["stays_s"]),
        "NODE": lambda row: row.get("node"),
    }
    print_records(rows, columns, "no satellite enters the region in that time")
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


def _refuse_offline_options(start: str | None, slots: int | None, origin: str | None) -> None:
    """Raise InputError "usage" if an option was given that a daemon's answer would ignore."""
    for option, value in (("--at", start), ("--slots", slots), ("--from", origin)):
        if value is not None:
            raise InputError("usage", f"{option} needs --constellation or --catalog")


def _idle_fleet(sky: Sky, slots: int | None, origin: str | None, at: int) -> Fleet:
    """Return the fleet that the offline options describe."""
    from meshd.orbits.sky.places import point_of
    from meshd.queries.region_capacity import Fleet, light_round_trips_ms

    fleet = Fleet.idle(sky, slots or 1)
    if origin is not None:
        position = sky.with_stations([point_of(origin)]).states(at)[0][-1]
        fleet.round_trip_ms[:] = light_round_trips_ms(sky, position, at)
    return fleet


def _print_forecast(answer: dict[str, Any]) -> None:
    """Print a region's capacity now, its forecast and its earliest start."""
    _print_capacities([answer["capacity"]])
    print_line("")
    columns: Columns = {
        "FORECAST FROM": "begin",
        "SATELLITES": lambda row: f"{row['satellites']:,.1f}",
        "SLOTS": lambda row: f"{row['slots']:,.1f}",
        "LEAST": lambda row: f"{row['slots_min']:,}",
        "MOST": lambda row: f"{row['slots_max']:,}",
        "SUNLIT": lambda row: _percent(row["sunlit_share"]),
    }
    print_records(answer["forecast"], columns, "no forecast")
    if answer["sampled_share"] < 1:
        print_line(f"the forecast is estimated from {answer['sampled_share']:.0%} of the fleet")
    on = f" on {answer['earliest_satellite']}" if answer["earliest_satellite"] else ""
    print_line(f"earliest start: {answer['earliest_start'] or 'no slot is coming'}{on}")


def _print_capacities(rows: list[dict[str, Any]]) -> None:
    columns: Columns = {
        "REGION": "name",
        "SATELLITES": lambda row: f"{row['satellites']:,}",
        "REPORTING": lambda row: None if row["reporting"] is None else f"{row['reporting']:,}",
        "SLOTS": lambda row: f"{row['slots']:,}",
        "FREE": lambda row: f"{row['free_slots']:,}",
        "SUNLIT": lambda row: _percent(row["sunlit_share"]),
        "ROUND TRIP": lambda row: format_ms(row["round_trip_ms"]),
        "AGE": lambda row: None if row["age_s"] is None else format_duration(row["age_s"]),
    }
    print_records(rows, columns, "no regions")


def _percent(share: float | None) -> str | None:
    return None if share is None else f"{share:.0%}"
