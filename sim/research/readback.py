"""Verification of a path trace against round-trip times (RTTs), for `meshsim readback`.

The reference RTTs come either from simulating the original constellation, or from pings measured
through an emulator that replays the trace.
"""

from typing import Any

import numpy as np

from meshd.orbits.contacts import ContactPlan, plan_from_contacts
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.graph import BoolArray
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.report.paper_figures import PaperFigure, draw_series
from sim.report.study_folder import Findings
from sim.research.harness_runs import WARM_UP_NS, as_text, run_packets
from sim.research.path_trace import PathTrace
from sim.research.round_trips import RoundTrips
from sim.research.study import Advance, Study, ignore_progress
from sim.scenario.schema import PacketFlow

PINGS = 200
"""Target number of simulated pings. They are a whole number of trace steps apart."""

ANSWER_NS = 2 * SECOND
"""Timeout after which a ping counts as lost, because a node stored it for a later contact."""
DRIFT_MAX = 1e-3
"""Rate of change of the delay, in seconds per second, above which a step is a path change.

Satellite motion alone changes the delay at a tenth of this rate.
"""
SETTLING_NS = SECOND // 2
"""Time after a jump in a trace's delay during which pings are left out of the correlation."""

LAG_MAX_NS = 3 * SECOND
"""Maximum assumed delay between the start of a trace's replay and the first measured ping."""


def read_back(study: Study, trace: PathTrace, advance: Advance = ignore_progress) -> Findings:
    """Compare pings across the simulated constellation with pings across a replay of the trace.

    Both runs use meshd nodes. In the replay, two nodes share a single link that has the delays and
    outages of the trace.

    Raises:
        InputError: "no-route" if no ping is answered in both runs.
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
    """Build a two-node contact plan whose link has the delays and outages of the trace.

    The first step is extended back to the start of `span`, and the last step to its end.
    """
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
    """Compare a trace with pings that were measured through an emulator replaying it in a loop.

    The offset of the first ping in the trace is unknown, so the best-fitting step within the first
    `LAG_MAX_NS` is used and reported as "lag_s".

    Raises:
        InputError: "no-route" if no ping was answered at a time when the trace has a path.
    """
    since_ns = measured.sent_at - measured.sent_at[0]

    def expected(lag_ns: Duration) -> FloatArray:
        return trace.rtt_ms((since_ns + lag_ns) % trace.length_ns)

    def misfit(lag_ns: Duration) -> float:
        """Return the variance of the RTT error, which ignores constant offsets like send time."""
        off_ms = measured.rtt_ms - expected(lag_ns)
        return float(np.inf if np.isnan(off_ms).all() else np.nanvar(off_ms).round(6))

    lag_ns = min(range(0, min(LAG_MAX_NS, trace.length_ns), trace.step_ns), key=misfit)
    rtt_ms = {"Trace": expected(lag_ns), "Measured": measured.rtt_ms}
    return _compared(trace, since_ns + lag_ns, rtt_ms) | Findings({"lag_s": lag_ns / SECOND})


def _compared(trace: PathTrace, after_ns: IntArray, rtt_ms: dict[str, FloatArray]) -> Findings:
    """Compare two RTT series, the original and the replay, by correlation and difference.

    Raises:
        InputError: "no-route" if no ping has an RTT in both series.
    """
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
    """Return whether each ping is well away from any path change, outage edge or end of the trace.

    RTTs near these jumps are not comparable: nodes perform a handshake on the new link or
    retransmit, and emulators apply the change one step late.
    """
    drift = np.abs(np.diff(trace.delay_ms)) * MILLISECOND / trace.step_ns
    is_jump = (drift > DRIFT_MAX) | np.diff(trace.loss < 1)
    jumps_ns = np.append(np.flatnonzero(is_jump) + 1, trace.loss.size) * trace.step_ns
    before_ns = round(2 * trace.delay_ms.max() * MILLISECOND) + trace.step_ns
    first, last = np.searchsorted(jumps_ns, (after_ns - SETTLING_NS, after_ns + before_ns))
    return np.asarray(first == last)


def correlation(a: FloatArray, b: FloatArray) -> float:
    """Return the Pearson correlation of two series, over the elements where neither is NaN.

    The result is NaN if there are fewer than three such elements or either series is constant.
    """
    both = ~np.isnan(a) & ~np.isnan(b)
    if both.sum() < 3 or min(np.ptp(a[both]), np.ptp(b[both])) == 0:
        return np.nan
    return float(np.corrcoef(a[both], b[both])[0, 1])
