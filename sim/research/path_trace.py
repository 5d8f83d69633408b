"""Traces of the delay, rate and loss of the path between two endpoints, for network emulators.

A trace is sampled at fixed time steps and applies to both directions of the path.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import numpy as np

from meshd.base.intake.columns import UnreadColumns
from meshd.base.intake.no_readings import SkippedRows, doubtful_values
from meshd.base.intake.tables import read_table
from meshd.base.units import rate_as_number
from meshd.host.adapters.user_files import read_user_text, warn_once
from meshd.orbits.contacts.access_profile import AccessLink, AccessProfile, one_way_loss
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.queries.rule_answers import timeline_by_rule
from meshd.queries.timeline import PathInterval, Span, Timeline, samples_of, timeline_of
from meshd.routing.own_rule import rule_of
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.report.paper_figures import PaperFigure, draw_series
from sim.report.study_folder import Columns, Findings
from sim.research.network import rain_shares
from sim.research.rain import Rain
from sim.research.study import Advance, Study, ignore_progress
from sim.scenario.cells import cells_of, parse_number, reading

TRACE_FILE = "trace.csv"
"""Name of the file that holds the trace in the output folder of `meshsim path`."""

STEPS_MAX = 200_000
"""Maximum number of time steps in a path trace."""

_BOUNDS = {"TIME_S": (0, 1e9), "DELAY_MS": (0, 1e7), "RATE_MBPS": (1e-6, 1e9), "LOSS": (0, 1)}
"""The columns of a trace file, in order, each with its minimum and maximum valid value."""


@dataclass(frozen=True, slots=True)
class PathModel:
    """Impairments added to a path's propagation delay, such as a rate limit, loss and rain."""

    rate_bps: float = 100e6
    """Maximum rate at which an endpoint sends or receives in clear weather."""
    loss: float = 0.0
    """Fraction of packets lost in each direction, apart from outages."""
    switch_ns: Duration = 0
    """Time for which all packets are lost after an endpoint switches to another satellite."""
    rain: Rain | None = None
    access: AccessProfile | None = None
    """The access link of the path's one user terminal, or None for geometry alone."""
    seed: int = 1
    """Seed of the access link."""


@dataclass(frozen=True, slots=True, eq=False)
class PathTrace:
    """The delay, rate and loss of a path over time, with one array element per time step.

    While there is no path, the loss is 1 and the delay and rate keep their previous values.
    """

    step_ns: Duration
    delay_ms: FloatArray
    """One-way delay in each time step."""
    rate_mbps: FloatArray
    loss: FloatArray
    """Fraction of packets lost in each time step, from 0 to 1."""

    @property
    def time_s(self) -> FloatArray:
        """Start of each time step, relative to the start of the trace."""
        return np.arange(self.loss.size) * self.step_ns / SECOND

    @property
    def length_ns(self) -> Duration:
        return self.loss.size * self.step_ns

    @property
    def columns(self) -> Columns:
        """The trace as a table with the columns of `trace.csv`."""
        return {name.lower(): getattr(self, name.lower()) for name in _BOUNDS}

    def rtt_ms(self, after_ns: IntArray) -> FloatArray:
        """Return the RTT of packets sent at the given offsets from the start of the trace.

        The result is NaN during outages and for offsets outside the trace.
        """
        rtt_ms = np.append(np.where(self.loss < 1, 2 * self.delay_ms, np.nan), np.nan)
        return np.asarray(rtt_ms[np.clip(after_ns // self.step_ns, -1, self.loss.size)])


def trace_path(
    study: Study, model: PathModel, step: Duration, advance: Advance = ignore_progress
) -> tuple[PathTrace, Timeline]:
    """Compute the trace of the path between the first two places of a study.

    Returns:
        The trace, and the timeline of paths that it was sampled from.

    Raises:
        InputError: "bad-step" if `step` is below 1 ms or gives too many steps, "usage" if the
            endpoints are the same or there are fewer than two steps, and "no-route" if the
            endpoints are never connected.
    """
    steps = study.instants(step, STEPS_MAX)
    source, target = study.places[:2]
    ends = study.plan.index_of(source), study.plan.index_of(target)
    if ends[0] == ends[1] or len(steps) < 2:
        raise InputError("usage", "a trace needs two different ends, and two steps or more")
    timeline = _timeline(study, ends, steps, advance)
    samples = samples_of(timeline, step)
    # A sample at a fixed offset in each step could hit the edge of every slot, or of none.
    at = samples.instants + np.random.default_rng(model.seed).integers(step, size=len(steps))
    link = AccessLink(model.access or AccessProfile(), model.seed, source)
    shares = link.rate_shares(at)
    rate_bps = np.zeros(len(steps))
    for interval in timeline.intervals:
        rows = slice(*np.searchsorted(samples.instants, (interval.begin, interval.finish)))
        if interval.path and rows.start < rows.stop:
            rate_bps[rows] = _rates_bps(
                study, model, interval, samples.instants[rows], shares[rows]
            )
    is_up = rate_bps > 0
    if not is_up.any():
        message = f"{source} and {target} have no path at any time in the span, or rain blocks it"
        raise InputError("no-route", f"{message}; run `meshd route` to see why")
    held = np.maximum.accumulate(np.where(is_up, np.arange(is_up.size), is_up.argmax()))
    passes = is_up * (1 - model.loss) * (1 - _switching_fractions(timeline, step, model.switch_ns))
    delay_ms = samples.rtt_ns[held] / 2 / MILLISECOND
    if model.access is not None:
        delay_ms += link.delays_ms(at)[held] / 2
        passes *= 1 - one_way_loss(link.losses(at))
        if not passes.any():
            message = "an outage of the access link covers the whole span"
            raise InputError("no-route", f"{message}: use a longer --for or another --seed")
    return PathTrace(step, delay_ms, rate_bps[held] / 1e6, 1 - passes), timeline


def _timeline(study: Study, ends: tuple[int, int], steps: range, advance: Advance) -> Timeline:
    """Compute the path over time, by the user's routing rule if there is one, else by
    least delay.
    """

    def progress(at: Instant) -> None:
        advance((at - study.start) / (study.end - study.start))

    if rule := rule_of(study.plan):
        return timeline_by_rule(study.plan, rule, ends, steps, progress)
    return timeline_of(study.plan, ends, (study.start, study.end), progress=progress)


def _rates_bps(
    study: Study, model: PathModel, interval: PathInterval, instants: IntArray, shares: FloatArray
) -> FloatArray:
    """Return the rate of a path's bottleneck link at each instant, including rain fade.

    Args:
        shares: The fraction of the endpoint's rate that the first link has at each instant.
    """
    plan = study.plan
    path = interval.path
    rates = np.full(instants.size, model.rate_bps)
    for a, b in pairwise(path):
        contact = next(each for each in plan.contacts_between(a, b) if each.finish > interval.begin)
        limit_bps = model.rate_bps * (shares if a == path[0] else np.ones(instants.size))
        rate_bps = np.minimum(contact.rate_bps, limit_bps)
        if model.rain is not None and "ground" in (plan.kinds[a], plan.kinds[b]):
            link = np.full(instants.size, a), np.full(instants.size, b)
            rate_bps *= rain_shares(study, model.rain, *link, instants)
        rates = np.minimum(rates, rate_bps)
    return rates


def _switching_fractions(timeline: Timeline, step: Duration, switch_ns: Duration) -> FloatArray:
    """Return the fraction of each time step lost because an endpoint is switching satellites."""
    edges = np.arange(timeline.start, timeline.end + step, step, dtype=np.int64)
    shares = np.zeros(edges.size - 1)
    for outage in switch_outages(timeline.intervals, switch_ns):
        shares += np.diff(np.clip(edges, *outage)).astype(np.float64) / step
    return np.minimum(shares, 1)


def switch_outages(intervals: Iterable[PathInterval], switch_ns: Duration) -> Iterator[Span]:
    """Yield the times, in order and without overlap, in which an endpoint switches satellites."""
    until = None
    for before, after in pairwise(each for each in intervals if each.path):
        if serving_sites(before.path) != serving_sites(after.path):
            begin = after.begin if until is None else max(until, after.begin)
            until = after.begin + switch_ns
            yield begin, until


def serving_sites(path: tuple[int, ...]) -> tuple[int, ...]:
    """Return the neighbour of each end of a path. A change of either is a handover."""
    return (path[1], path[-2]) if path else ()


def trace_findings(trace: PathTrace, timeline: Timeline) -> Findings:
    """Build the summary, the table, and the RTT and rate figures for a path trace."""
    rtt_ms = trace.rtt_ms(np.arange(0, trace.length_ns, trace.step_ns))
    names = timeline.plan.names
    rate_mbps = np.where(trace.loss < 1, trace.rate_mbps, 0)
    summary = {
        "from": names[timeline.source],
        "to": names[timeline.target],
        "steps": trace.loss.size,
        "step_ms": trace.step_ns / MILLISECOND,
        "path_changes": len(timeline.intervals) - 1,
        "rtt_min_ms": float(np.fmin.reduce(rtt_ms)),
        **{f"rtt_p{p}_ms": float(np.nanpercentile(rtt_ms, p)) for p in (5, 50, 95)},
        "rtt_max_ms": float(np.fmax.reduce(rtt_ms)),
        "rate_min_mbps": float(trace.rate_mbps.min()),
        "rate_max_mbps": float(trace.rate_mbps.max()),
        "loss": float(trace.loss.mean()),
    }
    rtt = {"": (trace.time_s, rtt_ms)}
    rate = {"": (trace.time_s, rate_mbps)}
    figures = {
        "rtt": PaperFigure(lambda axes: draw_series(axes, rtt, "Round trip (ms)")),
        "rate": PaperFigure(lambda axes: draw_series(axes, rate, "Rate (Mb/s)")),
    }
    return Findings(summary, {Path(TRACE_FILE).stem: trace.columns}, figures)


def read_trace(path: Path) -> PathTrace:
    """Read a `trace.csv` file in the format that `meshsim path` writes.

    A step whose row has no reading keeps the values of the step before it, with a warning.

    Raises:
        InputError: "bad-path-trace" if a value is invalid, or the times do not start at 0 and
            increase in equal steps.
    """
    rows = {}
    skipped = SkippedRows()
    unread = UnreadColumns()
    count = 0
    with reading("bad-path-trace", path):
        for row in read_table(read_user_text(path), lambda header: set(_BOUNDS) <= set(header)):
            with skipped.row(f"line {row.line}"):
                cells = dict(cells_of(row))
                if isinstance(rate := rate_as_number(cells["RATE_MBPS"], 1e6), float):
                    cells["RATE_MBPS"] = str(rate)
                unread.add(row, _BOUNDS)
                rows[count] = [
                    parse_number(cells[n], n.lower(), *ends) for n, ends in _BOUNDS.items()
                ]
            count += 1
        notes = [*skipped.notes(len(rows)), *unread.notes()]
        steps = np.array(list(rows), dtype=np.int64)
        values = np.array(list(rows.values())).reshape(-1, len(_BOUNDS))
        time_ms = np.round(values[:, 0] * 1e3)
        steps_ms = np.unique(np.diff(time_ms) / np.diff(steps))
        if steps_ms.size != 1 or steps_ms[0] < 1 or time_ms[0] != steps[0] * steps_ms[0]:
            raise ValueError("time_s must begin at 0 and rise in even steps")
    _, delay_ms, rate_mbps, loss = values[held_rows(steps, count)].T
    notes += doubtful_values(delay_ms.tolist(), "delay_ms")
    notes += doubtful_values(rate_mbps.tolist(), "rate_mbps")
    for note in notes:
        warn_once(note, path)
    return PathTrace(int(steps_ms[0]) * MILLISECOND, delay_ms, rate_mbps, loss)


def held_rows(steps: IntArray, count: int) -> IntArray:
    """Return, for each of `count` steps, the index in `steps` of the latest one with a reading.

    This is a zero-order hold. The steps before the first reading take that reading.
    """
    return np.maximum(np.searchsorted(steps, np.arange(count), "right") - 1, 0)
