"""A pytest plugin whose `sim_clock` fixture runs a trio test in simulated time.

Install pytest and pytest-trio beside meshd. Put this line into `conftest.py`:

    pytest_plugins = ["sim.pytest_plugin"]

Then save this as `test_clock.py`, and run `pytest`:

    import trio

    async def test_an_hour_takes_no_time(sim_clock):
        await trio.sleep(3600)
        assert sim_clock.now_ns == 3600 * 10**9

The plugin marks each async test that uses the fixture for pytest-trio, which passes any fixture
that is a trio clock to `trio.run`. Other async tests are left alone.
"""

from __future__ import annotations

from inspect import iscoroutinefunction

import pytest

from sim.drivers.clocks import SimClock


def pytest_itemcollected(item: pytest.Item) -> None:
    """Hand an async test that uses `sim_clock` to pytest-trio, which needs a mark or a setting."""
    if not isinstance(item, pytest.Function) or "sim_clock" not in item.fixturenames:
        return
    if iscoroutinefunction(item.function):
        item.add_marker("trio")


@pytest.fixture
def sim_clock() -> SimClock:
    """Return a simulated trio clock that starts at 0 and skips ahead whenever all tasks wait.

    The clock does not advance while a `trio.to_thread` call is running. Use `sim_clock.call_at` to
    schedule a callback.
    """
    return SimClock(seed=0)
