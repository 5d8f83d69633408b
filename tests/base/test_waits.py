"""The lengths of waits: exponential backoff, and their stretching under a fast clock."""

import pytest

from meshd.base.waits import Backoff, Pace
from protocols.types import HOUR, SECOND


def test_a_backoff_doubles_up_to_its_limit() -> None:
    assert [Backoff(3, 20).delay_ns(retries) for retries in range(5)] == [3, 6, 12, 20, 20]


def test_a_backoff_can_grow_by_another_factor() -> None:
    assert [Backoff(2, factor=8).delay_ns(retries) for retries in range(4)] == [2, 16, 128, 1024]


def test_a_backoff_without_a_limit_stays_within_64_bits_after_any_number_of_retries() -> None:
    assert 100 * 365 * 24 * HOUR < Backoff(SECOND).delay_ns(10**12) < 1 << 63


@pytest.mark.parametrize(("speed", "seconds"), [(0.5, 2), (1.0, 2), (2.5, 6), (300.0, 600)])
def test_a_stretched_wait_is_no_shorter_in_real_or_mission_time(speed: float, seconds: int) -> None:
    assert Pace.from_speed(speed).stretch(2 * SECOND) == seconds * SECOND
