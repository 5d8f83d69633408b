"""Draws a Gantt chart with a row for each node: what it fetched, kept waiting and ran."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from typing import Any, NamedTuple

from matplotlib.collections import PolyCollection
from matplotlib.patches import Patch

from protocols.types import Instant
from sim.outcomes.outcome import Outcome, ShardRun
from sim.outcomes.shard_runs import RUNS_MAX
from sim.report.job_plots import job_label, spans_of
from sim.report.plotting import (
    GREY,
    GRID,
    INK,
    PAPER,
    SERIES,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    cap_note,
    fits_as_vectors,
    sentences,
)
from sim.report.time_plots import draw_timeline

NODES_MAX = 40
"""Maximum number of nodes in the chart. Of more, it shows those that ran shards for longest."""

LANES_MAX = 16
"""Maximum number of lanes in a node's row. Further slots are drawn over these."""

COLOURS = SERIES[:-1]
"""The colours of the jobs or stages that ran for longest. All others are grey."""

SLOTS_HEIGHT = 0.62
"""The share of a node's row that its slots take."""

STRIP_HEIGHT = 0.1
"""The share of a node's row that each of the strips for fetching and for waiting takes."""


class Bar(NamedTuple):
    """A rectangle of the chart. Its top and its height are measured in rows."""

    label: str
    begin: Instant
    finish: Instant
    top: float
    height: float


def node_timeline(outcome: Outcome, clock: TimeAxis) -> list[Plot]:
    """Return the chart of the nodes' work, or no chart if no shard has run."""
    runs = [each for each in outcome.runs or _leases(outcome) if each.started_at <= outcome.finish]
    by_node: defaultdict[str, list[ShardRun]] = defaultdict(list)
    for run in runs:
        by_node[run.node].append(run)
    if not by_node:
        return []
    busy = {node: sum(_slot_ns(run, outcome) for run in own) for node, own in by_node.items()}
    shown = sorted(sorted(busy, key=lambda node: (-busy[node], node))[:NODES_MAX], key=_natural)
    rows = [by_node[node] for node in shown]
    bars, styles = bars_of(rows, outcome)

    def paint(axes: Axes) -> None:
        _draw(axes, clock, bars, styles)
        axes.set_yticks([row + 0.45 for row in range(len(shown))], shown, fontsize=7.5)
        axes.set_ylim(len(shown), -0.1)
        axes.grid(visible=False, axis="y")
        axes.hlines([row - 0.05 for row in range(1, len(shown))], 0, 1, **_rule(axes))
        begin = clock.after(min(bar.begin for bar in bars))
        finish = clock.after(max(bar.finish for bar in bars))
        margin = (finish - begin) / 50 or 1
        draw_timeline(axes, clock, outcome, span=(max(0, begin - margin), finish + margin))

    note = sentences(
        cap_note(NODES_MAX, len(by_node), "nodes that ran shards", "busiest"),
        f"Only the first {RUNS_MAX:,} runs were recorded." * (len(outcome.runs) >= RUNS_MAX),
    )
    size = FigureSize(8.6, min(12.0, 1.4 + 0.32 * len(shown)))
    return [Plot("node-timeline", "Work of each node", _caption(outcome), paint, size, True, note)]


def _caption(outcome: Outcome) -> str:
    if not outcome.runs:
        return (
            "Each bar shows how long a node held a shard, as the job's coordinator saw it. Only the"
            " heap driver tells fetching, waiting and running apart."
        )
    return (
        "Each bar is a run of a shard, in a lane for each slot that it took. The strips below them"
        " show when the node was fetching the inputs of a shard that ran there later, and when such"
        " a shard was waiting for a slot. Nodes that ran nothing are left out."
    )


def _leases(outcome: Outcome) -> list[ShardRun]:
    """Return the times for which nodes held shards, as if these had been runs."""
    return [
        ShardRun(holder, job.job, shard, begin, begin, begin, finish, "ok")
        for job in outcome.all_jobs
        for shard, phase, holder, begin, finish in spans_of(job, outcome.finish)
        if phase == "held"
    ]


def bars_of(
    rows: Sequence[Sequence[ShardRun]], outcome: Outcome
) -> tuple[list[Bar], dict[str, dict[str, object]]]:
    """Lay out the runs of each row, and return the bars and the style of each label.

    The runs of a single job are labelled by stage, and those of several by job.
    """
    jobs = {job.job: job for job in outcome.all_jobs}
    is_one_job = len({run.job for runs in rows for run in runs}) == 1

    def label_of(run: ShardRun) -> str:
        job = jobs.get(run.job)
        if job and is_one_job and run.shard < len(job.stages):
            return job.stages[run.shard]
        return job_label(job) if job else run.job

    used: Counter[str] = Counter()
    for run in sorted((run for runs in rows for run in runs), key=lambda run: run.started_at):
        used[label_of(run)] += _slot_ns(run, outcome)
    longest = dict(used.most_common(len(COLOURS)))
    colours = dict(zip(filter(longest.__contains__, used), COLOURS, strict=False))
    bars = []
    for row, runs in enumerate(rows):
        placed = list(_in_lanes(runs, outcome.finish))
        height = SLOTS_HEIGHT / min(LANES_MAX, 1 + max(lane for _, lane in placed))
        for run, lane in placed:
            label = label_of(run) if label_of(run) in colours else "others"
            label = label if run.code in ("ok", "") else "stopped or failed"
            top = row + lane % LANES_MAX * height
            bars.append(Bar(label, run.started_at, run.ended_at or outcome.finish, top, height))
        bars += _strip("fetching", [(run.accepted_at, run.ready_at) for run in runs], row + 0.66)
        bars += _strip("waiting", [(run.ready_at, run.started_at) for run in runs], row + 0.79)
    styles: dict[str, dict[str, object]] = {
        **{label: {"facecolor": colour, "edgecolor": PAPER} for label, colour in colours.items()},
        "others": {"facecolor": GREY, "edgecolor": PAPER},
        "stopped or failed": {"facecolor": "none", "edgecolor": GREY, "hatch": "/////"},
        "fetching": {"facecolor": INK, "edgecolor": "none"},
        "waiting": {"facecolor": GREY, "edgecolor": "none", "alpha": 0.55},
    }
    return bars, styles


def _in_lanes(runs: Iterable[ShardRun], finish: Instant) -> Iterable[tuple[ShardRun, int]]:
    """Yield each run with each of its lanes, which are the lowest ones that are free."""
    free: list[int] = []
    busy: list[tuple[Instant, int]] = []
    for run in sorted(runs, key=lambda run: run.started_at):
        while busy and busy[0][0] <= run.started_at:
            heappush(free, heappop(busy)[1])
        for _ in range(min(run.slots, LANES_MAX)):
            lane = heappop(free) if free else len(busy)
            heappush(busy, (run.ended_at or finish, lane))
            yield run, lane


def _strip(label: str, spans: Iterable[tuple[Instant, Instant]], top: float) -> list[Bar]:
    """Return the bars that cover the union of some intervals."""
    bars: list[Bar] = []
    for begin, finish in sorted(spans):
        if bars and begin <= bars[-1].finish:
            bars[-1] = bars[-1]._replace(finish=max(finish, bars[-1].finish))
        elif begin < finish:
            bars.append(Bar(label, begin, finish, top, STRIP_HEIGHT))
    return bars


def _draw(
    axes: Axes, clock: TimeAxis, bars: Sequence[Bar], styles: dict[str, dict[str, object]]
) -> None:
    """Draw the bars and their legend. Many bars become a picture, and lose their outlines."""
    is_few = fits_as_vectors(len(bars))
    corners = defaultdict(list)
    for label, begin, finish, top, height in bars:
        left = clock.after(begin)
        right = clock.after(finish)
        bottom = top + height
        corners[label].append([(left, top), (right, top), (right, bottom), (left, bottom)])
    handles = []
    for label in filter(corners.__contains__, styles):
        style: Any = styles[label]
        shapes = PolyCollection(corners[label], linewidth=0.3 * is_few, **style)
        shapes.set_rasterized(not is_few)
        axes.add_collection(shapes)
        handles.append(Patch(label=label[:32], **style))
    axes.figure.legend(handles=handles, loc="outside upper left", ncols=4, handlelength=1.4)


def _rule(axes: Axes) -> dict[str, object]:
    """Return the style of a line between two rows, which spans the whole chart."""
    return {"transform": axes.get_yaxis_transform(), "color": GRID, "linewidth": 0.5}


def _slot_ns(run: ShardRun, outcome: Outcome) -> int:
    return run.slots * ((run.ended_at or outcome.finish) - run.started_at)


def _natural(name: str) -> list[str]:
    """Return a sort key under which `s-2` comes before `s-10`."""
    return [part.zfill(12) if part.isdigit() else part for part in re.split(r"(\d+)", name)]
