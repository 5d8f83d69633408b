"""The lengths of waits: exponential backoff."""

from __future__ import annotations

from meshd.base.waits import Backoff
from protocols.types import HOUR, SECOND


def test_a_backoff_doubles_up_to_its_limit() -> None:
    assert [Backoff(3, 20).delay_ns(retries) for retries in range(5)] == [3, 6, 12, 20, 20]


def test_a_backoff_can_grow_by_another_factor() -> None:
    assert [Backoff(2, factor=8).delay_ns(retries) for retries in range(4)] == [2, 16, 128, 1024]


def test_a_backoff_without_a_limit_stays_within_64_bits_after_any_number_of_retries() -> None:
    assert 100 * 365 * 24 * HOUR < Backoff(SECOND).delay_ns(10**12) < 1 << 63
