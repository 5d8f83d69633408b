"""`meshsim terminals` studies handovers and load; `meshsim rain` prints a link's rain fade."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.intake.places import split_places
from meshd.base.options import Argument, Option
from meshd.cli.output import Catalog, Constellation, Json, LinkRules, print_fields, print_table
from meshd.host.adapters.access_files import credits_of
from meshd.host.adapters.sky_files import load_stations
from meshd.host.adapters.terminal import print_json, print_line, print_status, working
from meshd.orbits.sky import GroundStation, format_time, parse_duration, parse_time
from protocols.errors import InputError
from sim.cli.options import NoOut
from sim.cli.studies import (
    Access,
    Gateways,
    Length,
    Out,
    RainRules,
    Start,
    StudyCommand,
    format_ranges,
    format_value,
    open_access,
    site_ranges,
    start_study,
)
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from sim.research.study import Study
    from sim.research.tracks import Fleet, Track

Fixed = Annotated[
    int | None,
    Option(
        min=0,
        help="Number of fixed terminals to scatter around cities, in proportion to population. "
        "Default: 10000 if no other terminals are given, otherwise 0.",
    ),
]
Flying = Annotated[
    int,
    Option(
        min=0,
        help="Number of airliners, each with a terminal, that fly between cities chosen in "
        "proportion to population.",
    ),
]
Terminal = Annotated[
    list[str] | None,
    Option(
        help="Add fixed terminals at these places: city names, LAT,LON in degrees, or a CSV file. "
        "Repeatable."
    ),
]
Flight = Annotated[
    list[str] | None,
    Option(
        help="Add an airliner that flies through these places at 900 km/h, such as London,Tokyo. "
        "Repeatable."
    ),
]
Ship = Annotated[
    list[str] | None,
    Option(
        help="Add a ship that sails through these places at 20 knots, such as 'Lisbon;38.5,-28'. "
        "Repeatable."
    ),
]
TrackFiles = Annotated[
    list[str] | None,
    Option(
        help="Add a terminal for each vehicle in this file of timed positions: GPX, CSV, or a "
        "download of AIS, OpenSky or Flightradar24. Repeatable."
    ),
]
Policy = Annotated[
    str,
    Option(
        help="How a terminal selects its satellite: highest (elevation), quickest (lowest delay "
        "to a gateway), random, sticky (keep the current one, then the highest), longest (keep "
        "the current one, then the last to set), or your own FILE.py:FUNCTION."
    ),
]
Slot = Annotated[str, Option(help="Interval at which terminals reselect their satellite.")]
Switch = Annotated[
    str,
    Option(
        help="Time for which a terminal receives nothing while it switches to another satellite."
    ),
]
Rate = Annotated[str, Option(help="Downlink data rate of each terminal.")]
BeamRate = Annotated[str, Option(help="Capacity of each satellite beam, before any rain fade.")]
Follow = Annotated[
    int,
    Option(
        min=0,
        help="Number of --fixed and --flying terminals that get their own rows in the CSV tables. "
        "Individually added terminals always do.",
    ),
]
Seed = Annotated[
    int,
    Option(min=0, help="Random seed for terminal positions, satellite selection and --access."),
]

DEFAULT_TERMINALS = 10_000
"""Number of fixed terminals to generate if no option asks for any terminals."""

DEFAULT_GATEWAYS = 100
"""Number of largest cities that get a gateway if `--stations` is not given."""


def terminals(
    context: click.Context,
    fixed: Fixed = None,
    flying: Flying = 0,
    terminal: Terminal = None,
    flight: Flight = None,
    ship: Ship = None,
    track: TrackFiles = None,
    policy: Policy = "highest",
    slot: Slot = "15s",
    switch: Switch = "30ms",
    rate: Rate = "1Mbps",
    beam_rate: BeamRate = "1Gbps",
    follow: Follow = 100,
    seed: Seed = 1,
    duration: Length = "10m",
    access: Access = None,
    rain: RainRules = None,
    at: Start = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    stations: Gateways = None,
    link: LinkRules = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Simulate handovers of fixed and moving user terminals.

    The command reports the gap and packet loss of handovers, round-trip times, and the load on
    beams and gateways. Without --stations, each of the 100 largest cities has a gateway.

    Example: meshsim terminals --constellation starlink-1 --fixed 90000 --flying 10000 --for 1h

    Example: meshsim terminals --constellation oneweb --flight London,Tokyo --policy longest
    """
    command = start_study(context)
    command.deliver(_findings(command, context.params), _show)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from meshd.base.units import parse_rate
    from sim.research.access import AccessModel
    from sim.research.population import GEONAMES, largest_cities
    from sim.research.rain import ITU, parse_rain
    from sim.research.selection import policy_named
    from sim.research.study import parse_step
    from sim.research.terminals import Usage, study_terminals
    from sim.research.track_files import read_tracks

    times = parse_step(options["slot"]), parse_duration(options["switch"])
    rain = parse_rain(options["rain"])
    usage = Usage(*map(parse_rate, (options["rate"], options["beam_rate"])))
    profile = open_access(options["access"])
    policy = policy_named(options["policy"])
    model = AccessModel(policy, *times, rain, options["seed"], profile=profile)
    with working("reading tracks"):
        recorded = [track for file in options["track"] or () for track in read_tracks(Path(file))]
    start = min((int(track.instants[0]) for track in recorded), default=None)
    if start is not None and options["at"]:
        start = parse_time(options["at"], start)
    study = command.open((), options["duration"], start)
    has_cities = not study.sky.stations
    if has_cities:
        study = study.with_stations([city.station for city in largest_cities(DEFAULT_GATEWAYS)])
    fleet = _fleet(study, recorded, options)
    with working("simulating handovers") as advance:
        followed = len(fleet.tracks) + options["follow"]
        findings = study_terminals(study, fleet, model, usage, followed, advance)
    has_cities |= fleet.size > len(fleet.tracks)
    sources = [GEONAMES] * has_cities + [ITU] * bool(rain) + credits_of(options["access"])
    ranges = site_ranges(profile, findings.summary["access"]["rtt_ms"]) if profile else {}
    return findings | Findings({"range_ms": ranges}, credits=sources)


def _terminal_places(lists: list[str] | None) -> list[GroundStation]:
    """Load the places of terminals, and refuse obstruction maps, which this study would ignore."""
    places = load_stations(split_places(lists))
    if mapped := [place.name for place in places if place.obstructions]:
        message = (
            f"a terminal of this study cannot have an obstruction map: remove that of {mapped[0]}, "
            "or study that place with `meshsim path` or `meshd links`"
        )
        raise InputError("bad-station", message)
    return places


def _fleet(study: Study, recorded: list[Track], options: dict[str, Any]) -> Fleet:
    """Build all terminals that the options ask for, including the `recorded` tracks."""
    from sim.research.tracks import FLIGHT, SHIP, fleet_of, resting_at, track_through

    short = [t for t in recorded if t.instants[0] > study.start or t.instants[-1] < study.end]
    if short:
        span = " to ".join(map(format_time, short[0].instants[[0, -1]].tolist()))
        warning = f"{short[0].name} is known from {span}, and stands still at other times"
        others = f"; tracks that do not cover the study: {len(short):,}" if short[1:] else ""
        print_status(f"meshsim: warning: {warning}{others}")
    journeys = [
        track_through(_terminal_places([places]), vehicle, study.start)
        for name, vehicle in (("flight", FLIGHT), ("ship", SHIP))
        for places in options[name] or ()
    ]
    resting = map(resting_at, _terminal_places(options["terminal"]))
    tracks = [*recorded, *journeys, *resting]
    fixed = options["fixed"]
    if fixed is None:
        fixed = 0 if tracks or options["flying"] else DEFAULT_TERMINALS
    return fleet_of(tracks, fixed, options["flying"], study.start, options["seed"])


def _show(summary: dict[str, Any]) -> None:
    from sim.research.terminals import MEASURES

    rate = f"{summary['handovers_per_terminal_hour']:.1f} an hour for each terminal"
    print_fields(
        [
            *((name, f"{summary[name]:,}") for name in ("terminals", "gateways", "slots")),
            ("served", f"{summary['served_share']:.2%} of the time"),
            ("handovers", f"{summary['handovers']:,}, {rate}"),
        ]
    )
    if access := summary.get("access"):
        print_line(
            f"The access profile loses {access['loss']:.2%} of round trips, and its outages take "
            f"{access['outage_share']:.2%} of the served time."
        )
    print_line("")
    rows = [
        (MEASURES[name], *map(format_value, values.values()))
        for name, values in summary["measures"].items()
    ]
    print_table(("", "P50", "P90", "P99", "MAX"), rows, "")
    if access and summary["served_share"]:
        percentiles = ", ".join(f"{name} {ms:.1f} ms" for name, ms in access["rtt_ms"].items())
        print_line("", f"Round trip with the access profile: {percentiles}.")
        print_line(f"Range between sites: {format_ranges(summary['range_ms'])}.")


# --- meshsim rain ---------------------------------------------------------------------------------

PERCENTS = (1.0, 0.1, 0.01, 0.001)
"""Percentages of a year for which `meshsim rain` prints the fade that is exceeded."""

ELEVATIONS_DEG = (10, 25, 40, 60, 90)
"""Elevation angles for which `meshsim rain` prints the fade."""


def rain(
    place: Annotated[
        str,
        Argument(
            help="Location of the ground station: a city, or LAT,LON in degrees with an optional "
            "altitude in metres, such as 50.1,8.7,110."
        ),
    ],
    rules: RainRules = None,
    json: Json = False,
) -> None:
    """Print a ground link's rain fade and remaining data rate.

    The fade follows ITU-R P.618-13. The table has a column for each elevation, and a row for each
    percentage of the year during which the fade is exceeded. --rain is required, and gives the rain
    rate that is exceeded for 0.01 % of a year.

    Example: meshsim rain Singapore --rain 120 --rain frequency_ghz=28
    """
    rows = _fades(place, rules or [])
    if json:
        print_json({"fades": rows})
        return
    lines: dict[float, list[str]] = {}
    for row in rows:
        left = f"{row['rate_share']:.0%}" if row["rate_share"] else "lost"
        lines.setdefault(row["percent"], []).append(f"{row['fade_db']:.1f} dB {left}")
    head = ("OF A YEAR", *(f"{elevation} DEG" for elevation in ELEVATIONS_DEG))
    print_table(head, [(f"{percent:g}%", *cells) for percent, cells in lines.items()], "")


def _fades(place: str, rules: list[str]) -> list[dict[str, float]]:
    from meshd.orbits.sky.places import point_of
    from sim.research.rain import SlantPath, parse_rain

    station = point_of(place)
    given = parse_rain(rules)
    if given is None:
        raise InputError("bad-rain", "give the rain rate, in mm/h or as a zone: --rain 42")
    rows = []
    for percent in sorted({*PERCENTS, given.percent}, reverse=True):
        model = replace(given, percent=percent)
        for elevation in ELEVATIONS_DEG:
            link = SlantPath(station.latitude_deg, station.altitude_km, elevation)
            fade = model.fade_db(link, model.rates_at([station])[0], model.frequency_ghz)
            figures = {"fade_db": float(fade), "rate_share": float(model.rate_share(fade))}
            rows.append({"percent": percent, "elevation_deg": elevation, **figures})
    return rows
