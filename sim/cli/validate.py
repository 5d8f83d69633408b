"""`meshsim validate`: compares measured round-trip times with the model's predictions."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.adapters.terminal import print_line, working
from meshd.cli.output import Catalog, Constellation, LinkRules, print_fields
from meshd.sky import format_time, parse_time
from meshd.sky.places import point_of
from protocols.errors import InputError
from protocols.types import HOUR, SECOND
from sim.cli.options import JsonOption
from sim.cli.studies import Gateways, NoOut, Out, StudyCommand, format_value, studying
from sim.report.study_folder import Findings

File = Annotated[
    Path,
    typer.Argument(
        help="File of measured round-trip times from LENS, RIPE Atlas, WetLinks, irtt or `ping "
        "-D`. The format is detected automatically."
    ),
]
Terminal = Annotated[
    str,
    typer.Option(
        help="Location of the user terminal that took the measurements: a city, or LAT,LON in "
        "degrees, such as 48.46,-123.31."
    ),
]
Pop = Annotated[
    str,
    typer.Option(
        help="Location of the terminal's point of presence (PoP): a city, or LAT,LON in degrees."
    ),
]
Server = Annotated[
    str | None,
    typer.Option(
        help="Location of the server that was probed: a city, or LAT,LON in degrees. Default: the "
        "point of presence."
    ),
]
Series = Annotated[
    str | None,
    typer.Option(help="Name of the probe, target or hop to use, if the file contains several."),
]
From = Annotated[
    str | None,
    typer.Option(
        "--at",
        help="Start of the comparison: a time, or an offset from the first probe such as +2h. "
        "Default: the first probe.",
    ),
]
Span = Annotated[
    str | None,
    typer.Option(
        "--for",
        help="Time span to compare, such as 30m. Default: up to the last probe, but at most 6 "
        "hours.",
    ),
]

SPAN_NS = 6 * HOUR
"""Longest span of measurements that is compared if `--for` is not given."""


def validate(
    context: typer.Context,
    file: File,
    terminal: Terminal,
    pop: Pop,
    server: Server = None,
    series: Series = None,
    at: From = None,
    duration: Span = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    stations: Gateways = None,
    link: LinkRules = None,
    out: Out = None,
    no_out: NoOut = False,
    json: JsonOption = False,
) -> None:
    """Compare measured round-trip times with predicted ones.

    The command also explains which effects the model lacks, and how large they are in the data.
    Without --stations, it assumes a single gateway at the point of presence (PoP).

    Example: meshsim validate ping.txt --terminal 48.5,-123.3 --pop Seattle --catalog day.tle
    """
    with studying(context) as command:
        command.deliver(_findings(command, context.params), _show)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from sim.research import validation
    from sim.research.measurements import read_measurements

    terminal = point_of(options["terminal"])
    onwards = [point_of(options[name]) for name in ("pop", "server") if options[name]]
    with working("reading round trips"):
        measured = read_measurements(Path(options["file"]), options["series"])
    first, last = (measured.sent_at[[0, -1]] // SECOND * SECOND).tolist()
    start = parse_time(options["at"], first) if options["at"] else first
    if start > last:
        raise InputError("bad-window", f"--at is after the last probe, at {format_time(last)}")
    duration = options["duration"] or f"{min(last - start + SECOND, SPAN_NS) // SECOND}s"
    study = command.open((), duration, start)
    assumed = {"gateway_at_pop": not study.sky.stations, "preset": bool(options["constellation"])}
    if assumed["gateway_at_pop"]:
        study = study.with_stations(onwards[:1])
    with working("predicting round trips") as advance:
        findings = validation.validate(study, measured, terminal, onwards, advance)
    span = {"from": format_time(study.start), "until": format_time(study.end)}
    lacks = list(_lacks(findings.summary, **assumed))
    return findings | Findings({**span, "notes": measured.notes, "lacks": lacks})


def _lacks(summary: dict[str, Any], *, gateway_at_pop: bool, preset: bool) -> Iterator[str]:
    """Yield a finding for each effect that the model lacks, with its measured size if known.

    The "floor" is the minimum round-trip time in a 15 s slot.

    Args:
        gateway_at_pop: No gateways were given, so one was assumed at the point of presence.
        preset: The orbits came from a preset instead of a catalogue of real satellites.
    """
    if summary["unexplained_ms"] > 0:
        yield (
            f"Ground and radio: the floor is {summary['unexplained_ms']:.1f} ms above the light "
            "time. The model has no radio framing or processing delay, and assumes straight fibre "
            "from gateway to PoP."
        )
    if below := summary["slots_below_quickest"]:
        yield (
            f"A shorter path: in {below:,} of the slots the floor is below the quickest path "
            "in this constellation. Check the places, and name nearer gateways or more shells."
        )
    if gateway_at_pop:
        yield "Gateways: one was assumed at the PoP. Name the real ones with --stations."
    yield (
        f"Queues: the median is {summary['waiting_ms']:.1f} ms above the floor. The model has no "
        "other users, and no wait for a grant to send."
    )
    yield f"Scheduling in 15 s slots: {_scheduling(summary['scheduling'])}."
    if summary["floor_step_ms"] == summary["floor_step_ms"]:
        yield (
            f"Choice of satellite: the floor moves by {summary['floor_step_ms']:.1f} ms from slot "
            f"to slot, the prediction by {summary['predicted_step_ms']:.1f} ms."
        )
    if preset:
        yield "Orbits: a preset only approximates the real orbits. Use --catalog with that day's."


def _scheduling(peaks: dict[str, Any] | None) -> str:
    """Describe the moments within the 15 s slot at which delay and loss peak."""
    if peaks is None:
        return "too few probes, or too coarse times, to see it"
    seen = []
    if peak := peaks["delay"]:
        longer_ms = peak["value"] - peak["usual"]
        seen.append(f"at second {peak['second']:g} round trips are {longer_ms:.1f} ms longer")
    if peak := peaks["loss"]:
        seen.append(f"at second {peak['second']:g} {peak['value']:.0%} are lost")
    return ", and ".join(seen) or "no part of the slot stands out in this file"


def _show(summary: dict[str, Any]) -> None:
    def ms(name: str) -> str:
        return f"{summary[f'{name}_ms']:7.1f} ms"

    outside = summary["probes_outside"]
    more = f"; {outside:,} more lie outside --at and --for" if outside else ""
    print_fields(
        [
            ("format", summary["format"]),
            *(("note", note) for note in summary["notes"]),
            ("span", f"{summary['from']} to {summary['until']}"),
            ("probes", f"{summary['probes']:,}, {summary['loss']:.2%} lost{more}"),
            (
                "slots",
                f"{summary['slots']:,}, and {summary['slots_without_path']:,} without a path",
            ),
            ("predicted", f"{ms('predicted')}, of which {ms('fibre').strip()} in fibre"),
            ("measured floor", ms("floor")),
            ("measured median", ms("median")),
            (
                "correlation",
                f"{format_value(summary['correlation'], digits=2)} of floor and prediction",
            ),
        ]
    )
    print_line("", "What the model lacks:", *(f"- {line}" for line in summary["lacks"]))
