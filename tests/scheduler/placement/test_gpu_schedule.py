"""Tests of `SlotSchedule` with GPUs: packing, backfilling, bids, fair shares and preemption."""

from collections import defaultdict
from random import Random

import pytest

from meshd.scheduler.placement.gpu_needs import gpu_room
from meshd.scheduler.placement.gpu_pool import GpuLoan
from meshd.scheduler.placement.slot_plan import Size
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from protocols.gpus import GpuDemand, NodeGpus
from protocols.types import SECOND

WHOLE = GpuDemand(1)


def part(memory_mb: int) -> GpuDemand:
    return GpuDemand(1, memory_mb)


def add(schedule, key, demand=None, seconds=10, *, owner="a", operator="", priority=5, slots=1):
    task = SlotTask(owner, priority, seconds * SECOND, ready=True, size=Size(slots), job=str(key))
    if demand:
        schedule.add_need(task, GpuLoan(demand, operator))
    schedule.add(key, task)
    return task


def start(schedule, at_s=0):
    """Start what can start, and return the GPUs of each such task."""
    keys = list(schedule.start(at_s * SECOND))
    running = schedule.view()[0]
    return {key: running[key].loan.devices if running[key].loan else () for key in keys}


def free_s(schedule, demand=None):
    size = Size(1, 0, schedule.gpus.planned_mb(demand) if demand else 0)
    return [at / SECOND for at in schedule.free_ns(0, size=size)]


def test_a_part_goes_to_the_fullest_gpu_that_fits():
    schedule = SlotSchedule(8, gpus=(100, 100, 100))
    for key, memory_mb in enumerate((50, 70, 30, 40, 20)):
        add(schedule, key, part(memory_mb))
    assert start(schedule) == {0: (0,), 1: (1,), 2: (1,), 3: (0,), 4: (2,)}


def test_free_memory_on_two_gpus_does_not_add_up():
    schedule = SlotSchedule(8, gpus=(100, 100))
    for key in range(3):
        add(schedule, key, part(60))
    assert list(start(schedule)) == [0, 1]


def test_two_operators_never_share_a_gpu():
    schedule = SlotSchedule(8, gpus=(100,))
    add(schedule, "ours", part(10), operator="x")
    add(schedule, "theirs", part(10), operator="y")
    assert list(start(schedule)) == ["ours"]
    schedule.end("ours")
    assert list(start(schedule)) == ["theirs"]


def test_a_gpu_stays_lent_while_its_task_is_being_stopped():
    schedule = SlotSchedule(4, gpus=(100,))
    first = add(schedule, "first", WHOLE)
    add(schedule, "second", WHOLE)
    start(schedule)
    schedule.stop("first", "run", 0)
    assert not start(schedule) and schedule.gpus.loans == [first.loan]
    assert first.loan.devices == (0,)
    schedule.mark_stopped("run")
    assert start(schedule) == {"second": (0,)}


def test_a_task_that_waits_for_a_gpu_holds_up_none_without():
    schedule = SlotSchedule(4, gpus=(100,))
    add(schedule, "running", WHOLE)
    add(schedule, "wide", WHOLE, slots=4)
    add(schedule, "long", seconds=1_000)
    assert list(start(schedule)) == ["running", "long"]


def test_a_bid_counts_the_queue_for_gpus_only_for_work_that_needs_them():
    schedule = SlotSchedule(4, gpus=(100, 100))
    for key in range(5):
        add(schedule, key, WHOLE)
    start(schedule)
    assert free_s(schedule, WHOLE) == [20, 30]
    assert free_s(schedule, GpuDemand(2)) == [30]
    assert free_s(schedule) == [0, 0, 20, 30] and schedule.wait_ns(0) == 0


def test_only_a_short_task_may_use_a_gpu_for_which_a_larger_one_waits():
    schedule = SlotSchedule(8, gpus=(100, 100))
    add(schedule, "running", WHOLE)
    add(schedule, "both", GpuDemand(2))
    add(schedule, "long", WHOLE, seconds=11)
    add(schedule, "short", WHOLE, seconds=9)
    assert list(start(schedule)) == ["running", "short"]


def test_a_gpu_counts_as_its_share_of_the_slots():
    schedule = SlotSchedule(4, gpus=(100, 100))
    add(schedule, "gpu", WHOLE, owner="a")
    add(schedule, "cpu", owner="b")
    start(schedule)
    add(schedule, "older", owner="a", slots=2)
    add(schedule, "newer", owner="b", slots=2)
    assert list(start(schedule)) == ["newer"]


def test_only_the_task_that_has_the_gpu_is_preempted_for_it():
    schedule = SlotSchedule(4, gpus=(100,))
    add(schedule, "cpu", priority=1)
    add(schedule, "gpu", WHOLE, priority=2)
    start(schedule)
    add(schedule, "urgent", WHOLE, priority=9)
    assert not start(schedule) and not schedule.victims({"cpu": 0})
    assert schedule.victims({"cpu": 0, "gpu": SECOND}) == ["gpu"]
    schedule.stop("gpu", "run", 0)
    assert not schedule.victims({"cpu": 0})


def test_an_overloaded_gpu_gives_up_its_longest_task_and_none_without():
    schedule = SlotSchedule(4, gpus=(100,))
    tasks = {"long": (WHOLE, 20), "cpu": (None, 30), "one": (WHOLE, 8), "two": (WHOLE, 8)}
    for key, (demand, seconds) in tasks.items():
        task = SlotTask("a", 5, seconds * SECOND, ready=True, job=key)
        task.starts_by = (max(seconds, 21) - seconds) * SECOND
        if demand:
            schedule.add_need(task, GpuLoan(demand))
        schedule.add(key, task)
    assert set(start(schedule)) == {"cpu", "one"}


@pytest.mark.parametrize(
    ("demand", "taken", "room"),
    [
        (WHOLE, [], 2),
        (WHOLE, [part(10)], 1),
        (WHOLE, [GpuDemand(2), part(10)], 0),
        (part(40), [part(40)], 3),
        (part(40), [WHOLE, part(70)], 0),
    ],
)
def test_an_executor_counts_the_workers_that_fit_beside_its_others(demand, taken, room):
    assert gpu_room(demand, NodeGpus(2, 100).features, taken) == room


SIZES_MB = (100, 100, 60)
DEMANDS = (None, None, WHOLE, WHOLE, GpuDemand(2), part(20), part(30), part(50), part(80))


def check_loans(schedule):
    """Fail if a GPU is lent beyond its memory or to two operators, or if a loan has no task."""
    tasks = (*schedule.view()[0].values(), *schedule.stopping.values())
    loans = [task.loan for task in tasks if task.loan]
    assert set(loans) == set(schedule.gpus.loans)
    on_device = defaultdict(list)
    for loan in loans:
        assert len(set(loan.devices)) == loan.demand.gpus
        for device in loan.devices:
            on_device[device].append(loan)
    for device, own in on_device.items():
        assert sum(each.demand.memory_mb or SIZES_MB[device] for each in own) <= SIZES_MB[device]
        assert len({each.operator for each in own}) == 1


@pytest.mark.parametrize("seed", range(6))
def test_no_gpu_is_lent_twice_or_lost_under_random_ends_stops_and_faults(seed):
    rng = Random(seed)
    schedule = SlotSchedule(6, gpus=SIZES_MB)
    empty = schedule.room
    running, waiting = schedule.view()
    for now in range(10_000):
        if now < 300 and len(waiting) < 6:
            options = {"operator": rng.choice("xxy"), "priority": rng.choice((5, 5, 7))}
            add(schedule, now, rng.choice(DEMANDS), rng.randint(1, 9), **options)
        schedule.gpus.faults = {1: "sick"} if now < 300 and now // 20 % 4 == 1 else {}
        schedule.recount_gpus()
        for key, code in schedule.stranded():
            assert code == "gpu-shortage"
            schedule.stop(key, key, now * SECOND)
        if running and rng.random() < 0.5:
            schedule.end(rng.choice(list(running)))
        if running and rng.random() < 0.1:
            key = rng.choice(list(running))
            schedule.stop(key, key, now * SECOND)
        if schedule.stopping and rng.random() < 0.3:
            schedule.mark_stopped(rng.choice(list(schedule.stopping)))
        for devices in start(schedule, now).values():
            assert schedule.gpus.faults.keys().isdisjoint(devices)
        check_loans(schedule)
        if now >= 300 and not (running or waiting or schedule.stopping):
            break
    assert schedule.room == empty and schedule.gpus.idle() == NodeGpus(3, 100)


@pytest.mark.parametrize("seed", range(6))
def test_a_task_for_all_gpus_starts_in_an_endless_stream_of_parts_that_overrun(seed):
    rng = Random(seed)
    schedule = SlotSchedule(8, gpus=SIZES_MB)
    waiting = schedule.view()[1]
    ends = {}
    for now in range(120):
        for key in [key for key, at in ends.items() if at <= now]:
            del ends[key]
            schedule.end(key)
        if len(waiting) < 4:
            add(schedule, now, GpuDemand(3) if now == 5 else part(rng.choice((20, 50))), 2)
        ends |= {key: now + rng.randint(1, 15) for key in start(schedule, now)}
        if 5 in ends:
            return
    pytest.fail("the task for all GPUs has starved")
