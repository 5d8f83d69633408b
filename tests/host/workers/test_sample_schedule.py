"""Tests that a sleeping command is seldom sampled, and that no check misses what it has done."""

import os
from collections.abc import Callable

import pytest

from meshd.host.workers.child import process_tree, watch
from meshd.host.workers.child.watch import SampleSchedule


def sampled_ticks(monkeypatch: pytest.MonkeyPatch, used: Callable[[int], object]) -> list[int]:
    """Return the ticks of 1/16 s with a sample, if one check is due only 8 ticks after each."""
    schedule = SampleSchedule()
    ticks = []
    for tick in range(100):
        monkeypatch.setattr(watch, "cpu_times", lambda pids, tick=tick: used(tick))
        now = tick / 16
        if schedule.is_owed([1], now) or schedule.is_routine_due(now):
            schedule.on_sampled(now, 0.0, [0.0, now + 0.5])
            ticks.append(tick)
    return ticks


def test_a_command_is_sampled_as_it_wakes_and_by_each_check_once_it_sleeps(monkeypatch) -> None:
    ticks = sampled_ticks(monkeypatch, lambda tick: {1: tick >= 50})
    assert ticks == [0, 1, 8, 40, 50, 51, 58, 90]


@pytest.mark.parametrize("used", [lambda tick: {1: tick}, lambda tick: None])
def test_a_command_that_runs_or_cannot_be_timed_is_always_sampled(monkeypatch, used) -> None:
    assert sampled_ticks(monkeypatch, used) == list(range(100))


def test_only_a_long_sleeper_with_memory_to_spare_is_looked_at_less_often(monkeypatch) -> None:
    monkeypatch.setattr(watch, "cpu_times", lambda pids: {1: 0.0})
    schedule = SampleSchedule()
    schedule.is_owed([1], 100.0)
    assert schedule.slack_s(100.0, 1 << 30) == schedule.slack_s(900.0, -1) == 0
    assert schedule.slack_s(900.0, 64 << 20) == 1 / 32
    assert schedule.slack_s(900.0, 1 << 30) == pytest.approx(0.15)


def test_cpu_times_leave_out_a_process_that_has_ended() -> None:
    times = process_tree.cpu_times([os.getpid(), 1 << 23])
    assert times is not None and list(times) == [os.getpid()] and times[os.getpid()] > 0
