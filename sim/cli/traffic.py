"""`meshsim traffic`: computes link loads and per-pair throughput for a traffic matrix."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Annotated, Any, Literal

import click

from meshd.base.intake.functions import is_function_name
from meshd.base.options import Option
from meshd.cli.output import (
    Catalog,
    Constellation,
    Json,
    LinkRules,
    PlanFile,
    Stations,
    print_table,
)
from meshd.host.adapters.terminal import print_line, print_status, working
from protocols.errors import InputError
from sim.cli.options import NoOut
from sim.cli.studies import Out, RainRules, Start, StudyCommand, format_gbps, start_study
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from sim.research.demand import Demand
    from sim.research.study import Study

DemandOption = Annotated[
    str,
    Option(
        help="Traffic demand: gravity (a gravity model of city populations), a CSV file with a "
        "list of pairs or a matrix, or your own FILE.py:FUNCTION."
    ),
]
Cities = Annotated[
    int,
    Option(
        help="Number of cities that exchange traffic, largest first; at most 4,000. Not used with "
        "a CSV demand."
    ),
]
Total = Annotated[str, Option(help="Total demand of all pairs in the gravity model.")]
DistancePower = Annotated[
    float,
    Option(
        min=0,
        max=4,
        help="Distance exponent of the gravity model: a pair's demand is divided by its distance "
        "to this power. 0 ignores distance.",
    ),
]
Pairs = Annotated[
    int,
    Option(
        min=1,
        max=200_000,
        help="Maximum number of city pairs in the gravity model. If there are more, a weighted "
        "sample represents them.",
    ),
]
Paths = Annotated[
    int, Option(help="Number of link-disjoint shortest paths that each pair may use.")
]
OptimumOption = Annotated[
    Literal["paths", "links", "none"],
    Option(
        help="How to compute the maximum total throughput. paths: over the paths of the fair "
        "allocation; links: over any paths, for small cases only; none: skip it."
    ),
]
Span = Annotated[
    str | None,
    Option("--for", help="Time span to study, such as 10m or 1h. Default: a single instant."),
]
Step = Annotated[str, Option(help="Time step at which the allocation is recomputed.")]
Packets = Annotated[
    int,
    Option(
        min=0,
        help="Number of packets to send through simulated nodes, to check the fair rates of the "
        "first time step. 0 skips the check.",
    ),
]


def traffic(
    context: click.Context,
    demand: DemandOption = "gravity",
    cities: Cities = 100,
    total: Total = "5Tbps",
    distance_power: DistancePower = 0.0,
    pairs: Pairs = 20_000,
    paths: Paths = 1,
    optimum: OptimumOption = "paths",
    duration: Span = None,
    step: Step = "1m",
    packets: Packets = 0,
    rain: RainRules = None,
    at: Start = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    stations: Stations = None,
    link: LinkRules = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Compute throughput and link load for a traffic matrix.

    Link capacity is allocated to pairs of cities in two ways: max-min fairly, and for maximum total
    throughput. Set the capacities, in bit/s per direction, with --link isl_rate_bps=... (default
    100e9) and --link ground_rate_bps=... (default 10e9).

    Example: meshsim traffic --constellation starlink-1 --paths 4

    Example: meshsim traffic --constellation kuiper-1 --demand pairs.csv --for 1h --rain K
    """
    command = start_study(context)
    command.deliver(_findings(command, context.params), _show)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from sim.research.congestion import compare_with_packets
    from sim.research.population import GEONAMES
    from sim.research.rain import ITU, parse_rain
    from sim.research.study import parse_step
    from sim.research.traffic import INSTANTS_MAX, TrafficModel, study_traffic

    rain = parse_rain(options["rain"])
    step = parse_step(options["step"])
    if options["packets"] and (rain or options["paths"] > 1):
        message = (
            "--packets cannot be combined with --paths or --rain: simulated nodes use a single "
            "path and have no rain fade"
        )
        raise InputError("bad-options", message)
    study, demand, has_cities = _demand(command, options)
    model = TrafficModel(demand, options["paths"], options["optimum"], rain)
    with working("sharing links") as advance:
        findings, first = study_traffic(study, model, study.instants(step, INSTANTS_MAX), advance)
    if options["packets"]:
        with working("sending packets") as advance:
            findings |= compare_with_packets(study, first, options["packets"], advance)
    return findings | Findings({}, credits=[GEONAMES] * has_cities + [ITU] * bool(rain))


def _demand(
    command: StudyCommand, options: dict[str, Any]
) -> tuple[Study, Callable[[int], Demand], bool]:
    """Build the traffic demand that the options describe.

    Returns:
        The study with the demand's ground stations added, a function that gives the demand at an
            instant, and whether the bundled list of cities was used (which must then be credited).
    """
    from meshd.base.units import parse_rate
    from sim.research.demand import gravity_demand, own_demand, read_demand, stations_of
    from sim.research.inputs import load_function
    from sim.research.population import largest_cities

    word = options["demand"]
    study = command.open((), options["duration"] or "1ms")
    if word != "gravity" and not is_function_name(word):
        table = read_demand(Path(word))
        if study.has_orbits:
            study = study.with_stations(stations_of(table, study.sky))
        return study, lambda at: table, False
    cities = largest_cities(options["cities"])
    study = study.with_stations([city.station for city in cities])
    if word != "gravity":
        function = load_function(word, "cities", "at")
        return study, cache(lambda at: own_demand(function, cities, at)), True
    total_bps = parse_rate(options["total"])
    gravity = gravity_demand(cities, total_bps, options["distance_power"], options["pairs"])
    if gravity.source.size < (count := len(cities) * (len(cities) - 1)):
        print_status(
            f"a sample of {gravity.source.size:,} pairs stands for all {count:,} (--pairs)"
        )
    return study, lambda at: gravity, True


SHOWN_MAX = 12
"""Maximum number of time steps in the printed table. Longer studies show every n-th step."""


def _show(summary: dict[str, Any]) -> None:
    from meshd.orbits.contacts.plan_builder import LaserCounts

    instants = summary["instants"]
    every = -(-len(instants) // SHOWN_MAX)
    head = ("AFTER", "DEMAND", "MAX-MIN FAIR", "GREATEST SUM", "SATISFIED", "NO PATH", "FULL LINKS")
    rows = [
        (
            f"{row['after_s']:g} s",
            *(format_gbps(row[f"{name}_gbps"]) for name in ("demand", "fair", "optimum")),
            f"{row['pairs_satisfied']} of {row['pairs']}",
            row["pairs_without_path"],
            f"{row['full_ground_links']} ground, {row['full_lasers']} laser",
        )
        for row in instants[::every]
    ]
    print_table(head, rows, "")
    if every > 1:
        print_status(f"One instant in {every} is shown; --json and instants.csv have all.")
    print_line("")
    fullest = [
        (
            f"{row['from']} > {row['to']}",
            format_gbps(row["capacity_gbps"]),
            row["paths"],
            format_gbps(row["unmet_gbps"]),
        )
        for row in summary["fullest"]
    ]
    head_of_links = ("FULL AT THE START", "CAPACITY", "PATHS", "UNMET DEMAND")
    print_table(head_of_links, fullest, "No link is full at the start.")
    if "lasers_requested" in instants[0]:
        keys = "lasers_requested", "lasers_usable"
        means = (round(fmean(row[key] for row in instants)) for key in keys)
        print_line("", LaserCounts(*means).describe())
    if "packets" in summary:
        _show_packets(summary["packets"])


def _show_packets(packets: dict[str, Any]) -> None:
    rows = [
        (
            sent,
            format_gbps(packets[run]["goodput_gbps"]),
            f"{packets[run]['deviation']:.1%}",
        )
        for run, sent in (("paced", "at the fair rate"), ("greedy", "at the demand"))
    ]
    print_line("")
    print_table(("PACKETS SENT", "GOODPUT", "OFF THE FAIR RATES"), rows, "")
