"""Holds a trace against round trips: of the simulation that it came from, or measured ones."""

from __future__ import annotations

from typing import Any

import numpy as np

from meshd.contacts import ContactPlan, plan_from_contacts
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.kernels.graph import BoolArray
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.report.paper_figures import PaperFigure, draw_series
from sim.report.study_folder import Findings
from sim.research.harness_runs import WARM_UP_NS, as_text, run_packets
from sim.research.measurements import RoundTrips
from sim.research.path_trace import PathTrace
from sim.research.study import Advance, Study, ignore_progress
from sim.scenario.schema import PacketFlow

PINGS = 200
ANSWER_NS = 2 * SECOND
"""A ping that takes longer counts as lost: it was kept for a later contact."""
DRIFT_MAX = 1e-3
"""Seconds a second. Motion alone changes a delay by a tenth of it: more is another path."""
SETTLING_NS = SECOND // 2
LAG_MAX_NS = 3 * SECOND
"""By so much a program that pings may start after its trace."""


def read_back(study: Study, trace: PathTrace, advance: Advance = ignore_progress) -> Findings:
    """Pings between real nodes: once over the whole sky, once over a link that follows the trace.

    That link has the delays and the outages of the trace.
    """
    names = study.places[:2]
    span = (study.start - WARM_UP_NS, study.end + ANSWER_NS)
    every = max(1, trace.loss.size // PINGS) * trace.step_ns
    after_ns = np.arange(0, trace.length_ns, every)
    flow = PacketFlow(
        after_ns.size, SECOND / every, ((names[0], names[1]),), 64, as_text(WARM_UP_NS), ping=True
    )

    def pinged(plan: ContactPlan, tell: Advance) -> FloatArray:
        packets = sorted(run_packets(plan, [flow], span, tell), key=lambda packet: packet.sent_at)
        rtt_ns = np.array([packet.latency_ns or np.nan for packet in packets])
        return np.where(rtt_ns < ANSWER_NS, rtt_ns / MILLISECOND, np.nan)

    replayed = pinged(_plan_of(trace, names, study.start, span), ignore_progress)
    simulated = pinged(study.plan_over(*span), advance)
    rtt_ms = {"Nodes over the sky": simulated, "Nodes over the trace": replayed}
    return _compared(trace, after_ns, rtt_ms)


def _plan_of(
    trace: PathTrace, names: tuple[str, ...], start: Instant, span: tuple[Instant, Instant]
) -> ContactPlan:
    """Two nodes. The first step holds before the trace, and the last one after it."""
    edges = [
        span[0],
        *range(start + trace.step_ns, start + trace.length_ns, trace.step_ns),
        span[1],
    ]
    changes = np.flatnonzero(np.diff((trace.loss < 1) * 1, prepend=0, append=0)).reshape(-1, 2)
    contacts = [(0, 1, edges[up], edges[down]) for up, down in changes.tolist()]
    delays_ns: list[int] = np.round(trace.delay_ms * MILLISECOND).astype(np.int64).tolist()

    def delay_ns(a: int, b: int, at: Instant) -> Duration:
        return delays_ns[min(max((at - start) // trace.step_ns, 0), len(delays_ns) - 1)]

    return plan_from_contacts(("satellite", "satellite"), contacts, delay_ns, span, names)


def against_pings(trace: PathTrace, measured: RoundTrips) -> Findings:
    """The trace repeats. The first ping is placed in the early step that fits best."""
    since_ns = measured.sent_at - measured.sent_at[0]

    def expected(lag_ns: Duration) -> FloatArray:
        return trace.rtt_ms((since_ns + lag_ns) % trace.length_ns)

    def misfit(lag_ns: Duration) -> float:
        """A constant excess, as from the time to send, moves nothing."""
        off_ms = measured.rtt_ms - expected(lag_ns)
        return float(np.inf if np.isnan(off_ms).all() else np.nanvar(off_ms).round(6))

    lag_ns = min(range(0, min(LAG_MAX_NS, trace.length_ns), trace.step_ns), key=misfit)
    rtt_ms = {"Trace": expected(lag_ns), "Measured": measured.rtt_ms}
    return _compared(trace, since_ns + lag_ns, rtt_ms) | Findings({"lag_s": lag_ns / SECOND})


def _compared(trace: PathTrace, after_ns: IntArray, rtt_ms: dict[str, FloatArray]) -> Findings:
    """Raises InputError "no-route" where no ping has both round trips."""
    original, replayed = rtt_ms.values()
    both = ~np.isnan(original) & ~np.isnan(replayed)
    if not both.any():
        raise InputError("no-route", "no ping was answered while the trace has a path")
    steady = _is_steady(trace, after_ns % trace.length_ns)
    off_ms = np.abs(replayed - original)[both]
    summary: dict[str, Any] = {
        "compared": list(rtt_ms),
        "pings": after_ns.size,
        "answered_in_both": int(both.sum()),
        "answered_in_one": int((np.isnan(original) != np.isnan(replayed)).sum()),
        "near_jumps": int((both & ~steady).sum()),
        "correlation": correlation(original[steady], replayed[steady]),
        "correlation_of_all": correlation(original, replayed),
        "off_median_ms": float(np.median(off_ms)),
        "off_max_ms": float(off_ms.max()),
    }
    table = {"after_s": after_ns / SECOND, "original_ms": original, "replayed_ms": replayed}
    series = {name: (after_ns / SECOND, values) for name, values in rtt_ms.items()}
    figure = PaperFigure(lambda axes: draw_series(axes, series, "Round trip (ms)"))
    return Findings(summary, {"pings": table}, {"pings": figure})


def _is_steady(trace: PathTrace, after_ns: IntArray) -> BoolArray:
    """Whether a ping is clear of all jumps of the trace, its end among them.

    Around one, nodes shake hands on the new link or send again, and emulators are a step late.
    """
    drift = np.abs(np.diff(trace.delay_ms)) * MILLISECOND / trace.step_ns
    is_jump = (drift > DRIFT_MAX) | np.diff(trace.loss < 1)
    jumps_ns = np.append(np.flatnonzero(is_jump) + 1, trace.loss.size) * trace.step_ns
    before_ns = round(2 * trace.delay_ms.max() * MILLISECOND) + trace.step_ns
    first, last = np.searchsorted(jumps_ns, (after_ns - SETTLING_NS, after_ns + before_ns))
    return np.asarray(first == last)


def correlation(a: FloatArray, b: FloatArray) -> float:
    """Pearson's, where both are known. NaN for fewer than three, and where one does not vary."""
    both = ~np.isnan(a) & ~np.isnan(b)
    if both.sum() < 3 or min(np.ptp(a[both]), np.ptp(b[both])) == 0:
        return np.nan
    return float(np.corrcoef(a[both], b[both])[0, 1])
