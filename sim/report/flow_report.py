"""The parts of a report that only the emulator has: plots of its flows, and its programs."""

from html import escape
from math import nan

from protocols.types import SECOND
from sim.outcomes.flows import RATE, busiest_flows, flow_name, path_changes
from sim.outcomes.outcome import Outcome, ProgramOutcome
from sim.report import html
from sim.report.plotting import (
    GREY,
    SERIES,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    cap_note,
    legend,
    sentences,
)
from sim.report.run_folder import PROGRAMS_FOLDER
from sim.report.time_plots import LINES_MAX, SampleSeries, draw_intervals, draw_timeline

OUTPUT_BYTES_MAX = 20_000
"""Maximum amount of one program's output that the report shows. It shows the end."""

MINOR_SHARE = 0.05
"""Share of the opposite flow's traffic below which a flow counts as acknowledgements."""

_PLOTS = {
    "throughput_mbps": ("Throughput", "Mb/s", "Rate at which IP packets arrived, with headers."),
    "rtt_ms": ("Round trip", "ms", "Mean delay there and back, including queues."),
    "queue_ms": ("Queue", "ms", "Longest wait of a packet in one queue."),
}
"""The title, unit and caption of the plot of each metric that is sampled for each flow."""

_SIZE = FigureSize(9.6, 2.7)
"""Size of the plots, which span the page so that their time axes line up."""


def flow_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """Return the plots of throughput, round trip, queue and lateness over time."""
    plots = [_flow_plot(outcome, series, clock, metric) for metric in _PLOTS if metric in series]
    late = series.get("late_ms", {}).get("", ())

    def paint(axes: Axes) -> None:
        draw_intervals(axes, clock, late, series, color=GREY)
        draw_timeline(axes, clock, outcome, "ms")
        axes.set_ylim(bottom=0)

    caption = (
        "Longest time by which this computer read or wrote a packet later than the model asks. "
        "The metrics late_ms count only the writing."
    )
    lateness = Plot("late_ms", "Lateness of the emulator", caption, paint, _SIZE, wide=True)
    return [*plots, lateness] if late else plots


def _plotted_flows(outcome: Outcome) -> list[str]:
    """Return the flows, busiest first, without those that only acknowledge another."""
    totals = busiest_flows(outcome.samples)
    opposite = {
        flow_name(each.source, each.destination): flow_name(each.destination, each.source)
        for each in outcome.paths
    }
    return [
        flow
        for flow, total in totals.items()
        if total >= MINOR_SHARE * totals.get(opposite.get(flow, ""), 0.0)
    ]


def _flow_plot(outcome: Outcome, series: SampleSeries, clock: TimeAxis, metric: str) -> Plot:
    title, unit, caption = _PLOTS[metric]
    flows = _plotted_flows(outcome)

    def paint(axes: Axes) -> None:
        changes = list(path_changes(outcome.paths))
        idle = 0.0 if metric == RATE else nan
        for flow, colour in zip(sorted(flows[:LINES_MAX]), SERIES, strict=False):
            samples = series[metric].get(flow, ())
            label = flow.replace(">", " → ")
            draw_intervals(axes, clock, samples, series, idle, color=colour, label=label)
            for each in changes:
                if flow_name(each.source, each.destination) == flow:
                    axes.axvline(clock.after(each.begin), color=colour, linestyle=":", linewidth=1)
            drops = [clock.after(each.at) for each in series.get("dropped", {}).get(flow, ())]
            cross = {"linestyle": "none", "marker": "x", "markersize": 4, "color": colour}
            axes.plot(drops, [0.98] * len(drops), transform=axes.get_xaxis_transform(), **cross)
        draw_timeline(axes, clock, outcome, unit)
        axes.margins(y=0.1)
        axes.set_ylim(bottom=0)
        legend(axes)

    caption += (
        " Each step is one sampling interval. A dotted line marks each change of a flow's path,"
        " and a cross at the top ends each interval in which the flow lost packets."
    )
    minor = len(series.get(RATE, ())) - len(flows)
    note = sentences(
        cap_note(LINES_MAX, len(flows), "flows", "busiest"),
        f"Flows with under {100 * MINOR_SHARE:g} % of the traffic in the opposite direction, "
        f"such as acknowledgements, are left out: {minor:,} here." * (minor > 0),
    )
    return Plot(metric, title, caption, paint, _SIZE, wide=True, note=note)


def programs_html(outcome: Outcome) -> str:
    """Return a table of the programs, followed by the output of each, or "" if there are none."""
    rows: list[tuple[str | float, ...]] = []
    for each in outcome.programs:
        instants = (each.started_at, each.ended_at)
        after_s = (nan if at is None else (at - outcome.start) / SECOND for at in instants)
        rows.append((each.name, each.site, html.code(each.command), *after_s, each.ending))
    table = html.table(("program", "site", "command", "started, s", "ended, s", "result"), rows)
    return table + "".join(_output(each) for each in outcome.programs if each.output)


def _output(program: ProgramOutcome) -> str:
    title = f"Output of {program.name}"
    if len(program.output) > OUTPUT_BYTES_MAX:
        title += f" (its end; see {PROGRAMS_FOLDER}/{program.name}.txt)"
    text = program.output[-OUTPUT_BYTES_MAX:].decode(errors="replace")
    return f"<details><summary>{escape(title)}</summary><pre>{escape(text)}</pre></details>"
