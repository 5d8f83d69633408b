"""The `meshd conjunctions` command, which lists close approaches and collision probabilities."""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from meshd.base.options import Argument, Option
from meshd.cli.outage import Operator, known_outages
from meshd.cli.output import Home, Json, format_count, print_table
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_json, print_status, print_warning
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.cli.conjunction_outages import Pauses
    from meshd.host.offline_conjunctions import ScreeningReport
    from meshd.queries.conjunctions.report import Conjunction, SpaceObject

DISTANCE_KM = 5.0
"""Default screening distance in kilometres, which CelesTrak's SOCRATES also uses."""

PROBABILITY = 1e-4
"""Default collision probability from which an outage is planned: NASA's threshold for action."""

MISS_KM = 1.0
"""Default miss distance in kilometres up to which an outage is planned."""

Messages = Annotated[
    list[str] | None,
    Argument(
        metavar="[FILE.cdm]...",
        help="CCSDS conjunction data messages in key = value notation or XML, or folders of them.",
    ),
]
Catalog = Annotated[
    list[str] | None,
    Option(
        "--catalog",
        metavar="FILE",
        help="Orbital elements or ephemerides of the objects to screen against each other. Can be "
        "repeated.",
    ),
]
Against = Annotated[
    list[str] | None,
    Option(
        "--against",
        metavar="FILE",
        help="Further objects, such as debris. They are screened against those of --catalog, but "
        "not against each other. Can be repeated.",
    ),
]
Start = Annotated[
    str | None,
    Option(
        "--at",
        help="Start of the screening, as 2026-06-28T12:00:00Z or relative to now, as +0s. "
        "Default: the epoch of the newest orbital elements, or with --schedule the mesh's time.",
    ),
]
Span = Annotated[
    str | None,
    Option("--for", help="Length of the screening, such as 90m or 7d. Default: 24h."),
]
Distance = Annotated[
    float | None,
    Option(
        "--within-km",
        help=f"List approaches within this distance, in kilometres. Default: {DISTANCE_KM:g}.",
    ),
]
Radius = Annotated[
    float | None,
    Option(
        "--radius-m",
        help="Hard-body radius for messages: the sum of both objects' radii, in metres. Default: "
        "each message's own.",
    ),
]
Schedule = Annotated[
    bool,
    Option(
        "--schedule", help="Plan an outage of each node around its risky approaches. Needs --pause."
    ),
]
Pause = Annotated[
    str | None,
    Option("--pause", help="Length of each outage, centred on the approach, such as 10m."),
]
Probability = Annotated[
    float | None,
    Option(
        "--above-probability",
        help=f"Schedule messages with at least this probability. Default: {PROBABILITY:g}.",
    ),
]
Miss = Annotated[
    float | None,
    Option(
        "--below-km",
        help="Schedule the approaches of --catalog with at most this miss distance, in kilometres. "
        f"Default: {MISS_KM:g}.",
    ),
]
LasersOnly = Annotated[
    bool, Option("--lasers-only", help="Schedule outages of the laser links alone.")
]


def conjunctions(
    messages: Messages = None,
    catalog: Catalog = None,
    against: Against = None,
    start: Start = None,
    duration: Span = None,
    distance_km: Distance = None,
    radius_m: Radius = None,
    schedule: Schedule = False,
    pause: Pause = None,
    probability: Probability = None,
    miss_km: Miss = None,
    lasers_only: LasersOnly = False,
    operator: Operator = None,
    home: Home = None,
    json: Json = False,
) -> None:
    """List close approaches between satellites, and collision probabilities.

    With --catalog, the command screens orbits for close approaches. Given conjunction data
    messages, it computes each collision probability with Foster's method. Element sets have no
    covariance, so they get no probability. Only --schedule needs a daemon.

    Example: meshd conjunctions --catalog active.csv --against debris.csv --for 24h

    Example: meshd conjunctions *.cdm --radius-m 20 --schedule --pause 10m
    """
    if bool(messages) == bool(catalog):
        raise InputError("usage", "give either conjunction data messages or --catalog FILE")
    if not schedule:
        unused = {"--pause": pause, "--above-probability": probability, "--below-km": miss_km}
        others = {"--lasers-only": lasers_only or None, "--operator": operator}
        _refuse_unused({**unused, **others}, "--schedule")
    if messages:
        period = {"--against": against, "--at": start, "--for": duration}
        _refuse_unused(period | {"--within-km": distance_km, "--below-km": miss_km}, "--catalog")
        probability = PROBABILITY if probability is None else probability
    else:
        radius = {"--radius-m": radius_m, "--above-probability": probability}
        _refuse_unused(radius, "conjunction data messages")
        miss_km = MISS_KM if miss_km is None else miss_km
    threshold = probability, miss_km
    pauses = _pauses(home, operator, threshold, pause, lasers_only) if schedule else None
    if messages:
        _assess(messages, radius_m, pauses, json)
    elif catalog:
        distance_km = max(DISTANCE_KM, miss_km or 0) if distance_km is None else distance_km
        _screen(catalog, against or [], (start, duration or "24h"), distance_km, pauses, json)


def _pauses(
    home: Path | None,
    operator: Path | None,
    threshold: tuple[float | None, float | None],
    pause: str | None,
    lasers_only: bool,
) -> Pauses:
    """Check the options of `--schedule` and its daemon, before a screening takes minutes."""
    from meshd.cli.conjunction_outages import Pauses, parse_pause
    from meshd.queries.conjunctions.pauses import Threshold

    probability, miss_km = threshold
    if probability is not None and not 0 <= probability <= 1:
        raise InputError("usage", "--above-probability must be from 0 to 1, such as 1e-4")
    if miss_km is not None and not 0 < miss_km < math.inf:
        raise InputError("usage", "--below-km must be a positive number of kilometres")
    pauses = Pauses(Client(home), operator, Threshold(*threshold), parse_pause(pause), lasers_only)
    known_outages(pauses.client)
    return pauses


def _finish(found: list[Conjunction], pauses: Pauses | None, answer: dict[str, Any] | None) -> None:
    """Plan the outages that `--schedule` asks for, and print `answer` if JSON is wanted."""
    if pauses is None:
        if answer is not None:
            print_json(answer)
        return
    from meshd.cli.conjunction_outages import check_decisions, print_decisions, schedule

    decisions = schedule(found, pauses)
    if answer is None:
        print_decisions(decisions)
    else:
        print_json(answer | {"schedule": decisions})
    check_decisions(decisions)


def _refuse_unused(options: Mapping[str, object], applies_to: str) -> None:
    for name, value in options.items():
        if value is not None:
            raise InputError("usage", f"{name} applies only to {applies_to}")


def _assess(paths: list[str], radius_m: float | None, pauses: Pauses | None, json: bool) -> None:
    from meshd.host.offline_conjunctions import assess_files  # imports NumPy and SciPy

    if radius_m is not None and not 0 < radius_m < math.inf:
        raise InputError("usage", "--radius-m must be a positive number of metres")
    found = assess_files(paths, radius_m)
    for each in found:
        for warning in each.warnings:
            print_warning(f"{each.file}: {warning}")
    if json:
        _finish(found, pauses, {"conjunctions": found})
        return
    head = ("TCA (UTC)", "OBJECT", "OTHER OBJECT", "MISS", "SPEED", "PROBABILITY")
    print_table(head, [(*_row(each), _format_probability(each)) for each in found], "")
    _finish(found, pauses, None)


def _screen(
    catalog: list[str],
    against: list[str],
    span: tuple[str | None, str],
    distance_km: float,
    pauses: Pauses | None,
    json: bool,
) -> None:
    from meshd.base.units import parse_duration
    from meshd.host.offline_conjunctions import screen_files
    from meshd.orbits.sky.timescale import format_time
    from meshd.queries.conjunctions.screening import DISTANCE_KM_MAX  # imports NumPy and SciPy

    if not 0 < distance_km <= DISTANCE_KM_MAX:
        message = f"--within-km must be more than 0 and at most {DISTANCE_KM_MAX:g}"
        raise InputError("usage", message)
    start, duration = span
    if pauses is not None:
        if (pauses.threshold.miss_km or 0) > distance_km:
            raise InputError("usage", "--below-km must not be more than --within-km")
        start = start or known_outages(pauses.client)["now"]
    report = screen_files(catalog, against, start, parse_duration(duration), distance_km)
    for warning in [*report.warnings, *_omissions(report)]:
        print_warning(warning)
    period = {"from": format_time(report.start), "until": format_time(report.end)}
    if json:
        details = ("objects", "conjunctions", "companions", "unscreened", "refused")
        answer = period | {"within_km": distance_km} | {k: getattr(report, k) for k in details}
        _finish(report.conjunctions, pauses, answer)
        return
    summary = (
        f"{format_count(len(report.conjunctions), 'conjunction')} within {distance_km:g} km among "
        f"{report.objects:,} objects, from {period['from']} until {period['until']}"
    )
    head = ("TCA (UTC)", "OBJECT", "OTHER OBJECT", "MISS", "SPEED")
    print_table(head, [_row(each) for each in report.conjunctions], summary)
    if report.conjunctions:
        print_status(summary)
    _finish(report.conjunctions, pauses, None)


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
