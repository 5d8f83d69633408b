"""Random `[truth]` tables: passes that differ from their prediction, and clocks that are wrong."""

from collections import Counter
from random import Random
from typing import Any

from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS, PASS_TOLERANCE_NS
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.schema import Truth

ERRORS = {
    "shifted passes": "shift",
    "jittered passes": "jitter",
    "late passes": "late_start",
    "shortened passes": "early_end",
    "lost passes": "lost",
    "interrupted passes": "interrupted",
    "slow passes": "rate",
    "clock error": "clock_error",
}
"""The names under which the errors are counted as faults, each with its key in `[truth]`."""

TOLERATED_S = (PASS_TOLERANCE_NS - CLOCK_TOLERANCE_NS) // SECOND
"""Largest error of a pass, in seconds, that nodes tolerate whatever their clocks show."""


def draw_truth(rng: Random, limit_s: float, faults: Counter[str]) -> Truth:
    """Return a table with one to three kinds of error, and count those in `faults`.

    Args:
        limit_s: The maximum of each error in time. With 0, only the clocks are wrong.
    """

    def duration(most_s: float) -> str:
        return format_seconds(most_s * rng.choice((1.0, rng.uniform(0.01, 1.0))))

    values: dict[str, Any] = {
        **{key: duration(limit_s) for key in ("shift", "jitter", "late_start", "early_end")},
        "lost": rng.choice((0.1, 0.3, 0.6)),
        "interrupted": rng.choice((0.5, 1.0)),
        "rate": rng.choice((0.5, 0.1, 0.01)),
        "clock_error": duration(CLOCK_TOLERANCE_NS / SECOND),
    }
    names = rng.sample(list(ERRORS), rng.randint(1, 3)) if limit_s else ["clock error"]
    faults.update(names)
    chosen = {ERRORS[name]: values[ERRORS[name]] for name in names}
    if "interrupted" in chosen:
        chosen["interruption"] = duration(limit_s / 2)
    return Truth(**chosen)
