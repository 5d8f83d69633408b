"""Draws Gantt charts of a run's jobs, and of which node held each shard at what time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from protocols.types import Instant
from sim.outcomes.outcome import JobEvent, JobOutcome, Outcome
from sim.report.plotting import BLUE, GREEN, GREY, RED, Axes, FigureSize, Plot, TimeAxis, legend
from sim.report.time_plots import draw_timeline

JOBS_MAX = 6
"""Maximum number of jobs that get their own chart of shards."""
SHARDS_MAX = 200
"""Maximum number of shards shown in one job's chart."""

NAMED_MAX = 40
"""Maximum number of rows for which a chart still shows job, shard and node labels."""

OVERVIEW_MAX = 200
"""Maximum number of jobs shown in the overview chart."""

PHASES = {"offered": GREY, "held": BLUE, "finished": GREEN}
"""Bar colour of each shard phase, keyed by the job event that starts the phase."""
LABELS = {
    "offered": "offered",
    "held": "held: queued or running",
    "finished": "finished: result in transit",
}
"""Legend text for each shard phase."""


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
    running.
    """
    current: dict[int, JobEvent] = {}
    spans = []
    for step in job.steps:
        if step.shard is None:
            continue
        before = current.pop(step.shard, None)
        if before is not None:
            spans.append(ShardSpan(step.shard, before.what, before.node, before.at, step.at))
        if step.what in PHASES:
            current[step.shard] = step
    end = until if job.ended_at is None else job.ended_at
    for shard, step in current.items():
        spans.append(ShardSpan(shard, step.what, step.node, step.at, max(step.at, end)))
    return sorted(spans)


def job_plots(outcome: Outcome, clock: TimeAxis) -> list[Plot]:
    """Return an overview chart if there are several jobs, and shard charts for the first jobs."""
    jobs = [job for job in outcome.jobs if any(step.shard is not None for step in job.steps)]
    overview = [_overview(outcome, clock)] if len(outcome.jobs) > 1 else []
    return [*overview, *(_shards(job, outcome, clock) for job in jobs[:JOBS_MAX])]


def _overview(outcome: Outcome, clock: TimeAxis) -> Plot:
    jobs = outcome.jobs[:OVERVIEW_MAX]

    def paint(axes: Axes) -> None:
        for row, job in enumerate(jobs):
            begin = clock.after(job.submitted_at)
            end = clock.after(job.ended_at or outcome.finish)
            colour = {"completed": GREEN, "failed": RED}.get(job.status, GREY)
            axes.barh(row, end - begin, left=begin, height=0.7, color=colour)
        named = jobs if len(jobs) <= NAMED_MAX else ()
        axes.set_yticks(range(len(named)), [job.name or job.job for job in named], fontsize=7.5)
        axes.set_ylim(len(jobs) - 0.4, -0.6)
        axes.grid(visible=False, axis="y")
        draw_timeline(axes, clock, outcome)

    caption = "Each bar spans a job's lifetime. Green: completed; red: failed; grey: neither."
    return Plot("jobs", "Jobs", caption, paint, FigureSize(height_in=_height(len(jobs))))


def _shards(job: JobOutcome, outcome: Outcome, clock: TimeAxis) -> Plot:
    shown = sorted({step.shard for step in job.steps if step.shard is not None})[:SHARDS_MAX]
    row_of = {shard: row for row, shard in enumerate(shown)}
    spans = [span for span in spans_of(job, outcome.finish) if span.shard in row_of]

    def paint(axes: Axes) -> None:
        for phase, colour in PHASES.items():
            rows = [span for span in spans if span.phase == phase]
            axes.barh(
                [row_of[span.shard] for span in rows],
                [clock.after(span.finish) - clock.after(span.begin) for span in rows],
                left=[clock.after(span.begin) for span in rows],
                height=0.72,
                color=colour,
                label=LABELS[phase],
            )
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
    caption = (
        f"Submitted at {job.node}; {job.status}{code}. Times show when the job's "
        "coordinator learned of each step, so they include the propagation delay. Each bar is "
        "labelled with the node that held the shard."
    )
    title = f"Shards of {job.name or job.job}"
    size = FigureSize(8.6, _height(len(shown)))
    return Plot(f"gantt-{job.job}", title, caption, paint, size, wide=True)


def _holders(
    axes: Axes, clock: TimeAxis, row_of: dict[int, int], spans: Iterable[ShardSpan]
) -> None:
    """Label each "held" bar with the name of the node that held the shard."""
    for span in spans:
        if span.phase == "held":
            place = (clock.after(span.begin), row_of[span.shard])
            axes.annotate(f" {span.holder}", place, va="center", fontsize=6.5, color="#ffffff")


def _height(rows: int) -> float:
    return min(12.0, max(1.6, 1.0 + 0.16 * rows))
