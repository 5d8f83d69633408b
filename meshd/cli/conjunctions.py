"""The `meshd conjunctions` command, which lists close approaches and collision probabilities."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Annotated

import typer

from meshd.adapters.terminal import print_json, print_status, print_warning
from meshd.cli.output import Json, format_count, print_table
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.conjunctions.report import Conjunction, SpaceObject
    from meshd.offline_conjunctions import ScreeningReport

DISTANCE_KM = 5.0
"""Default screening distance in kilometres, which CelesTrak's SOCRATES also uses."""

Messages = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[FILE.cdm]...",
        help="CCSDS conjunction data messages in key = value notation or XML, or folders of them.",
    ),
]
Catalog = Annotated[
    list[str] | None,
    typer.Option(
        "--catalog",
        metavar="FILE",
        help="Orbital elements or ephemerides of the objects to screen against each other. Can be "
        "repeated.",
    ),
]
Against = Annotated[
    list[str] | None,
    typer.Option(
        "--against",
        metavar="FILE",
        help="Further objects, such as debris. They are screened against those of --catalog, but "
        "not against each other. Can be repeated.",
    ),
]
Start = Annotated[
    str | None,
    typer.Option(
        "--from",
        help="Start of the screening, as 2026-06-28T12:00:00Z or relative to now, as +0s. "
        "Default: the epoch of the newest orbital elements.",
    ),
]
Span = Annotated[
    str | None,
    typer.Option("--for", help="Length of the screening, such as 90m or 7d. Default: 24h."),
]
Distance = Annotated[
    float | None,
    typer.Option(
        "--within-km",
        help=f"List approaches within this distance, in kilometres. Default: {DISTANCE_KM:g}.",
    ),
]
Radius = Annotated[
    float | None,
    typer.Option(
        "--radius-m",
        help="Hard-body radius for messages: the sum of both objects' radii, in metres. Default: "
        "each message's HBR.",
    ),
]


def conjunctions(
    messages: Messages = None,
    catalog: Catalog = None,
    against: Against = None,
    start: Start = None,
    duration: Span = None,
    distance_km: Distance = None,
    radius_m: Radius = None,
    json: Json = False,
) -> None:
    """List close approaches between satellites, and collision probabilities.

    With --catalog, the command screens orbits for close approaches. Given conjunction data
    messages, it computes each collision probability with Foster's method. Element sets have no
    covariance, so they get no probability. No daemon is needed.

    Example: meshd conjunctions --catalog active.csv --against debris.csv --for 24h

    Example: meshd conjunctions *.cdm --radius-m 20
    """
    if bool(messages) == bool(catalog):
        raise InputError("usage", "give either conjunction data messages or --catalog FILE")
    if messages:
        unused = {"--against": against, "--from": start, "--for": duration}
        _refuse_unused(unused | {"--within-km": distance_km}, "--catalog")
        _assess(messages, radius_m, json)
    elif catalog:
        _refuse_unused({"--radius-m": radius_m}, "conjunction data messages")
        distance_km = DISTANCE_KM if distance_km is None else distance_km
        _screen(catalog, against or [], start, duration or "24h", distance_km, json)


def _refuse_unused(options: dict[str, object], applies_to: str) -> None:
    for name, value in options.items():
        if value is not None:
            raise InputError("usage", f"{name} applies only to {applies_to}")


def _assess(paths: list[str], radius_m: float | None, json: bool) -> None:
    from meshd.offline_conjunctions import assess_files  # imports NumPy and SciPy

    if radius_m is not None and not 0 < radius_m < math.inf:
        raise InputError("usage", "--radius-m must be a positive number of metres")
    found = assess_files(paths, radius_m)
    for each in found:
        for warning in each.warnings:
            print_warning(f"{each.file}: {warning}")
    if json:
        print_json({"conjunctions": found})
        return
    head = ("TCA (UTC)", "OBJECT", "OTHER OBJECT", "MISS", "SPEED", "PROBABILITY")
    print_table(head, [(*_row(each), _format_probability(each)) for each in found], "")


def _screen(
    catalog: list[str],
    against: list[str],
    start: str | None,
    duration: str,
    distance_km: float,
    json: bool,
) -> None:
    from meshd.conjunctions.screening import DISTANCE_KM_MAX  # imports NumPy and SciPy
    from meshd.offline_conjunctions import screen_files
    from meshd.sky.timescale import format_time, parse_duration

    if not 0 < distance_km <= DISTANCE_KM_MAX:
        message = f"--within-km must be more than 0 and at most {DISTANCE_KM_MAX:g}"
        raise InputError("usage", message)
    report = screen_files(catalog, against, start, parse_duration(duration), distance_km)
    for warning in [*report.warnings, *_omissions(report)]:
        print_warning(warning)
    period = {"from": format_time(report.start), "until": format_time(report.end)}
    if json:
        details = ("objects", "conjunctions", "companions", "unscreened", "refused")
        print_json(period | {"within_km": distance_km} | {k: getattr(report, k) for k in details})
        return
    summary = (
        f"{format_count(len(report.conjunctions), 'conjunction')} within {distance_km:g} km among "
        f"{report.objects:,} objects, from {period['from']} until {period['until']}"
    )
    head = ("TCA (UTC)", "OBJECT", "OTHER OBJECT", "MISS", "SPEED")
    print_table(head, [_row(each) for each in report.conjunctions], summary)
    if report.conjunctions:
        print_status(summary)


def _omissions(report: ScreeningReport) -> list[str]:
    """Return a warning for each kind of object or pair that the list of conjunctions leaves out."""
    lines = []
    if report.unscreened:
        lines.append(
            f"not screened for some of the period, for lack of a position: "
            f"{format_count(len(report.unscreened), 'object')}, such as "
            f"{_label(report.unscreened[0])}; --json has them all"
        )
    if report.companions:
        lines.append(
            f"approaches at less than 10 m/s are not listed, which affects "
            f"{format_count(len(report.companions), 'pair')}, such as "
            f"{' and '.join(map(_label, report.companions[0]))}; --json has them all"
        )
    return lines


def _row(conjunction: Conjunction) -> tuple[str, ...]:
    return (
        conjunction.tca,
        _label(conjunction.first),
        _label(conjunction.second),
        f"{conjunction.miss_km:.3f} km",
        f"{conjunction.relative_speed_km_s:.3f} km/s",
    )


def _label(each: SpaceObject) -> str:
    return each.name if each.norad_id is None else f"{each.name} ({each.norad_id})"


def _format_probability(conjunction: Conjunction) -> str | None:
    if conjunction.probability is None:
        return None
    return f"{conjunction.probability:.3e}{' (unreliable)' if conjunction.warnings else ''}"
