"""The timer that counts only time in which its process ran."""

import pytest

from meshd.base.pauses import CHECKS, STALL_NS, PauseAwareTimer
from protocols.types import HOUR, SECOND


def run_out(timer: PauseAwareTimer, late_ns: int = 0) -> list[int]:
    """Check a timer with a constant lateness until it expires, and return the times of that."""
    times = []
    while (due_at := timer.next_deadline()) is not None:
        times.append(due_at + late_ns)
        timer.advance(times[-1])
        timer.advance(times[-1])  # Other events follow a check at once.
        assert len(times) <= 2 * CHECKS
    return times


def test_without_a_pause_it_expires_exactly_on_time() -> None:
    assert run_out(PauseAwareTimer(HOUR, 0)) == [HOUR * n // CHECKS for n in range(1, CHECKS + 1)]


def test_the_interval_with_a_pause_counts_for_nothing() -> None:
    timer = PauseAwareTimer(10 * SECOND, 0)
    timer.advance(SECOND)
    timer.advance(HOUR)
    assert run_out(timer)[-1] == HOUR + 9 * SECOND


@pytest.mark.parametrize("late_ns", [STALL_NS + 1, HOUR])
def test_it_expires_although_every_check_is_late(late_ns: int) -> None:
    assert len(run_out(PauseAwareTimer(10 * SECOND, 0), late_ns)) == CHECKS + 1
