"""`meshsim traffic`: how a demand fills the links of a sky, and what each pair gets."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from meshd.adapters.terminal import print_line, print_status, working
from meshd.cli.output import Catalog, Constellation, LinkRules, PlanFile, Stations, print_table
from meshd.intake.functions import is_function_name
from protocols.errors import InputError
from sim.cli.options import JsonOption
from sim.cli.studies import NoOut, Out, RainRules, Start, StudyCommand, format_gbps, studying
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from sim.research.demand import Demand
    from sim.research.study import Study

DemandOption = Annotated[
    str, typer.Option(help="gravity, a CSV file of pairs or a matrix, or mine.py:FUNCTION.")
]
Cities = Annotated[int, typer.Option(help="How many of the largest cities, up to 4,000.")]
Total = Annotated[str, typer.Option(help="Gravity: the demand of all pairs together.")]
DistancePower = Annotated[
    float, typer.Option(min=0, max=4, help="Gravity: demand falls with distance to this power.")
]
Pairs = Annotated[
    int, typer.Option(min=1, max=200_000, help="Gravity: more pairs than these are sampled.")
]
Paths = Annotated[int, typer.Option(help="Link-disjoint paths of each pair.")]
OptimumOption = Annotated[
    Literal["paths", "links", "none"],
    typer.Option(help="Seek the greatest sum over the same paths, over all links, or not."),
]
Span = Annotated[str | None, typer.Option("--for", help="How long: 10m, 1h... [one instant]")]
Step = Annotated[str, typer.Option(help="Between two instants.")]
Packets = Annotated[
    int, typer.Option(min=0, help="Also send so many packets through nodes, at the first instant.")
]


def traffic(
    context: typer.Context,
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
    json: JsonOption = False,
) -> None:
    """Share the links of a sky among pairs of cities: max-min fairly, and for the greatest sum.

    Capacities are the link rules isl_rate_bps (100e9) and ground_rate_bps (10e9), each way.

    Example: meshsim traffic --constellation starlink-1 --paths 4

    Example: meshsim traffic --constellation kuiper-1 --demand pairs.csv --for 1h --rain K
    """
    with studying(context) as command:
        command.deliver(_findings(command, context.params), _show)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from sim.research.congestion import hold_against_packets
    from sim.research.population import GEONAMES
    from sim.research.rain import ITU, parse_rain
    from sim.research.study import parse_step
    from sim.research.traffic import INSTANTS_MAX, TrafficModel, study_traffic

    rain = parse_rain(options["rain"])
    step = parse_step(options["step"])
    if options["packets"] and (rain or options["paths"] > 1):
        message = (
            "nodes send along one path under a clear sky: --packets takes no --paths or --rain"
        )
        raise InputError("bad-options", message)
    study, demand, has_cities = _demand(command, options)
    model = TrafficModel(demand, options["paths"], options["optimum"], rain)
    with working("sharing links") as advance:
        findings, first = study_traffic(study, model, study.instants(step, INSTANTS_MAX), advance)
    if options["packets"]:
        with working("sending packets") as advance:
            findings |= hold_against_packets(study, first, options["packets"], advance)
    return findings | Findings({}, credits=[GEONAMES] * has_cities + [ITU] * bool(rain))


def _demand(
    command: StudyCommand, options: dict[str, Any]
) -> tuple[Study, Callable[[int], Demand], bool]:
    """The study with the stations of the demand, the demand by instant, and whether of cities."""
    from sim.research.demand import gravity_demand, own_demand, read_demand, stations_of
    from sim.research.inputs import load_function, parse_rate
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


def _show(summary: dict[str, Any]) -> None:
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
