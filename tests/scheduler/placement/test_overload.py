"""Tests of the order in which a node serves tasks whose deadlines it cannot all meet."""

from itertools import accumulate, combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.scheduler.placement.overload import Demand, worth_serving
from meshd.scheduler.placement.slot_plan import ONE_SLOT, SlotPlan
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from protocols.types import SECOND

T0 = 1_000 * SECOND


def task(run_s, deadline_s, tenant="a", priority=5):
    """Return a ready task. Those with the same deadline belong to one job."""
    terms = {"job": str(deadline_s), "starts_by": T0 + (deadline_s - run_s) * SECOND}
    return SlotTask(tenant, priority, run_s * SECOND, ready=True, **terms)


def order_of(tasks):
    """Run named tasks in one slot, and return their names in the order of their starts."""
    schedule = SlotSchedule(1)
    for name, each in tasks.items():
        schedule.add(name, each)
    now = T0
    order = []
    while schedule.waiting:
        (name,) = schedule.start(now)
        order.append(name)
        now += tasks[name].work_ns
        schedule.end(name)
    return order


@given(st.lists(st.tuples(st.integers(1, 9), st.integers(1, 25)), max_size=7))
def test_as_many_tasks_are_in_time_as_in_the_best_of_all_choices(tasks):
    def are_in_time(chosen):
        ends = accumulate(run for run, _ in chosen)
        return all(end <= due for end, (_, due) in zip(ends, chosen, strict=True))

    by_deadline = sorted(tasks, key=lambda each: each[1])
    choices = (c for size in range(len(tasks) + 1) for c in combinations(by_deadline, size))
    demands = [Demand(5, ONE_SLOT, run, due - run) for run, due in tasks]
    served = [tasks[index] for index in worth_serving(demands, SlotPlan(ONE_SLOT, []), 1)]
    assert are_in_time(served)
    assert len(served) == max(len(chosen) for chosen in choices if are_in_time(chosen))


def test_tasks_start_by_age_while_that_meets_every_deadline():
    assert order_of({"old": task(5, 60), "new": task(1, 10)}) == ["old", "new"]


def test_a_near_deadline_goes_first_if_it_would_be_missed():
    assert order_of({"old": task(10, 60), "new": task(1, 10)}) == ["new", "old"]


def test_a_long_task_gives_way_to_two_short_ones_and_then_takes_the_idle_slot():
    tasks = {"long": task(10, 10), "short": task(4, 11), "other": task(4, 12)}
    assert order_of(tasks) == ["short", "other", "long"]


def test_a_late_task_keeps_its_higher_priority():
    assert order_of({"low": task(1, 5), "high": task(10, 5, priority=8)}) == ["high", "low"]


def test_near_deadlines_do_not_take_the_share_of_another_tenant():
    hurried = {f"hurried {i}": task(1, 2 + i // 2) for i in range(40)}
    patient = {f"patient {i}": task(1, 1_000, tenant="b") for i in range(40)}
    first = order_of(hurried | patient)[:20]
    assert sum(name in patient for name in first) >= 7


def test_a_bid_does_not_count_the_tasks_that_are_given_up():
    schedule = SlotSchedule(1)
    for name, each in {"a": task(10, 10), "b": task(10, 15), "c": task(10, 19)}.items():
        schedule.add(name, each)
    assert list(schedule.start(T0)) == ["a"]
    assert schedule.free_ns(T0) == [10 * SECOND]


@pytest.mark.parametrize(
    ("running", "waiting", "victim"),
    [
        (task(10, 8), task(5, 7), "running"),
        (task(10, 8), task(5, 60), None),
        (task(10, 8), task(5, 4), None),
        (task(10, 8), task(5, 8), None),
        (task(10, 8), task(5, 7, priority=2), None),
        (task(10, 12), task(5, 7), None),
    ],
    ids=["needed", "can wait", "late too", "same job", "lower priority", "began in time"],
)
def test_a_late_run_yields_only_to_a_task_that_it_would_make_late(running, waiting, victim):
    schedule = SlotSchedule(1)
    schedule.add("running", running)
    assert list(schedule.start(T0)) == ["running"]
    schedule.add("waiting", waiting)
    assert schedule.late_victim(T0) == victim
