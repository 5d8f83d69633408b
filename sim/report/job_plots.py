"""Draws Gantt charts of a run's jobs, and of which node held each shard at what time."""

from collections.abc import Iterable
from math import ceil
from typing import NamedTuple

from msgspec.structs import replace

from protocols.types import Instant
from sim.outcomes.durations import job_timing
from sim.outcomes.outcome import JobEvent, JobOutcome, Outcome
from sim.outcomes.recorder import STEPS_MAX
from sim.report.plotting import (
    BLUE,
    GREEN,
    GREY,
    RED,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    cap_note,
    legend,
    sentences,
)
from sim.report.time_plots import draw_timeline

JOBS_MAX = 6
"""Maximum number of jobs that get their own chart of shards."""
SHARDS_MAX = 200
"""Maximum number of shards shown in one job's chart."""

NAMED_MAX = 40
"""Maximum number of rows for which a chart still shows job, shard and node labels."""

OVERVIEW_MAX = 200
"""Maximum number of jobs shown in the overview chart. Of more, it shows an even sample."""

PHASES = {"offered": GREY, "held": BLUE, "finished": GREEN}
"""Bar colour of each shard phase, keyed by the job event that starts the phase."""
LABELS = {
    "offered": "offered",
    "held": "held: queued or running",
    "finished": "finished: result not yet delivered",
}
"""Legend text for each shard phase."""

_PHASE_ENDS = ("replaced", "given-up", "delivered")
"""The job events that end a shard's phase without starting one. A checkpoint, say, does neither."""

ENDINGS = {"completed": (GREEN, ""), "failed": (RED, "xxxx"), "unfinished": (GREY, "////")}
"""Colour and hatching of the bars of the jobs that ended in each way."""


class ShardSpan(NamedTuple):
    """One bar of a Gantt chart: the interval that a shard spent in one phase on one node."""

    shard: int
    phase: str
    holder: str
    begin: Instant
    finish: Instant


def spans_of(job: JobOutcome, until: Instant) -> list[ShardSpan]:
    """Return the phase intervals of all shards of a job, sorted by shard.

    A phase that never ended is cut off at the end of the job, or at `until` if the job is still
    running. If the job's record is full, it is cut off at the last recorded step.
    """
    current: dict[int, JobEvent] = {}
    spans = []
    for step in job.steps:
        if step.what == "adopted":  # A new coordinator asks the holder to keep the shard.
            step = replace(step, what="offered")
        if step.shard is None or (step.what not in PHASES and step.what not in _PHASE_ENDS):
            continue
        before = current.pop(step.shard, None)
        if before is not None:
            spans.append(ShardSpan(step.shard, before.what, before.node, before.at, step.at))
        if step.what in PHASES:
            current[step.shard] = step
    end = until if job.ended_at is None else job.ended_at
    if len(job.steps) >= STEPS_MAX:
        end = job.steps[-1].at
    for shard, step in current.items():
        spans.append(ShardSpan(shard, step.what, step.node, step.at, max(step.at, end)))
    return sorted(spans)


def job_plots(outcome: Outcome, clock: TimeAxis) -> list[Plot]:
    """Return an overview chart if there are several jobs, and shard charts for the first jobs."""
    jobs = [job for job in outcome.all_jobs if any(step.shard is not None for step in job.steps)]
    overview = [_overview(outcome, clock)] if len(outcome.all_jobs) > 1 else []
    charts = [_shards(job, outcome, clock) for job in jobs[:JOBS_MAX]]
    if len(jobs) > JOBS_MAX:
        note = sentences(charts[-1].note, cap_note(JOBS_MAX, len(jobs), "charts of shards"))
        charts[-1] = charts[-1]._replace(note=note)
    return [*overview, *charts]


def job_label(job: JobOutcome) -> str:
    """Return a job's id, which is unique, and its name if it has one of its own."""
    return job.job if job.name in ("", "job", job.job) else f"{job.name} ({job.job})"


def _overview(outcome: Outcome, clock: TimeAxis) -> Plot:
    stride = ceil(
        len(outcome.all_jobs) / OVERVIEW_MAX
    )  # Under overload, the first jobs are quickest.
    jobs = outcome.all_jobs[::stride]
    timings = (job_timing(job, outcome.finish) for job in outcome.all_jobs)
    endings: list[str] = ["completed" if end == "finished" else end for end, _ in timings]

    def paint(axes: Axes) -> None:
        for ending, (colour, hatch) in ENDINGS.items():
            bars = [
                (row, job.submitted_at, outcome.finish if job.ended_at is None else job.ended_at)
                for row, job in enumerate(jobs)
                if endings[row * stride] == ending
            ]
            _draw_bars(axes, clock, bars, colour, ending, hatch)
        named = jobs if len(jobs) <= NAMED_MAX else ()
        axes.set_yticks(range(len(named)), [job_label(job) for job in named], fontsize=7.5)
        axes.set_ylim(len(jobs) - 0.4, -0.6)
        axes.grid(visible=False, axis="y")
        draw_timeline(axes, clock, outcome)
        legend(axes)

    counts = ", ".join(f"{endings.count(ending):,} {ending}" for ending in ENDINGS)
    caption = f"Each bar runs from a job's submission to its end, or to the run's: {counts}."
    size = FigureSize(height_in=0.3 + _height(len(jobs)))
    note = f"Only one in {stride} of the {len(outcome.all_jobs):,} jobs is shown." * (stride > 1)
    return Plot("jobs", "Jobs", caption, paint, size, note=note)


def _draw_bars(
    axes: Axes,
    clock: TimeAxis,
    bars: list[tuple[int, Instant, Instant]],
    colour: str,
    label: str,
    hatch: str = "",
) -> None:
    """Draw bars given as (row, begin, finish). Their outlines keep the shortest ones visible."""
    if bars:
        axes.barh(
            [row for row, _, _ in bars],
            [(finish - begin) / clock.unit_ns for _, begin, finish in bars],
            left=[clock.after(begin) for _, begin, _ in bars],
            height=0.72,
            facecolor="none" if hatch else colour,
            edgecolor=colour,
            linewidth=0.6,
            hatch=hatch,
            label=label,
        )


def _shards(job: JobOutcome, outcome: Outcome, clock: TimeAxis) -> Plot:
    placed = {step.shard for step in job.steps if step.shard is not None}
    shards = sorted(placed | {shard.index for shard in job.shards})
    shown = shards[:SHARDS_MAX]
    row_of = {shard: row for row, shard in enumerate(shown)}
    spans = [span for span in spans_of(job, outcome.finish) if span.shard in row_of]

    def paint(axes: Axes) -> None:
        for phase, colour in PHASES.items():
            bars = [(row_of[s.shard], s.begin, s.finish) for s in spans if s.phase == phase]
            _draw_bars(axes, clock, bars, colour, LABELS[phase])
        replaced = [
            (clock.after(step.at), row_of[step.shard])
            for step in job.steps
            if step.what == "replaced" and step.shard in row_of
        ]
        if replaced:
            cross = {"linestyle": "none", "marker": "x", "markersize": 6, "color": RED, "zorder": 4}
            axes.plot(*zip(*replaced, strict=True), label="placed again", **cross)
        if len(shown) <= NAMED_MAX:
            _holders(axes, clock, row_of, spans)
        axes.set_yticks(range(len(shown)), [str(shard) for shard in shown], fontsize=7.5)
        if len(shown) > NAMED_MAX:
            axes.set_yticks([])
        axes.set_ylim(len(shown) - 0.4, -0.6)
        axes.grid(visible=False, axis="y")
        draw_timeline(axes, clock, outcome, "shard")
        legend(axes, 4)

    code = f", {job.code}" if job.code else ""
    caption = sentences(
        f"Submitted at {job.node}; {job.status}{code}. Times show when the job's coordinator "
        "learned of each step, so they include the propagation delay. A row is empty while its "
        "shard is not placed. Backup copies and copies for verification have rows of their own.",
        "Each bar is labelled with the node that held the shard." * (len(shown) <= NAMED_MAX),
    )
    note = sentences(cap_note(SHARDS_MAX, len(shards), "shards"), _record_note(job))
    size = FigureSize(8.6, _height(len(shown)))
    return Plot(f"gantt-{job.job}", f"Shards of {job_label(job)}", caption, paint, size, True, note)


def _record_note(job: JobOutcome) -> str:
    """Return a sentence that says why a job's steps may disagree with its figures, or ""."""
    if len(job.steps) >= STEPS_MAX:
        return f"Only the first {STEPS_MAX:,} steps were recorded."
    marked = sum(step.what == "replaced" for step in job.steps)
    return (
        f"The coordinators reported {marked:,} new placements, and the job's final state counts "
        f"{job.replaced:,} towards shards_replaced."
    ) * (marked != job.replaced)


def _holders(
    axes: Axes, clock: TimeAxis, row_of: dict[int, int], spans: Iterable[ShardSpan]
) -> None:
    """Label each "held" bar with the name of the node that held the shard."""
    for span in spans:
        if span.phase == "held":
            place = (clock.after(span.begin), row_of[span.shard])
            style = {"va": "center", "fontsize": 6.5, "color": "#ffffff", "in_layout": False}
            axes.annotate(f" {span.holder}", place, **style)


def _height(rows: int) -> float:
    return min(12.0, max(1.6, 1.0 + 0.16 * rows))
