"""A pytest plugin whose `sim_clock` fixture runs a trio test in simulated time.

Install pytest-trio, add `pytest_plugins = ["sim.pytest_plugin"]` to your conftest.py, and request
the fixture in a test:

    async def test_an_hour_takes_no_time(sim_clock):
        await trio.sleep(3600)
        assert sim_clock.now_ns == 3600 * 10**9

This works because pytest-trio passes any fixture that is a trio clock to `trio.run`.
"""

from __future__ import annotations

import pytest

from sim.drivers.clocks import SimClock


@pytest.fixture
def sim_clock() -> SimClock:
    """Return a simulated trio clock that starts at 0 and skips ahead whenever all tasks wait.

    The clock does not advance while a `trio.to_thread` call is running. Use `sim_clock.call_at` to
    schedule a callback.
    """
    return SimClock(seed=0)
