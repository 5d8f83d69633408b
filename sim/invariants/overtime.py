"""The overtime of a run: it continues after its end for as long as work is left, up to a limit."""

from collections import Counter

from protocols.types import SECOND, Duration
from sim.engine.simulator import Simulator
from sim.invariants.invariant import Violation
from sim.invariants.liveness import check_liveness
from sim.outcomes.recorder import OutcomeRecorder

RECHECK_NS = 20 * SECOND
"""Interval between the liveness checks of a run that is in overtime."""

IN_OVERTIME = "the check of liveness waited for work"
"""The coverage counter of the intervals that a run has spent in overtime."""

UNFINISHED_WORK = frozenset(
    (
        "an accepted job ends",
        "a service completes all its turns",
        "no shard is held forever",
        "no result is awaited forever",
        "no fetch runs forever",
        "no packet remains in custody",
        "no packet is held forever",
        "a blob's pin count matches its references",
    )
)
"""The liveness properties that do not hold while a job runs, or while its nodes clean up after it.

No other violation is waited out, so a wrong result cannot disappear before it is reported.
"""


def await_work(
    simulator: Simulator, recorder: OutcomeRecorder, reached: Counter[str], limit_ns: Duration
) -> None:
    """Run on until no work is left, or for `limit_ns`. The caller then makes the final check.

    Raises:
        Violation: As soon as a property fails that unfinished work does not explain.
    """
    deadline = simulator.now + limit_ns
    while simulator.now < deadline and _is_work_left(simulator, recorder):
        reached[IN_OVERTIME] += 1
        simulator.run_for(max(0, min(RECHECK_NS, deadline - simulator.now)))


def _is_work_left(simulator: Simulator, recorder: OutcomeRecorder) -> bool:
    try:
        check_liveness(simulator, recorder, Counter())  # Only the final check counts waivers.
    except Violation as violation:
        if violation.invariant not in UNFINISHED_WORK:
            raise
        return True
    return False
