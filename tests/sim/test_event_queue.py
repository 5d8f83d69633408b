"""Tests that both event queues order entries by time and insertion, and give the same trace."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.types import SECOND
from sim.engine.event_queue import BUCKET_BITS, CalendarQueue, EventQueue
from tests.sim.heap_queue import HeapQueue
from tests.sim.sample_worlds import busy, iridium

WIDTH = 1 << BUCKET_BITS
"""The width of a calendar bucket, in nanoseconds."""

AHEAD = st.one_of(
    st.just(0),
    st.integers(0, 3),
    st.integers(0, 3 * WIDTH),
    st.integers(-2, 2).map(lambda by: max(0, WIDTH + by)),
    st.integers(0, 1_000 * WIDTH),
)
"""A strategy for the delay of an entry: zero, tiny, a few buckets, a bucket edge, or far ahead."""

PLANS = st.lists(st.tuples(AHEAD, st.lists(AHEAD, max_size=4)), max_size=30)
"""A strategy for initial entries, each with the delays of further entries to push later."""

STOPS = st.lists(AHEAD, max_size=6)
"""A strategy for the intervals after which the run is interrupted."""


def order(queue: EventQueue, plan: list[tuple[int, list[int]]], stops: list[int]) -> list[object]:
    """Run a plan on a queue, and return the popped entries and the queue length at each stop.

    Popped entries push further entries, as the events of a simulation do.
    """
    out: list[object] = []
    now = 0
    waiting = [more for _, more in plan]

    def nothing() -> None: ...

    for ahead, _ in plan:
        queue.push(ahead, nothing, ())
    for stop in [*stops, 10_000 * WIDTH]:
        until = now + stop
        for now, sequence, _, _ in queue.pop_until(until):
            out.append((now, sequence))
            for ahead in waiting.pop() if waiting else ():
                queue.push(now + ahead, nothing, ())
        now = until
        out.append(len(queue))
        queue.push(now, nothing, ())
    return out


@pytest.mark.long
@given(PLANS, STOPS)
def test_both_queues_give_the_same_order(
    plan: list[tuple[int, list[int]]], stops: list[int]
) -> None:
    seen = order(HeapQueue(), plan, stops)
    assert order(CalendarQueue(), plan, stops) == seen
    entries = [entry for entry in seen if isinstance(entry, tuple)]
    assert entries == sorted(entries)


@pytest.mark.parametrize("kind", [HeapQueue, CalendarQueue])
def test_what_is_pushed_at_the_present_instant_comes_behind_what_stands_there(
    kind: Callable[[], EventQueue],
) -> None:
    queue = kind()
    seen: list[str] = []
    queue.push(5, seen.append, ("first",))
    queue.push(5, seen.append, ("second",))
    for _, _, action, arguments in queue.pop_until(5):
        action(*arguments)
        if len(seen) < 3:
            queue.push(5, seen.append, (f"after {seen[-1]}",))
    assert seen == ["first", "second", "after first", "after second"]
    assert len(queue) == 0


@pytest.mark.long
@pytest.mark.extended
def test_the_trace_does_not_depend_on_the_queue() -> None:
    seen = set()
    for kind in (HeapQueue, CalendarQueue):
        small = busy(7, kind())
        large = iridium(3, queue=kind())
        large.run_for(2 * SECOND)
        seen.add((small.trace.hash, small.events, large.trace.hash, large.events))
    assert len(seen) == 1
