"""Tests the eviction of old entries from caches."""

from meshd.base.ageing import KEPT_DAYS, AgeLimit


def test_a_cache_keeps_its_recent_and_its_protected_entries() -> None:
    limit = AgeLimit()
    cache: dict[int, None] = {}
    for day in range(100):
        cache[day] = None
        limit.on_write()
        limit.end_day(cache, kept={3})
    assert list(cache) == [3, *range(99 - KEPT_DAYS, 100)]
