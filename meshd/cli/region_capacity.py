"""The `meshd region catalog` command, and the forecast that `meshd region show` prints."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from meshd.cli.output import (
    Catalog,
    Constellation,
    Home,
    Json,
    format_duration,
    format_ms,
    print_table,
)
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_line, print_status, working
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.orbits.sky.sky import Sky
    from meshd.queries.region_capacity import Fleet

_BASES = {
    "prediction": "slots assume an idle fleet",
    "gossip": "slots as gossiped to this daemon",
    "zones": "slots from zone summaries",
}
"""Describes each source of the figures on slots."""

Start = Annotated[
    str | None,
    typer.Option(
        "--at",
        help="Start time, as 2026-06-28T12:00:00Z or relative to now, as +20m. Only with "
        "--constellation or --catalog. Default: now.",
    ),
]
Slots = Annotated[
    int | None,
    typer.Option(
        "--slots",
        min=1,
        max=1_000_000,
        help="Slots assumed on each satellite. Only with --constellation or --catalog. Default: 1.",
    ),
]
Origin = Annotated[
    str | None,
    typer.Option(
        "--from",
        metavar="PLACE",
        help="City or LAT,LON from which the round trip is measured, as the lower bound that the "
        "speed of light sets. Only with --constellation or --catalog.",
    ),
]
Everything = Annotated[
    bool, typer.Option("--all", help="List every country and city too, as --json does.")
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
            fleet = idle_fleet(context.loaded.sky, slots, origin, at)
            counted = region_catalog(fleet, catalog_regions(everything=everything), at)
        answer = msgspec.to_builtins(counted)
    else:
        refuse_offline_options(start, slots, origin)
        with working("counting satellites"):
            answer = Client(home).get("/v1/regions", {"all": "yes" if everything else "no"})
    if json:
        return print_json(answer)
    print_status(f"regions at {answer['at']}; {_BASES[answer['basis']]}")
    _print_capacities(answer["regions"])
    if not everything:
        print_status("--all adds countries and cities; meshd region show NAME gives a forecast")


def refuse_offline_options(start: str | None, slots: int | None, origin: str | None) -> None:
    """Raise InputError "usage" if an option was given that a daemon's answer would ignore."""
    for option, value in (("--at", start), ("--slots", slots), ("--from", origin)):
        if value is not None:
            raise InputError("usage", f"{option} needs --constellation or --catalog")


def idle_fleet(sky: Sky, slots: int | None, origin: str | None, at: int) -> Fleet:
    """Return the fleet that the offline options describe."""
    from meshd.orbits.sky.places import point_of
    from meshd.queries.region_capacity import Fleet, light_round_trips_ms

    fleet = Fleet.idle(sky, slots or 1)
    if origin is not None:
        position = sky.with_stations([point_of(origin)]).states(at)[0][-1]
        fleet.round_trip_ms[:] = light_round_trips_ms(sky, position, at)
    return fleet


def print_forecast(answer: dict[str, Any]) -> None:
    """Print a region's capacity now, its forecast and its earliest start."""
    _print_capacities([answer["capacity"]])
    print_line("")
    print_table(
        ("FORECAST FROM", "SATELLITES", "SLOTS", "LEAST", "MOST", "SUNLIT"),
        [
            (
                row["begin"],
                f"{row['satellites']:,.1f}",
                f"{row['slots']:,.1f}",
                f"{row['slots_min']:,}",
                f"{row['slots_max']:,}",
                _percent(row["sunlit_share"]),
            )
            for row in answer["forecast"]
        ],
        "no forecast",
    )
    if answer["sampled_share"] < 1:
        print_line(f"the forecast is estimated from {answer['sampled_share']:.0%} of the fleet")
    on = f" on {answer['earliest_satellite']}" if answer["earliest_satellite"] else ""
    print_line(f"earliest start: {answer['earliest_start'] or 'no slot is coming'}{on}")


def _print_capacities(rows: list[dict[str, Any]]) -> None:
    print_table(
        ("REGION", "SATELLITES", "REPORTING", "SLOTS", "FREE", "SUNLIT", "ROUND TRIP", "AGE"),
        [
            (
                row["name"],
                f"{row['satellites']:,}",
                None if row["reporting"] is None else f"{row['reporting']:,}",
                f"{row['slots']:,}",
                f"{row['free_slots']:,}",
                _percent(row["sunlit_share"]),
                format_ms(row["round_trip_ms"]),
                None if row["age_s"] is None else format_duration(row["age_s"]),
            )
            for row in rows
        ],
        "no regions",
    )


def _percent(share: float | None) -> str | None:
    return None if share is None else f"{share:.0%}"
