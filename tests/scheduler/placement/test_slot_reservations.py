"""A slot that is reserved for a pipeline stays reserved, and yet reservations starve no task."""

from meshd.scheduler.placement.slots import YIELD_NS, SlotSchedule, SlotTask
from protocols.types import HOUR, SECOND, Instant

STAGE_NS = 5 * SECOND
"""Run time of a pipeline stage."""


def node_with_a_long_task() -> SlotSchedule[str]:
    """Return a node of one slot, at which a task of 100 s has been ready since time 0."""
    schedule: SlotSchedule[str] = SlotSchedule(1)
    schedule.add("long", SlotTask("a", 5, 100 * SECOND, ready=True))
    return schedule


def reserve(schedule: SlotSchedule[str], name: str, now: Instant, begins_at: Instant) -> None:
    schedule.add(name, SlotTask("b", 5, STAGE_NS, taken_at=now, begins_at=begins_at))


def test_a_task_that_has_waited_behind_other_work_respects_a_reservation() -> None:
    schedule = node_with_a_long_task()
    schedule.add("urgent", SlotTask("a", 9, HOUR, ready=True))
    assert list(schedule.start(0)) == ["urgent"]
    reserve(schedule, "stage", HOUR - 10 * SECOND, HOUR + 4 * SECOND)
    schedule.end("urgent")
    assert list(schedule.start(HOUR)) == []
    schedule.ready("stage", HOUR + 4 * SECOND)
    assert list(schedule.start(HOUR + 4 * SECOND)) == ["stage"]
    schedule.end("stage")
    assert list(schedule.start(HOUR + 4 * SECOND + STAGE_NS)) == ["long"]


def test_a_reservation_holds_however_long_it_has_blocked_a_task() -> None:
    schedule = node_with_a_long_task()
    reserve(schedule, "stage", 0, YIELD_NS + 10 * SECOND)
    assert list(schedule.start(0)) == []
    assert list(schedule.start(YIELD_NS + 9 * SECOND)) == []
    lapses_at = schedule.look_at
    assert lapses_at is not None
    assert list(schedule.start(lapses_at)) == ["long"]


def test_an_endless_series_of_reservations_does_not_starve_a_task() -> None:
    """Each stage is accepted while the one before it runs, so one reservation always exists."""
    schedule = node_with_a_long_task()
    reserve(schedule, "0", 0, SECOND)
    now = 0
    for number in range(100):
        if list(schedule.start(now)) == ["long"]:
            break
        now += SECOND
        schedule.ready(f"{number}", now)
        assert list(schedule.start(now)) == [f"{number}"]
        reserve(schedule, f"{number + 1}", now, now + STAGE_NS + SECOND)
        now += STAGE_NS
        schedule.end(f"{number}")
    assert YIELD_NS <= now <= YIELD_NS + 2 * (STAGE_NS + SECOND)


def test_a_bid_tells_a_later_pipeline_of_the_task_that_it_cannot_block() -> None:
    schedule = node_with_a_long_task()
    reserve(schedule, "stage", 0, YIELD_NS + 10 * SECOND)
    assert list(schedule.start(0)) == []
    assert schedule.free_ns(YIELD_NS, 5) == [100 * SECOND + STAGE_NS]
