"""`meshsim validate`: compares measured round-trip times or temperatures with predictions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
from msgspec.structs import asdict

from meshd.base.options import Argument, Option
from meshd.base.units import format_rate
from meshd.cli.output import Catalog, Constellation, Json, LinkRules, print_fields, print_table
from meshd.host.adapters.access_files import credits_of, format_access, read_access
from meshd.host.adapters.craft_files import read_craft_file
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import print_line, print_status, working
from meshd.orbits.sky import format_time, parse_time
from meshd.orbits.sky.places import point_of
from protocols.errors import InputError
from protocols.types import HOUR, SECOND
from sim.cli.options import NoOut
from sim.cli.studies import (
    Access,
    AccessSeed,
    Gateways,
    Out,
    StudyCommand,
    format_ranges,
    format_value,
    open_access,
    site_ranges,
    start_study,
    warn_of_wrong_path,
)
from sim.cli.validate_craft import CRAFT_OPTIONS, craft_findings, show_craft
from sim.report.study_folder import Findings

if TYPE_CHECKING:
    from meshd.orbits.contacts.access_profile import AccessProfile
    from sim.research.validation import Observation

File = Annotated[
    list[Path],
    Argument(
        help="File of measured round-trip times: any table with a time and a round trip, or "
        "a file of `ping -D`, irtt, LENS, RIPE Atlas, WetLinks or starlink-grpc-tools. "
        "With --craft, one table of time, load and temperature for each run."
    ),
]
Terminal = Annotated[
    str | None,
    Option(
        help="Location of the user terminal that took the measurements: a city, or LAT,LON in "
        "degrees, such as 48.46,-123.31. Required for round trips."
    ),
]
Pop = Annotated[
    str | None,
    Option(
        help="Location of the terminal's point of presence (PoP): a city, or LAT,LON in degrees. "
        "Required for round trips."
    ),
]
Server = Annotated[
    str | None,
    Option(
        help="Location of the server that was probed: a city, or LAT,LON in degrees. Default: the "
        "point of presence."
    ),
]
Series = Annotated[
    str | None,
    Option(help="Name of the probe, target or hop to use, if the file contains several."),
]
ColumnNames = Annotated[
    str | None,
    Option(
        "--columns",
        metavar="TIME,RTT",
        help="Columns of a table that hold the time and the round trip, by name or by number from "
        "1, with a unit if it is not ms: 1,3 or sent,delay:us. With --craft, those of the time, "
        "the load and the temperature: 1,5:mA,2. Default: detected.",
    ),
]
Fit = Annotated[
    Path | None,
    Option(
        metavar="FILE.toml",
        help="Fit an access profile to the measurements and write it to this file, for --access. "
        "A second fit, to the first half alone, is tested on the second half. With --craft, fit a "
        "spacecraft, and predict each run from the others.",
    ),
]
Capacity = Annotated[
    Path | None,
    Option(
        metavar="TRACE",
        help="Make --fit also fit the variation of the data rate to this trace of a link's "
        "capacity, in Mahimahi's format or as a trace.csv.",
    ),
]
Craft = Annotated[
    str | None,
    Option(
        metavar="FILE|NAME",
        help="Compare temperatures instead of round trips, with those of this spacecraft: a file, "
        "or a built-in one such as cubesat.",
    ),
]
Volts = Annotated[
    float | None,
    Option(help="Supply voltage of the computer, if the load for --craft is a current."),
]
From = Annotated[
    str | None,
    Option(
        "--at",
        help="Start of the comparison: a time, or an offset from the first probe such as +2h. "
        "Default: the first probe.",
    ),
]
Span = Annotated[
    str | None,
    Option(
        "--for",
        help="Time span to compare, such as 30m. Default: up to the last probe, but at most 6 "
        "hours.",
    ),
]

SPAN_NS = 6 * HOUR
"""Longest span of measurements that is compared if `--for` is not given."""

OUTAGES_SHOWN = 5
"""Number of the longest outages that are printed. `outages.csv` and `--json` have all."""

ERRORS_MAX = {"p5": 0.1, "p50": 0.15, "p95": 0.3}
"""Relative error of each percentile beyond which an access profile is reported not to fit."""


def validate(
    context: click.Context,
    file: File,
    terminal: Terminal = None,
    pop: Pop = None,
    server: Server = None,
    series: Series = None,
    columns: ColumnNames = None,
    fit: Fit = None,
    capacity: Capacity = None,
    access: Access = None,
    seed: AccessSeed = 1,
    at: From = None,
    duration: Span = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    stations: Gateways = None,
    link: LinkRules = None,
    craft: Craft = None,
    volts: Volts = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Compare measured round trips or temperatures with predicted ones.

    For round trips, the command also explains which effects the model lacks, and how large they
    are. Without --stations, it assumes a single gateway at the point of presence (PoP).

    Example: meshsim validate ping.txt --terminal 48.5,-123.3 --pop Seattle --catalog day.tle

    Example: meshsim validate ping.txt --terminal Oslo --pop London --catalog day.tle --fit my.toml

    Example: meshsim validate idle.csv busy.csv --craft cubesat --fit mine.toml
    """
    _check_options(context)
    if craft is None:
        context.params["file"] = str(file[0])  # study.json records one file, not a list
    command = start_study(context)
    if craft is None:
        command.deliver(_findings(command, context.params), _show)
    else:
        command.deliver(craft_findings(context.params), show_craft)


def _check_options(context: click.Context) -> None:
    """Check that the options are all for round trips or all for temperatures."""
    options = context.params
    if options["craft"] is not None:
        for each in context.command.params:
            value = options.get(str(each.name))
            if each.name not in CRAFT_OPTIONS and value not in (None, (), [], each.default):
                raise InputError("bad-options", f"{each.opts[0]} has no effect with --craft")
        if options["fit"]:
            _check_target(Path(options["fit"]), "--fit", read_craft_file, "a spacecraft")
    elif not (options["terminal"] and options["pop"]):
        message = "give --terminal and --pop for round trips, or --craft for temperatures"
        raise InputError("usage", message)
    elif len(options["file"]) > 1 or options["volts"] is not None:
        raise InputError("usage", "several files and --volts are only for --craft")


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from sim.research import validation
    from sim.research.measurements import read_measurements

    _check_fit(options)
    profile = open_access(options["access"])
    terminal = point_of(options["terminal"])
    onwards = [point_of(options[name]) for name in ("pop", "server") if options[name]]
    with working("reading round trips"):
        measured = read_measurements(Path(options["file"]), options["series"], options["columns"])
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
        observed = validation.observe(study, measured, terminal, onwards, advance)
    span = {"from": format_time(study.start), "until": format_time(study.end)}
    fitted = Findings({})
    if options["fit"]:
        profile, fitted = _fit(observed, options, span)
    findings = validation.validate(observed, profile, options["seed"])
    lacks = list(_lacks(findings.summary, profile, **assumed))
    summary: dict[str, Any] = {
        **span,
        "notes": measured.notes,
        "access": profile and asdict(profile),
    }
    predicted = {name: row["predicted_ms"] for name, row in findings.summary["percentiles"].items()}
    summary["range_ms"] = site_ranges(profile, predicted)
    sources = credits_of(options["access"])
    return findings | fitted | Findings({**summary, "lacks": lacks}, credits=sources)


def _check_fit(options: dict[str, Any]) -> None:
    if options["fit"] and options["access"]:
        raise InputError("bad-options", "give --fit or --access, not both")
    if options["fit"]:
        check_profile_path(Path(options["fit"]), "--fit")
    elif options["capacity"]:
        raise InputError("bad-options", "--capacity adds a data rate to a fit: give --fit too")


def check_profile_path(path: Path, option: str) -> None:
    """Check before any work that an option can write its file, and would replace only a profile."""
    _check_target(path, option, read_access, "an access profile")


def _check_target(path: Path, option: str, read: Callable[[str], object], kind: str) -> None:
    """Check that `path` is a new TOML file, or one that `read` accepts as a file of this kind."""
    if path.suffix.lower() != ".toml" or not path.expanduser().parent.is_dir():
        raise InputError(
            "bad-options", f"{option} needs a .toml file in an existing folder: {path}"
        )
    if path.expanduser().exists() and path.expanduser().stat().st_size:
        try:
            read(str(path))
        except InputError:
            message = f"{path} exists and is not {kind}: give {option} another name"
            raise InputError("bad-options", message) from None


def write_profile(path: Path, profile: AccessProfile, origin: Iterable[str]) -> None:
    """Write a profile below comments on its origin, and warn if it was fitted to a wrong path."""
    path = path.expanduser()
    write_file(path, [format_access(profile, origin).encode()])
    print_status(f"access profile: {path}")
    warn_of_wrong_path(profile, str(path))


def _fit(
    observed: Observation, options: dict[str, Any], span: dict[str, str]
) -> tuple[AccessProfile, Findings]:
    """Fit a profile to all probes, write it, and test the method on the second half of them."""
    import numpy as np

    from sim.emulator.measured import read_link_trace
    from sim.research.access_fit import fit_access, fit_rate
    from sim.research.access_report import held_out

    measured = observed.measured
    with working("fitting an access profile"):
        profile = fit_access(measured, observed.geometry_ms, options["seed"])
        findings = held_out(measured, observed.geometry_ms, options["seed"])
    origin = [
        f"Fitted to {measured.sent_at.size:,} probes of {Path(options['file']).name},",
        f"from {span['from']} to {span['until']}.",
    ]
    if options["capacity"]:
        capacity = Path(options["capacity"])
        trace = read_link_trace(capacity)
        profile, peak_bps = fit_rate(profile, np.array(trace.rates_bps), trace.rate_step_ns)
        origin.append(
            f"The rate is fitted to {capacity.name}, which peaks at {format_rate(peak_bps, 3)}."
        )
    write_profile(Path(options["fit"]), profile, origin)
    return profile, findings


def _lacks(
    summary: dict[str, Any], profile: AccessProfile | None, *, gateway_at_pop: bool, preset: bool
) -> Iterator[str]:
    """Yield a finding for each effect that the model lacks, with its measured size if known.

    The "floor" is the minimum round-trip time in a 15 s slot.

    Args:
        gateway_at_pop: No gateways were given, so one was assumed at the point of presence.
        preset: The orbits came from a preset instead of a catalogue of real satellites.
    """
    if above := summary["slots_below_prediction"]:
        by_ms = -summary["unexplained_ms"]
        mean = f", by {by_ms:.1f} ms on average over all" if by_ms > 0 else ""
        yield (
            f"Too long a path: the prediction is above the measured floor in {above:,} of "
            f"{summary['slots']:,} slots{mean}. An access profile can only add delay."
        )
    if below := summary["slots_below_quickest"]:
        yield (
            f"A shorter path: in {below:,} of the slots the floor is below the quickest path "
            "in this constellation. Check the places, and name nearer gateways or more shells."
        )
    if gateway_at_pop:
        yield "Gateways: one was assumed at the PoP. Name the real ones with --stations."
    yield from _lacks_of_geometry(summary) if profile is None else _lacks_of_profile(summary)
    if summary["floor_step_ms"] == summary["floor_step_ms"]:
        yield (
            f"Choice of satellite: the floor moves by {summary['floor_step_ms']:.1f} ms from slot "
            f"to slot, geometry by {summary['predicted_step_ms']:.1f} ms."
            + (" The profile adds such steps at random, not by route." if profile else "")
        )
    if preset:
        yield "Orbits: a preset only approximates the real orbits. Use --catalog with that day's."


def _lacks_of_geometry(summary: dict[str, Any]) -> Iterator[str]:
    if summary["unexplained_ms"] > 0:
        yield (
            f"Ground and radio: the floor is {summary['unexplained_ms']:.1f} ms above the light "
            "time. Geometry has no radio framing or processing delay, and assumes straight fibre "
            "from gateway to PoP."
        )
    yield (
        f"Queues: a slot's median is {summary['waiting_ms']:.1f} ms above its floor. Geometry has "
        "no other users, and no wait for a grant to send."
    )
    yield f"Scheduling in 15 s slots: {_scheduling(summary['scheduling'])}."
    yield "An access model: --access starlink adds these effects, and --fit my.toml fits them."


def _lacks_of_profile(summary: dict[str, Any]) -> Iterator[str]:
    errors = {name: summary["percentiles"][name]["error"] for name in ERRORS_MAX}
    if misses := [f"{p} by {e:+.0%}" for p, e in errors.items() if abs(e) > ERRORS_MAX[p]]:
        yield f"A profile that fits this link: the prediction misses {' and '.join(misses)}."
    yield "Single pings: the profile predicts their distribution, not when a given one is slow."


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

    loss = f"{summary['loss']:.2%} lost" if summary["loss"] >= 0 else "loss not recorded"
    outside = summary["probes_outside"]
    more = f"; {outside:,} more lie outside --at and --for" if outside else ""
    print_fields(
        [
            ("format", summary["format"]),
            *(("note", note) for note in summary["notes"]),
            ("span", f"{summary['from']} to {summary['until']}"),
            ("probes", f"{summary['probes']:,}, {loss}{more}"),
            *_outage_fields(summary),
            (
                "slots",
                f"{summary['slots']:,}, and {summary['slots_without_path']:,} without a path",
            ),
            (
                "predicted",
                f"{ms('predicted')} by geometry, of which {ms('fibre').strip()} in fibre",
            ),
            ("measured floor", ms("floor")),
            ("measured median", ms("median")),
            (
                "correlation",
                f"{format_value(summary['correlation'], digits=2)} of floor and prediction",
            ),
        ]
    )
    print_line("", "With the access profile:" if summary["access"] else "By geometry alone:")
    _show_percentiles(summary["percentiles"])
    if summary["access"]:
        print_line(f"Range between sites: {format_ranges(summary['range_ms'])}.")
    if summary.get("held_out"):
        print_line("", "Fitted to the first half only, and tested on the second:")
        _show_percentiles(summary["held_out"])
        print_line("This is no test of other days or sites: `meshsim crossvalidate` makes one.")
    elif "held_out" in summary:
        print_line("", "The halves have too few probes to test a fit of one on the other.")
    print_line("", "What the model lacks:", *(f"- {line}" for line in summary["lacks"]))


def _outage_fields(summary: dict[str, Any]) -> Iterator[tuple[str, str]]:
    outages = sorted(summary["outages"], key=lambda outage: -outage["length_s"])
    total_s = sum(outage["length_s"] for outage in outages)
    longest = f"; the longest {OUTAGES_SHOWN}:" if len(outages) > OUTAGES_SHOWN else ""
    none = "none" if summary["loss"] >= 0 else "not recorded"
    yield "outages", f"{len(outages):,}, {total_s:,.1f} s in all{longest}" if outages else none
    for outage in outages[:OUTAGES_SHOWN]:
        more = " or more, at an end of the span" if outage["open"] else ""
        yield "", f"{outage['from']} for {outage['length_s']:,.1f} s{more}"
    if summary["gaps"]:
        gaps = f"{summary['gaps']:,} without any probe, {summary['gaps_s']:,.1f} s in all"
        yield "gaps", f"{gaps}; they may be outages, but do not count as loss"


def _show_percentiles(percentiles: dict[str, dict[str, float]]) -> None:
    """Print a table with a row for each percentile: times in ms, and relative differences."""
    keys = list(percentiles["p50"])
    head = ["PERCENTILE", *(key.removesuffix("_ms").replace("_", " ").upper() for key in keys)]
    rows = [
        (name, *(f"{row[k]:.1f} ms" if k.endswith("_ms") else f"{row[k]:+.0%}" for k in keys))
        for name, row in percentiles.items()
    ]
    print_table(head, rows, "")
