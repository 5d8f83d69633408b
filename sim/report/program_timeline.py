"""The part of a run's report that shows its programs' log records beside faults and passes."""

from collections import Counter
from collections.abc import Iterable, Sequence
from html import escape
from typing import NamedTuple

from meshd.base.names import some_names
from meshd.orbits.contacts.plan import ContactPlan
from protocols.errors import MeshError
from protocols.types import Instant
from sim.outcomes.outcome import Outcome, TimelineEvent
from sim.outcomes.program_log import ProgramRecord, thinned
from sim.report import html, plotting
from sim.report.node_periods import CRASHES, NodePeriod, actions_at, fault_periods, pass_periods
from sim.report.plotting import Axes, FigureSize, Plot, TimeAxis, cap_note, sentences
from sim.report.program_log_file import PROGRAM_LOG_FILE, elapsed_text, remarks_on
from sim.report.run_folder import SavedRun, topology_of
from sim.report.time_plots import actions_of, label_time_axis
from sim.scenario.topology import with_truth

NODES_MAX = 40
"""Maximum number of nodes that have a row in the plot and a table of their own."""

ROWS_MAX = 500
"""Maximum number of records, of actions and of passes in one table."""

ERRORS_MAX = 3
"""Maximum number of errors that are shown without a click."""

_MARKERS = (
    ("record", "|", plotting.BLUE, 0.27),
    ("warning", "^", plotting.PURPLE, 0.05),
    ("error", "X", plotting.RED, 0.05),
)
"""The label, marker, colour and offset within a node's row, for each severity of a record."""


class _Lane(NamedTuple):
    """Everything that the timeline shows of one node."""

    node: str
    records: list[ProgramRecord]
    actions: list[TimelineEvent]
    faults: list[NodePeriod]
    passes: list[NodePeriod]


def program_plots(run: SavedRun) -> list[Plot]:
    """Return the plot of the programs' records, if the run has any."""
    return [_plot(run.outcome, *_lanes(run))] if run.outcome.program_log else []


def program_timeline_html(run: SavedRun) -> str:
    """Return the plot, the last errors and a table for each node, or "" without records."""
    outcome = run.outcome
    if not outcome.program_log:
        return ""
    lanes, note = _lanes(run)
    everything = _Lane("All nodes", list(outcome.program_log), actions_of(outcome), [], [])
    errors = [each for each in outcome.program_log if each.severity == 2][-ERRORS_MAX:]
    last_errors = _table(map(_record_row, errors), outcome.start)
    text = f"Times are true times since the start. The records are also in {PROGRAM_LOG_FILE}."
    parts = (
        html.figures([_plot(outcome, lanes, note)]),
        last_errors and f"<h3>The last errors</h3>{last_errors}",
        html.paragraph(text),
        *(_lane_html(lane, outcome) for lane in (everything, *lanes)),
    )
    return f'<div class="log">{"".join(parts)}</div>'


def _lanes(run: SavedRun) -> tuple[list[_Lane], str]:
    """Return the nodes with records or actions, and a note on what is left out."""
    outcome = run.outcome
    actions = actions_of(outcome)
    records: dict[str, list[ProgramRecord]] = {n: [] for each in actions for n in each.nodes}
    for record in outcome.program_log:
        records.setdefault(record.node, []).append(record)
    worst = {node: max((r.severity for r in own), default=-1) for node, own in records.items()}
    shown = sorted(records, key=lambda node: -worst[node])[:NODES_MAX]
    order = {node: index for index, node in enumerate(outcome.nodes)}
    plan, note = _true_plan(run)
    lanes = []
    for node in sorted(shown, key=lambda node: order.get(node, len(order))):
        own = actions_at(node, actions)
        faults = fault_periods(own, outcome.finish)
        passes = pass_periods(node, plan, outcome, is_listed=bool(run.record.asked.members))
        lanes.append(_Lane(node, records[node], own, faults, passes))
    return lanes, sentences(cap_note(NODES_MAX, len(records), "nodes", "worst affected"), note)


def _true_plan(run: SavedRun) -> tuple[ContactPlan | None, str]:
    """Return the contacts that were really possible, or a note on why they are unknown."""
    try:
        topology = with_truth(run.topology or topology_of(run), run.record.asked, run.outcome.seed)
    except MeshError as error:
        return None, f"Passes are not shown: {error.message}."
    if topology.is_lazy:
        return None, "Passes are not shown, because this lattice has no contact plan."
    return topology.truth or topology.plan, ""


def _plot(outcome: Outcome, lanes: Sequence[_Lane], note: str) -> Plot:
    clock = TimeAxis.of(outcome.start, outcome.finish)

    def paint(axes: Axes) -> None:
        _paint_periods(axes, clock, lanes)
        _paint_instants(axes, clock, lanes)
        _name_long_faults(axes, clock, lanes, outcome.finish)
        axes.set_yticks(range(len(lanes)), [lane.node for lane in lanes], fontsize=8)
        axes.set_ylim(len(lanes) - 0.5, -0.5)
        axes.grid(visible=False, axis="y")
        for row in range(1, len(lanes)):
            axes.axhline(row - 0.5, color=plotting.GRID, lw=0.7)
        label_time_axis(axes, clock, outcome.finish)
        plotting.legend(axes, columns=7)

    if dropped := sum(each.dropped for each in outcome.program_log):
        note = sentences(note, f"The log was full, so noisy programs lost {dropped:,} records.")
    caption = "During a pass, its two nodes can link unless a fault prevents it."
    size = FigureSize(10.0, 1.0 + 0.32 * len(lanes))
    return Plot("program-log", "Records, faults and passes", caption, paint, size, True, note)


def _paint_periods(axes: Axes, clock: TimeAxis, lanes: Sequence[_Lane]) -> None:
    crashes = [[each for each in lane.faults if each.name in CRASHES] for lane in lanes]
    others = [[each for each in lane.faults if each.name not in CRASHES] for lane in lanes]
    for label, colour, alpha, height, periods in (
        ("pass", plotting.GREEN, 0.45, 0.88, [lane.passes for lane in lanes]),
        ("fault", plotting.ORANGE, 0.5, 0.36, others),
        ("node down", plotting.GREY, 0.7, 0.36, crashes),
    ):
        is_large = not plotting.fits_as_vectors(sum(map(len, periods)))
        for row, own in enumerate(periods):
            bars = [(clock.after(a), (b - a) / clock.unit_ns) for a, b, _ in own]
            drawn = axes.broken_barh(bars, (row - 0.44, height), color=colour, alpha=alpha, lw=0)
            drawn.set(rasterized=is_large, label=label if row == 0 and any(periods) else None)


def _name_long_faults(axes: Axes, clock: TimeAxis, lanes: Sequence[_Lane], end: Instant) -> None:
    letter_ns = (end - clock.start) // 160  # About 160 letters fit across the axes.
    for row, lane in enumerate(lanes):
        free_from = clock.start
        for begin, finish, name in lane.faults:
            left = max(begin, free_from) + letter_ns
            right = left + len(name) * letter_ns
            if right < finish:
                axes.text(clock.after(left), row - 0.25, name, fontsize=6.5, va="center")
                free_from = right


def _paint_instants(axes: Axes, clock: TimeAxis, lanes: Sequence[_Lane]) -> None:
    def mark(times: list[list[Instant]], label: str, shape: str, colour: str, down: float) -> None:
        points = [(clock.after(at), row + down) for row, own in enumerate(times) for at in own]
        if points:
            (drawn,) = axes.plot(*zip(*points, strict=True), shape, color=colour, label=label)
            drawn.set(ms=8 if label == "error" else 5, mew=0.7, clip_on=False, in_layout=False)
            drawn.set_rasterized(not plotting.fits_as_vectors(len(points)))

    named = [[each.at for each in lane.actions if each.nodes] for lane in lanes]
    mark(named, "action", "d", plotting.ORANGE, -0.26)
    for severity, style in enumerate(_MARKERS):
        mark([[r.at for r in lane.records if r.severity == severity] for lane in lanes], *style)


class _Row(NamedTuple):
    """A record, an action, or the beginning or end of a pass, as a row of a table."""

    at: Instant
    style: str
    """The row's class in the style sheet."""
    source: str
    kind: str
    text: str


def _record_row(record: ProgramRecord) -> _Row:
    style = _MARKERS[record.severity][0]
    source = f"{record.node} {record.program}"
    return _Row(record.at, style, source, record.level, remarks_on(record) + record.text)


def _lane_html(lane: _Lane, outcome: Outcome) -> str:
    """Return a collapsed table of a node's passes, actions and records in time order."""
    rows = []
    for begin, finish, peer in lane.passes[-ROWS_MAX:]:
        faults = {each.name for each in lane.faults if each.begin < finish and begin < each.finish}
        overlap = f", and overlaps: {', '.join(sorted(faults))}" if faults else ""
        rows.append(_Row(begin, "pass", "", "pass", f"begins with {peer}{overlap}"))
        if finish < outcome.finish:
            rows.append(_Row(finish, "pass", "", "pass", f"ends with {peer}"))
    for action in lane.actions[-ROWS_MAX:]:
        text = some_names(action.nodes, 6)
        ends = {f.finish for f in lane.faults if f.begin == action.at and f.name == action.what}
        if len(ends) == 1:  # Two links of a node may be cut at once, for different times.
            end = min(ends)
            until = elapsed_text(end - outcome.start) if end < outcome.finish else "the end"
            text += f", until {until}"
        rows.append(_Row(action.at, "action", "", action.what, text))
    records = thinned(lane.records, ROWS_MAX)
    rows += map(_record_row, records)
    note = sentences(
        cap_note(len(records), len(lane.records), "records", "first and last"),
        cap_note(ROWS_MAX, len(lane.actions), "actions", "last"),
        cap_note(ROWS_MAX, len(lane.passes), "passes", "last"),
    )
    body = (note and html.paragraph(note)) + _table(rows, outcome.start)
    return f"<details><summary>{_summary(lane)}</summary>{body}</details>"


def _summary(lane: _Lane) -> str:
    counts = Counter({"record": 0, "warning": 0, "error": 0})
    for record in lane.records:
        counts["record"] += 1 + record.dropped
        if record.severity:
            counts[_MARKERS[record.severity][0]] += 1 + record.dropped
    totals = (
        f' <span class="{name}">{count:,} {name}{"s" * (count != 1)}</span>'
        for name, count in (+counts).items()
    )
    return f"<b>{escape(lane.node)}</b>{''.join(totals)}"


def _table(rows: Iterable[_Row], start: Instant) -> str:
    lines = []
    for row in sorted(rows, key=lambda row: row.at):
        texts = (elapsed_text(row.at - start), row.source, row.kind, row.text)
        cells = "".join(f"<td>{escape(text)}</td>" for text in texts)
        lines.append(f'<tr class="{row.style}">{cells}</tr>')
    return f'<div class="scroll"><table>{"".join(lines)}</table></div>' if lines else ""
