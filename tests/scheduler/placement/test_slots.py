"""Tests of `SlotSchedule`: start order, fairness, predicted free times and work stealing."""

import heapq

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.scheduler.placement import slots as limits
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from protocols.types import SECOND

T0 = 1_000 * SECOND
"""The time at which each schedule starts its first tasks."""


def schedule_with(slots: int, works: list[int]) -> SlotSchedule[int]:
    schedule: SlotSchedule[int] = SlotSchedule(slots)
    for key, work_ns in enumerate(works):
        schedule.add(key, SlotTask("boss", 5, work_ns, ready=True))
    list(schedule.start(T0))
    return schedule


@pytest.mark.long
@given(st.integers(1, 4), st.lists(st.integers(1, 50), max_size=9))
def test_slots_are_free_when_predicted_if_estimates_are_exact(slots: int, works: list[int]) -> None:
    predicted = schedule_with(slots, works).free_ns(T0)
    schedule = schedule_with(slots, works)
    now = 0
    ends = [(work, key) for key, work in enumerate(works[:slots])]
    heapq.heapify(ends)
    free = [0] * (slots - len(ends))
    while ends:  # run the schedule
        now, key = heapq.heappop(ends)
        schedule.end(key)
        started = list(schedule.start(T0 + now))
        for other in started:
            heapq.heappush(ends, (now + works[other], other))
        free += [] if started else [now]
    assert predicted == sorted(free)


def test_urgent_work_comes_first_and_owners_share_equally() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(2)
    for key, owner, priority in (("a1", "a", 5), ("a2", "a", 5), ("a3", "a", 5), ("b1", "b", 5)):
        schedule.add(key, SlotTask(owner, priority, SECOND, ready=True))
    assert list(schedule.start(T0)) == ["a1", "b1"]
    schedule.add("c1", SlotTask("c", 9, SECOND, ready=True))
    schedule.end("b1")
    assert list(schedule.start(T0)) == ["c1"]
    assert schedule.free_ns(T0, priority=9) == [SECOND, SECOND]  # the others wait behind it
    assert schedule.free_ns(T0, priority=5) == [2 * SECOND, 2 * SECOND]


def test_work_without_its_inputs_occupies_no_slot() -> None:
    schedule: SlotSchedule[int] = SlotSchedule(1)
    schedule.add(1, SlotTask("boss", 5, SECOND))
    schedule.add(2, SlotTask("boss", 5, SECOND, ready=True))
    assert list(schedule.start(T0)) == [2]


def test_a_slot_is_held_until_the_offer_arrives_or_the_hold_expires() -> None:
    schedule: SlotSchedule[int] = SlotSchedule(1)
    for probe in (1, 2):
        assert schedule.hold("boss", probe, 5, SECOND, T0 + probe)
    assert schedule.free_ns(T0) == [2 * SECOND]
    assert schedule.free_ns(T0 + 1) == [SECOND]
    schedule.add(1, SlotTask("boss", 5, 3 * SECOND))
    assert schedule.free_ns(T0 + 1) == [3 * SECOND]


def test_holds_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HOLDS_MAX", 1)
    schedule: SlotSchedule[int] = SlotSchedule(1)
    assert [schedule.hold("boss", probe, 5, SECOND, T0 + 1) for probe in (1, 2)] == [True, False]


def test_work_that_outran_its_estimate_is_expected_to_take_longer() -> None:
    schedule = schedule_with(1, [SECOND])
    waits = [schedule.free_ns(T0 + done * SECOND // 2) for done in (0, 1, 2, 8)]
    assert waits == [[SECOND], [SECOND * 3 // 4], [SECOND], [SECOND * 5 // 2]]


def test_the_work_that_gains_most_is_stolen_first_and_once() -> None:
    schedule = schedule_with(1, [4 * SECOND, SECOND, 2 * SECOND])
    assert schedule.stealable(1.0, SECOND, T0) == 2  # it would end after 7 s here, after 3 s there
    assert schedule.stealable(1.0, SECOND, T0) == 1
    assert schedule.stealable(1.0, SECOND, T0) is None
    assert schedule_with(1, [SECOND, SECOND]).stealable(1.0, SECOND, T0) is None  # no gain


def test_work_whose_inputs_take_long_is_not_stealable() -> None:
    schedule = schedule_with(1, [4 * SECOND])
    schedule.add(9, SlotTask("boss", 5, SECOND, T0 - 3 * SECOND))
    schedule.ready(9, T0)
    # Here it ends after 5 s; there after 3 s of fetching and 1 s of work.
    assert schedule.stealable(1.0, 0, T0) is None
    schedule.add(10, SlotTask("boss", 5, SECOND, T0, ready=True))
    assert schedule.stealable(1.0, 0, T0) == 10


def test_owners_share_a_single_slot_equally_after_a_few_turns() -> None:
    """A tenant with thirty queued shards must not starve a tenant that arrives later."""
    schedule: SlotSchedule[str] = SlotSchedule(1)
    for number in range(30):
        schedule.add(f"a{number}", SlotTask("a", 5, SECOND, ready=True))
    started = list(schedule.start(T0))
    for number in range(5):
        schedule.add(f"b{number}", SlotTask("b", 5, SECOND, ready=True))
    while schedule.waiting:
        schedule.end(started[-1])
        started += schedule.start(T0)
    assert "".join(key[0] for key in started) == "a" * (1 + limits.LEAD) + "ab" * 5 + "a" * 20


def test_a_returning_owner_has_no_credit_of_turns() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(1)
    schedule.add("early", SlotTask("b", 5, SECOND, ready=True))
    started = list(schedule.start(T0))
    for number in range(40):
        schedule.add(f"a{number}", SlotTask("a", 5, SECOND, ready=True))
    for _ in range(20):
        schedule.end(started[-1])
        started += schedule.start(T0)
    for number in range(40):
        schedule.add(f"b{number}", SlotTask("b", 5, SECOND, ready=True))
    for _ in range(20):
        schedule.end(started[-1])
        started += schedule.start(T0)
    assert sum(key[0] == "b" for key in started[-20:]) == 8
