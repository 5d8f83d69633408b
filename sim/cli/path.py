"""`meshsim path` exports a path as a trace for emulators; `readback` checks its accuracy."""

from pathlib import Path
from typing import Annotated, Any

import click

from meshd.base.options import Argument, Option
from meshd.base.units import format_rate, parse_rate
from meshd.cli.output import (
    Catalog,
    Constellation,
    Json,
    LinkRules,
    PlanFile,
    Stations,
    print_fields,
)
from meshd.host.adapters.access_files import credits_of
from meshd.host.adapters.terminal import print_line, print_status, working
from meshd.orbits.sky import parse_duration
from protocols.errors import InputError
from protocols.types import MILLISECOND
from sim.cli.options import NoOut
from sim.cli.output import EXIT_UNMET, fail
from sim.cli.studies import (
    Access,
    AccessSeed,
    Length,
    Out,
    RainRules,
    Start,
    StudyCommand,
    format_ranges,
    format_value,
    open_access,
    open_options,
    site_ranges,
    start_study,
)
from sim.report.study_folder import Findings, read_study

End = Annotated[
    str,
    Argument(
        help="Endpoint of the path: a city, a satellite, or LAT,LON in degrees, such as "
        "67.88,21.07."
    ),
]
Step = Annotated[str, Option(help="Time step between rows of the trace.")]
Rate = Annotated[str, Option(help="Maximum data rate of each endpoint, before any rain fade.")]
Loss = Annotated[
    float,
    Option(min=0, max=0.99, help="Fraction of packets lost in each direction: 0.01 is 1 %."),
]
Switch = Annotated[
    str,
    Option(
        help="Duration of the outage, in which all packets are lost, each time an endpoint "
        "switches to another satellite."
    ),
]
Queue = Annotated[int, Option(min=1, help="Queue size at each endpoint, in packets.")]
Formats = Annotated[
    list[str] | None,
    Option(
        "--format",
        help="Emulator to write files for: netem, mahimahi or ns3. Repeatable. Default: all three.",
    ),
]


def path(
    context: click.Context,
    source: End,
    target: End,
    duration: Length = "200s",
    step: Step = "100ms",
    rate: Rate = "100Mbps",
    loss: Loss = 0.0,
    switch: Switch = "0ms",
    queue: Queue = 1000,
    formats: Formats = None,
    access: Access = None,
    seed: AccessSeed = 1,
    rain: RainRules = None,
    at: Start = None,
    constellation: Constellation = None,
    catalog: Catalog = None,
    plan: PlanFile = None,
    stations: Stations = None,
    link: LinkRules = None,
    out: Out = None,
    json: Json = False,
) -> None:
    """Export a path as a trace for netem, Mahimahi and ns-3.

    The trace gives the delay, rate and loss between two endpoints at each time step. The output
    folder also contains files that replay it in each emulator, so that real software can run over
    the path. The delay is the light time alone, unless --access adds that of one user terminal.

    Example: meshsim path London Sydney --constellation starlink-1 --out london

    Example: london/netem.sh --far 'iperf3 -s' iperf3 -c 10.77.0.2
    """
    command = start_study(context)
    command.deliver(_findings(command, context.params), _show_path)


def _findings(command: StudyCommand, options: dict[str, Any]) -> Findings:
    from sim.research.emulators import FORMATS, export_trace
    from sim.research.path_trace import PathModel, trace_findings, trace_path
    from sim.research.rain import ITU, parse_rain
    from sim.research.study import parse_step

    rain = parse_rain(options["rain"])
    switch_ns = parse_duration(options["switch"])
    access = open_access(options["access"])
    rate_bps = parse_rate(options["rate"])
    model = PathModel(rate_bps, options["loss"], switch_ns, rain, access, options["seed"])
    study = command.open((options["source"], options["target"]), options["duration"])
    with working("following the path") as advance:
        trace, timeline = trace_path(study, model, parse_step(options["step"]), advance)
        files = export_trace(trace, study.start, options["formats"] or FORMATS, options["queue"])
    sources = [ITU] * bool(rain) + credits_of(options["access"])
    findings = trace_findings(trace, timeline)
    ranges = site_ranges(access, {f"p{p}": findings.summary[f"rtt_p{p}_ms"] for p in (5, 50, 95)})
    model_used = {"access": options["access"] or None, "range_ms": ranges}
    return findings | files | Findings(model_used, credits=sources)


def _show_path(summary: dict[str, Any]) -> None:
    percentiles = ", ".join(f"p{p} {summary[f'rtt_p{p}_ms']:.1f} ms" for p in (5, 50, 95))
    model = "geometry alone; a real terminal is slower and less steady (see --access)"
    if summary["access"]:
        model = f"geometry and the access profile {summary['access']}"
    rates = (format_rate(1e6 * summary[f"rate_{end}_mbps"], 4) for end in ("min", "max"))
    print_fields(
        [
            ("between", f"{summary['from']} and {summary['to']}"),
            ("steps", f"{summary['steps']:,} of {summary['step_ms']:g} ms"),
            ("path changes", summary["path_changes"]),
            ("round trip", f"{summary['rtt_min_ms']:.2f} to {summary['rtt_max_ms']:.2f} ms"),
            ("percentiles", percentiles),
            *[("range", format_ranges(summary["range_ms"]))] * bool(summary["access"]),
            ("model", model),
            ("rate", " to ".join(rates)),
            ("loss", f"{summary['loss']:.2%}"),
        ]
    )
    if "mahimahi" in summary:
        print_line(summary["mahimahi"])


# --- meshsim readback -----------------------------------------------------------------------------

CORRELATION_MIN = 0.96
"""Correlation of round-trip times that a replay must exceed to pass `meshsim readback`."""


def readback(
    context: click.Context,
    folder: Annotated[Path, Argument(help="Folder written by `meshsim path`.")],
    pings: Annotated[
        Path | None,
        Option(
            help="File with the output of `ping -D` from an emulator. The trace is then compared "
            "with these pings instead of simulated ones."
        ),
    ] = None,
    out: Out = None,
    no_out: NoOut = False,
    json: Json = False,
) -> None:
    """Check how accurately a path trace reproduces round-trip times.

    The command simulates pings twice, over the exported trace and over the constellation it came
    from, and compares the round-trip times. Pings close to a jump in the delay are reported
    separately.

    Exit status: 0 if the remaining round-trip times correlate above 0.96, or are constant;
    otherwise 1.

    Example: meshsim readback london

    Example: meshsim readback london --pings pings.txt
    """
    command = start_study(context)
    findings = _read_back(folder, pings)
    command.deliver(findings, _show_readback)
    if findings.summary["correlation"] <= CORRELATION_MIN:
        fail(f"the correlation is not above {CORRELATION_MIN}", EXIT_UNMET)


def _read_back(folder: Path, pings: Path | None) -> Findings:
    """Compare the trace in `folder` with simulated pings, or with the `ping -D` log `pings`."""
    from sim.research.measurements import read_measurements
    from sim.research.path_trace import TRACE_FILE, read_trace
    from sim.research.readback import against_pings, read_back

    record = read_study(folder)
    if record.study != "path":
        raise InputError("no-run", f"{folder} holds no trace; `meshsim path` makes one")
    options = record.options
    trace = read_trace(folder / TRACE_FILE)
    if pings is not None:
        measured = read_measurements(pings)
        print_status(*(f"meshsim: warning: {pings}: {note}" for note in measured.notes))
        return against_pings(trace, measured)
    if options.get("access"):
        message = f"{folder} was made with --access, but simulated pings check geometry alone"
        raise InputError("bad-options", f"{message}: give --pings, or export without --access")
    ends = (options["source"], options["target"])
    duration = f"{trace.length_ns // MILLISECOND}ms"
    with working("pinging") as advance:
        return read_back(open_options(options, ends, duration), trace, advance)


def _show_readback(summary: dict[str, Any]) -> None:
    answered = (
        f"{summary['answered_in_both']:,} in both, {summary['answered_in_one']:,} in one alone"
    )
    steady, of_all = (
        format_value(summary[n], digits=4) for n in ("correlation", "correlation_of_all")
    )
    off = f"{summary['off_median_ms']:.3f} ms at the median, {summary['off_max_ms']:.3f} ms at most"
    print_fields(
        [
            ("compared", " and ".join(summary["compared"]).lower()),
            ("pings", f"{summary['pings']:,}; answered: {answered}"),
            ("correlation", f"{steady}; {of_all} with the {summary['near_jumps']:,} near jumps"),
            ("difference", off),
            *(
                [("first ping", f"fits best at {summary['lag_s']:g} s")]
                if "lag_s" in summary
                else ()
            ),
        ]
    )
