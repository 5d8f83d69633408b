"""A loop that aligns its sleeps to the clock runs once a period, and other sleeps stay exact."""

# ruff: noqa: ASYNC110, TID251 - these programs read their clocks and sleep in loops

import asyncio
import inspect
import math
import sys
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from types import ModuleType, SimpleNamespace

import anyio
import pytest
import trio

from sim import Simulation
from tests.sim.drivers.lone_program import PAIR, run


def until_next_minute():
    now = datetime.now(UTC)
    target = now.replace(second=0, microsecond=0)
    return (target + timedelta(minutes=target < now) - now).total_seconds()


def blocking(client, sample):
    while sample():
        time.sleep(-time.time() % 60)


def with_helper(client, sample):
    while sample():
        threading.Event().wait(until_next_minute())


def with_ceiling(client, sample):
    while sample():
        now = time.monotonic()
        time.sleep(max(0, math.ceil(now / 60) * 60 - now))


async def in_asyncio(client, sample):
    while sample():
        await asyncio.sleep(delay=-asyncio.get_running_loop().time() % 60)


async def with_timeout(client, sample):
    while sample():
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), -time.time() % 60)


async def in_trio(client, sample):
    while sample():
        await trio.sleep((60 - time.time() % 60) % 60)


async def with_deadline(client, sample):
    while sample():
        await trio.sleep_until(math.ceil(trio.current_time() / 60) * 60)


async def in_anyio(client, sample):
    while sample():
        await anyio.sleep(-time.time() % 60)


BLOCKING = [blocking, with_helper, with_ceiling]


@pytest.mark.parametrize("start_s", [0, 5, 5.3])
@pytest.mark.parametrize(
    "program", [*BLOCKING, in_asyncio, with_timeout, in_trio, with_deadline, in_anyio]
)
def test_an_aligned_loop_runs_once_a_period(program, start_s):
    def sample():
        times.append(round(time.monotonic(), 2))
        return len(times) < 5

    times = []
    with Simulation(PAIR) as mesh:
        mesh.spawn("b", id).wait()  # `time.monotonic` counts from the first program.
        mesh.run_for(start_s)
        mesh.spawn("a", program, sample).wait()
    assert times[1:] == ([60, 120, 180, 240] if start_s else [0, 60, 120, 180])


@pytest.mark.parametrize("library", ["asyncio", "trio"])
@pytest.mark.parametrize("seconds", [10, 10.0, 0.25])
def test_other_sleeps_are_exact(library, seconds):
    async def program(client):
        began = time.time()
        for count in range(12):
            if count % 2:
                await anyio.sleep(seconds)
            else:
                await anyio.to_thread.run_sync(time.sleep, seconds)
            assert time.time() - began == (count + 1) * seconds
        return inspect.iscoroutinefunction(asyncio.sleep)

    assert run(program, library=library)[0]


def test_a_setting_stays_exact_beside_a_rounded_timestamp():
    def program(client, settings):
        stamps = []
        for _ in range(3):
            stamps.append(datetime.now(UTC).replace(microsecond=0))
            time.sleep(settings.period_s)
        return time.monotonic()

    assert run(program, SimpleNamespace(period_s=60.0)) == (180, 180)


def test_a_loop_without_source_does_not_repeat_at_one_instant():
    names = {"time": time, "__name__": "typed"}
    source = "def program(client):\n for _ in range(4): time.sleep(-time.time() % 60)"
    exec(source, names)
    assert run(names["program"]) == (None, 180)


@pytest.fixture
def cache_class(monkeypatch):
    class TTLCache(dict):
        """The part of cachetools' class that the simulation looks at."""

        def __init__(self, ttl, timer=time.monotonic):
            self.ttl = ttl
            self.timer = timer

    module = ModuleType("cachetools")
    module.TTLCache = TTLCache
    monkeypatch.setitem(sys.modules, "cachetools", module)
    return TTLCache


@pytest.mark.parametrize(
    ("options", "warning"),
    [
        ({"ttl": 60}, "timer=time.time"),
        ({"ttl": 600}, None),
        ({"ttl": 60, "timer": time.time}, None),
    ],
)
def test_a_cache_with_the_real_clock_warns_once_that_matters(cache_class, options, warning):
    def program(client):
        cache = cache_class(**options)
        cache["key"] = 40
        for _ in range(4):
            time.sleep(cache["key"])

    assert run(program, warning=warning) == (None, 160)
