"""Tests of `SlotSchedule` with sizes and users: backfilling, bids, displacement and preemption."""

from collections import Counter
from random import Random

import pytest

from meshd.scheduler.placement.slot_plan import Size
from meshd.scheduler.placement.slots import LEAD, STOP_NS, SlotSchedule, SlotTask, displaced_by
from protocols.types import SECOND, Instant

CAPACITY = Size(6, 1_000)
"""The size of the node in the randomized tests."""


def task(
    seconds: int = 1,
    slots: int = 1,
    memory_mb: int = 0,
    priority: int = 5,
    tenant: str = "a",
    user: str | None = None,
) -> SlotTask:
    size = Size(slots, memory_mb)
    return SlotTask(tenant, priority, seconds * SECOND, ready=True, size=size, user=user)


def started(schedule: SlotSchedule[str], now: Instant = 0, **tasks: SlotTask) -> list[str]:
    """Add some tasks, and return the names of those that start."""
    for name, each in tasks.items():
        schedule.add(name, each)
    return list(schedule.start(now))


def test_only_work_that_ends_in_time_starts_ahead_of_a_wide_task() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(4)
    tasks = {"first": task(60), "wide": task(slots=4), "long": task(90), "short": task(30)}
    assert started(schedule, 0, **tasks) == ["first", "short"]
    schedule.end("short")
    assert started(schedule, 30 * SECOND) == []
    schedule.end("first")
    assert started(schedule, 60 * SECOND) == ["wide"]


def test_small_tasks_run_beside_one_that_waits_for_memory() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(4, memory_mb=1_000)
    assert started(schedule, a=task(memory_mb=550), b=task(memory_mb=550)) == ["a"]
    small = {"c": task(99, memory_mb=400), "d": task(99, memory_mb=64), "e": task(99)}
    assert started(schedule, 5 * SECOND, **small) == ["c", "e"]  # 550 + 400 + 64 > 1,000


def test_a_bid_has_one_time_for_each_task_of_its_size_that_can_run_at_once() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(4, memory_mb=1_000)
    started(schedule, a=task(10, memory_mb=600), b=task(20, memory_mb=600))
    assert schedule.free_ns(0, size=Size(2)) == [0, 30 * SECOND]
    assert schedule.free_ns(0, size=Size(1, 600)) == [30 * SECOND]
    assert schedule.free_ns(0, priority=6, size=Size(1, 600)) == [10 * SECOND]
    assert schedule.free_ns(0) == [0, 0, 0, 30 * SECOND]
    assert schedule.wait_ns(0) == 10 * SECOND


def test_a_bid_counts_preemption_only_for_a_higher_priority() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(1)
    started(schedule, a=task(600))
    assert schedule.free_ns(0, 6, preemptible=["a"]) == [STOP_NS]
    assert schedule.free_ns(0, 5, preemptible=["a"]) == [600 * SECOND]


def test_a_wide_pipeline_stage_keeps_all_its_slots_free() -> None:
    schedule: SlotSchedule[str] = SlotSchedule(3)
    stage = SlotTask("a", 5, 10 * SECOND, begins_at=SECOND, size=Size(2))
    assert started(schedule, stage=stage, a=task(5), b=task(5)) == ["a"]


def order_in_one_slot(tasks: list[SlotTask]) -> list[SlotTask]:
    schedule: SlotSchedule[int] = SlotSchedule(1)
    for key, each in enumerate(tasks):
        schedule.add(key, each)
    order = []
    while keys := list(schedule.start(0)):
        order.append(tasks[keys[0]])
        schedule.end(keys[0])
    return order


def test_the_users_of_one_tenant_take_turns() -> None:
    order = order_in_one_slot([task(user=user) for user in "x" * 20 + "y" * 4])
    assert "".join(str(each.user) for each in order) == "x" * (1 + LEAD) + "yx" * 4 + "x" * 11


def test_a_tenant_gains_nothing_by_inventing_users() -> None:
    honest = [task(tenant="a") for _ in range(20)]
    plain = order_in_one_slot(honest + [task(tenant="b") for _ in range(20)])
    invented = order_in_one_slot(honest + [task(tenant="b", user=str(n)) for n in range(20)])
    assert [each.tenant for each in invented] == [each.tenant for each in plain]


def test_the_newest_task_of_the_lowest_priority_and_heaviest_tenant_is_displaced() -> None:
    queue = [task(priority=1), task(priority=1), task(priority=1, tenant="b"), task(priority=2)]
    waiting = dict(enumerate(queue))
    assert [displaced_by(task(priority=each), waiting) for each in (0, 1, 2)] == [None, None, 1]


@pytest.mark.parametrize(("tenant", "user"), [("b", None), ("a", "second")])
def test_displacement_among_equals_comes_to_rest(tenant: str, user: str | None) -> None:
    """The newcomer stops at 21, where 43 is no longer more than 2 * (21 + 1)."""
    waiting = {key: task() for key in range(64)}
    for key in range(64, 200):
        each = task(tenant=tenant, user=user) if key % 2 else task()
        if (displaced := displaced_by(each, waiting)) is not None:
            assert key % 2
            del waiting[displaced]
            waiting[key] = each
    assert sum(key >= 64 for key in waiting) == 21


def test_invented_users_displace_no_other_tenant() -> None:
    waiting = {key: task(tenant="b", user=str(key)) if key < 21 else task() for key in range(64)}
    assert displaced_by(task(tenant="b", user="new"), waiting) is None


@pytest.mark.parametrize(
    ("urgent", "victims"),
    [
        (task(priority=9), ["low"]),
        (task(priority=9, slots=2), ["wide"]),
        (task(priority=9, slots=3), ["low", "wide"]),
        (task(priority=9, slots=4), []),
        (task(priority=2, slots=2), []),
    ],
)
def test_only_the_lowest_tasks_that_are_needed_are_preempted(
    urgent: SlotTask, victims: list[str]
) -> None:
    schedule: SlotSchedule[str] = SlotSchedule(4)
    started(schedule, low=task(priority=1), wide=task(priority=2, slots=2), fixed=task(priority=0))
    assert started(schedule, urgent=urgent) == []
    assert schedule.victims({"wide": 0, "low": SECOND}) == victims


def random_task(rng: Random, priority: int) -> SlotTask:
    size = Size(rng.choice((1, 1, 1, 2, 3)), rng.choice((0, 0, 100, 400)))
    return task(rng.randint(1, 9), *size[:2], priority, rng.choice("ab"), rng.choice("xy"))


@pytest.mark.parametrize("seed", range(20))
def test_a_large_task_starts_in_an_endless_stream_with_wrong_estimates(seed: int) -> None:
    """Every run takes up to 30 s, whatever it claims, and the queue never empties.

    At most five tasks are ahead of the large one. Each of them, and the large one, waits for the
    runs that have begun and for one round of backfill. Other users may also lead by `LEAD` starts.
    """
    rng = Random(seed)
    schedule: SlotSchedule[int] = SlotSchedule(CAPACITY.slots, memory_mb=CAPACITY.memory_mb)
    running, waiting = schedule.view()
    ends: dict[int, Instant] = {}
    large = task(5, rng.randint(4, 6), rng.choice((0, 700, 1_000)), user="x")
    now = 0
    key = 0
    while not large.begun_at:
        while len(waiting) < 6:
            key += 1
            schedule.add(key, large if key == 20 else random_task(rng, 5))
            waiting[key].taken_at = now
        for each in schedule.start(now):
            ends[each] = now + rng.randint(1, 30) * SECOND
        assert sum(each.size.slots for each in running.values()) <= CAPACITY.slots
        assert sum(each.size.memory_mb for each in running.values()) <= CAPACITY.memory_mb
        assert key < 20 or now - large.taken_at <= (6 + 2 * LEAD) * 60 * SECOND
        first = min(ends, key=ends.__getitem__)
        now = ends.pop(first)
        schedule.end(first)


@pytest.mark.parametrize("seed", range(20))
def test_lower_priorities_never_delay_a_task_if_estimates_are_exact(seed: int) -> None:
    """The urgent task must start when enough of the runs that it found have ended."""
    rng = Random(seed)
    schedule: SlotSchedule[int] = SlotSchedule(CAPACITY.slots, memory_mb=CAPACITY.memory_mb)
    for key in range(30):
        schedule.add(key, random_task(rng, rng.randint(0, 8)))
    ends = {key: schedule.view()[0][key].work_ns for key in schedule.start(0)}
    found = list(schedule.view()[0].values())
    urgent = task(5, rng.randint(1, 6), rng.choice((0, 700)), priority=9)

    def fits_at(at: Instant) -> bool:
        used: Counter[str] = Counter(urgent.size._asdict())
        for each in found:
            used.update(each.size._asdict() if each.work_ns > at else {})
        return Size(**used).fits_in(CAPACITY)

    due_at = min(filter(fits_at, (0, *ends.values())))
    schedule.add(-1, urgent)
    now = 0
    while -1 not in ends:
        ends |= {key: now + schedule.view()[0][key].work_ns for key in schedule.start(now)}
        now = min(ends.values())
        for key in [key for key, at in ends.items() if at == now and key != -1]:
            del ends[key]
            schedule.end(key)
    assert urgent.begun_at == due_at
