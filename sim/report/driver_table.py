"""Formats the results of several drivers as table rows, with one column per driver.

Both the terminal output and the HTML report use these rows, so this module avoids matplotlib.
"""

from collections.abc import Sequence
from math import isfinite
from typing import TypeAlias

from protocols.types import MILLISECOND, Duration
from sim.outcomes.parity import ParityResult, percentile
from sim.outcomes.result import RunResult
from sim.report.units import format_number

TextRow: TypeAlias = tuple[str, ...]

METRICS_SHOWN = (
    *("packets_sent", "packets_delivered", "packets_lost", "packets_held"),
    *("letters_posted", "letters_delivered", "letters_failed", "letters_unfinished"),
    "letter_ms_p50",
    *("latency_ms_p50", "latency_ms_p99", "excess_us_p50", "excess_us_p99"),
    *("jobs_completed", "jobs_failed", "jobs_unfinished"),
    *("shards_delivered", "shards_replaced", "job_s_worst"),
)
"""Metrics that appear in the table that compares drivers, in order."""


def driver_rows(results: Sequence[RunResult]) -> list[TextRow]:
    """Return a row for each main metric and one for wall time, with a column per driver."""
    rows = [(name, *(_value(result, name) for result in results)) for name in METRICS_SHOWN]
    return [*rows, ("wall, s", *(f"{result.wall_seconds:.1f}" for result in results))]


def _value(result: RunResult, name: str) -> str:
    """Format a built-in metric with six digits, enough to show how little two drivers differ."""
    value = result.true_metrics[name]
    text = f"{value:g}" if isfinite(value) else format_number(value)
    return f"≥ {text}" if name in result.lower_bounds else text


def parity_rows(agreements: Sequence[ParityResult]) -> list[TextRow]:
    """Return rows that show how each driver's decisions and timing differ from the first's."""
    return [
        (
            "decisions compared",
            "-",
            *(f"{f.decisions}, {len(f.differences)} different" for f in agreements),
        ),
        ("equally short paths", "-", *(str(f.ties) for f in agreements)),
        ("packets later, ms", "-", *(_spread(f.packets_ns) for f in agreements)),
        ("later for each hop, ms", "-", *(_spread(f.hops_ns) for f in agreements)),
        ("jobs later, ms", "-", *(_spread(f.jobs_ns) for f in agreements)),
        (
            "allowed for each hop, ms",
            "0",
            *(f"{f.tolerance_ns / MILLISECOND:g}" for f in agreements),
        ),
    ]


def _spread(values: list[Duration]) -> str:
    """Format the p50, p99 and maximum of time differences in ms, ranked by absolute value.

    The signs are kept: a negative value means earlier than under the first driver.
    """
    ordered = sorted(values, key=abs)
    return " / ".join(f"{percentile(ordered, p) / MILLISECOND:.3f}" for p in (50, 99, 100)) or "-"
