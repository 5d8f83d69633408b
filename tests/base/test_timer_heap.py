"""The heap of keyed timers, compared with a plain table that is searched in full."""

from random import Random

from meshd.base.timers import Timers


def test_timers_fire_as_a_full_search_of_the_latest_deadlines_would() -> None:
    rng = Random(1)
    timers: Timers[int] = Timers()
    table: dict[int, int] = {}
    for now in range(3000):
        key = rng.randrange(30)
        at = None if rng.random() < 0.2 else now + rng.randrange(200)
        timers.set(key, at)
        if at is None:
            table.pop(key, None)
        else:
            table[key] = at
        assert timers.next_deadline() == min(table.values(), default=None)
        if now % 50 == 0:
            due = [table.pop(key) for key in timers.pop_due(now)]
            assert due == sorted(due)
            assert max(due, default=now) <= now < min(table.values(), default=now + 1)
        assert len(timers) == len(table)


def test_equal_deadlines_fire_in_the_order_in_which_they_were_set() -> None:
    timers: Timers[str] = Timers()
    for key in "cab":
        timers.set(key, 5)
    assert timers.pop_due(4) == []
    assert timers.pop_due(5) == ["c", "a", "b"]
