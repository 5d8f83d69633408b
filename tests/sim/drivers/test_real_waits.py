"""The threads, subprocesses and sockets of a spawned program take no time, or are refused."""

import asyncio
import queue
import socket
import sqlite3
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import anyio
import pytest
import trio

from sim import Simulation
from sim.drivers.programs import real_waits, worker_threads
from sim.drivers.scripts import stepping
from sim.scenario.errors import Unsupported
from tests.sim.drivers.lone_program import PAIR, run

both_libraries = pytest.mark.parametrize("library", ["asyncio", "trio"])


@pytest.fixture
def impatient(monkeypatch):
    for name in ("HELPER_GRACE_S", "STANDSTILL_S", "IDLE_WAIT_MAX_S"):
        monkeypatch.setattr(real_waits, name, 0.05)
    monkeypatch.setattr(worker_threads, "GRACE_S", 0.01)


def refused(remedy):
    return pytest.raises(Unsupported, match=rf"test_real_waits.py:\d+: .*{remedy}")


@both_libraries
@pytest.mark.parametrize("abandons", [False, True])
def test_threads_sleep_side_by_side_and_call_back(library, abandons):
    async def program(client):
        def work(step_s):
            for _ in range(2):
                time.sleep(step_s)
                anyio.from_thread.run(client.status)
                anyio.from_thread.run_sync(order.append, round(time.monotonic()))

        order = []
        async with anyio.create_task_group() as tasks:
            for step_s in (70, 50):
                in_thread = partial(anyio.to_thread.run_sync, abandon_on_cancel=abandons)
                tasks.start_soon(in_thread, work, step_s)
        return order

    assert run(program, library=library) == ([50, 70, 100, 140], 140)


def test_sleeping_threads_of_one_program_delay_no_other():
    async def program(client):
        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(trio.to_thread.run_sync, time.sleep, 10)

    with Simulation(PAIR) as mesh:
        mesh.spawn("*", program).wait()
        assert mesh.now_s == 10


def test_events_and_queues_wait_in_simulated_time():
    def consume(items):
        with pytest.raises(queue.Empty):
            items.get(timeout=30.1)
        return threading.Event().wait(9.9), round(time.monotonic()), items.get()

    async def program(client):
        items = queue.Queue()
        asyncio.get_running_loop().call_later(90, items.put, "item")
        return await asyncio.to_thread(consume, items)

    assert run(program) == ((False, 40, "item"), 90)


def test_the_caller_may_wake_a_program_between_calls():
    stop = threading.Event()
    with Simulation(PAIR) as mesh:
        handle = mesh.spawn("a", lambda _: stop.wait() and time.monotonic())
        mesh.run_for(7.5)
        stop.set()
        assert handle.wait() == {"a": 7.5}


def test_an_executor_keeps_its_thread_and_its_limit():
    async def program(client):
        with ThreadPoolExecutor(1) as pool:
            call = partial(asyncio.get_running_loop().run_in_executor, pool)
            database = await call(sqlite3.connect, ":memory:")
            await asyncio.gather(call(time.sleep, 10), call(time.sleep, 10), call(database.close))

    assert run(program) == (None, 20)


def test_a_crash_unwinds_a_thread_that_its_executor_joins():
    async def program(client):
        with ThreadPoolExecutor(1) as pool:
            await asyncio.get_running_loop().run_in_executor(pool, time.sleep, 100)

    with Simulation(PAIR) as mesh:
        handle = mesh.spawn("a", program)
        mesh.kill("a", at=5, lasting="5s")
        assert (handle.wait(), mesh.now_s) == ({"a": None}, 110)


def test_a_loop_that_joins_its_sleeping_pool_is_refused():
    async def program(client):
        with ThreadPoolExecutor() as pool:
            asyncio.get_running_loop().run_in_executor(pool, time.sleep, 3)
            await asyncio.sleep(1)

    with refused("thread pool"):
        run(program)


def test_a_pool_that_is_shut_down_before_its_call_begins_is_refused():
    async def program(client):
        call = asyncio.get_running_loop().run_in_executor
        with ThreadPoolExecutor() as pool:
            result = call(pool, int)
        with pytest.raises(RuntimeError, match="after shutdown"):
            call(pool, int)
        await result

    with refused("thread pool"):
        run(program)


def test_a_thread_may_join_a_sleeping_pool():
    async def program(client):
        pool = ThreadPoolExecutor(1)
        for _ in range(2):
            asyncio.get_running_loop().run_in_executor(pool, time.sleep, 3)
        await asyncio.sleep(1)
        await asyncio.to_thread(pool.shutdown)

    assert run(program) == (None, 6)


def test_a_loop_that_waits_for_a_future_behind_a_sleeping_call_is_refused(impatient):
    async def program(client):
        pool = ThreadPoolExecutor(1)
        asyncio.get_running_loop().run_in_executor(pool, time.sleep, 3)
        await asyncio.sleep(1)
        pool.submit(int).result()

    with refused("stands still"):
        run(program)


def test_a_loop_that_joins_a_thread_which_needs_it_is_refused(impatient):
    async def program(client):
        thread = threading.Thread(target=done.wait)
        thread.start()
        asyncio.get_running_loop().call_later(1, done.set)
        thread.join()

    done = threading.Event()
    with refused("stands still"):
        run(program)
    done.set()


def test_blocking_calls_keep_their_real_timeouts():
    def program(client):
        with pytest.raises(subprocess.TimeoutExpired):
            subprocess.run(["sleep", "60"], timeout=0.02)
        with ThreadPoolExecutor() as pool:
            list(pool.map(time.sleep, [0.01, 0.02]))
        with socket.create_connection(server.getsockname()) as channel:
            channel.sendall(b"x")

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert run(program) == (None, 0)


@both_libraries
def test_an_awaited_subprocess_takes_no_time(library, monkeypatch):
    async def program(client):
        with anyio.fail_after(0.01):
            done = await anyio.run_process("sleep 0.05; cat", input=bytes(300_000))
        return len(done.stdout)

    monkeypatch.setattr(real_waits, "HELPER_GRACE_S", 0)
    assert run(program, library=library) == (300_000, 0)


@both_libraries
def test_time_passes_between_the_answers_of_a_helper(library, monkeypatch):
    async def program(client):
        async with await anyio.open_process(["cat"]) as helper:
            for _ in range(2):
                await anyio.sleep(60)
                await helper.stdin.send(b"x")
                assert await helper.stdout.receive() == b"x"

    monkeypatch.setattr(real_waits, "HELPER_GRACE_S", 0)
    assert run(program, library=library, warning="runs on in real time") == (None, 120)


@both_libraries
def test_a_subprocess_without_an_end_is_refused_and_killed(library, impatient):
    async def program(client):
        async with await anyio.open_process(["sleep", "600"]) as helper:
            helpers.append(helper.pid)
            await helper.wait()

    helpers = []
    with refused("subprocess.run and a timeout"):
        run(program, library=library)
    assert not real_waits.psutil.pid_exists(helpers[0])


@both_libraries
def test_a_socket_to_the_outside_is_refused_even_if_the_program_retries(library):
    async def program(client):
        while True:
            with suppress(Exception):
                await anyio.connect_tcp(*server.getsockname())
            await anyio.sleep(1)

    with socket.create_server(("127.0.0.1", 0)) as server, refused("make a blocking call"):
        run(program, library=library)


@both_libraries
def test_sockets_between_two_tasks_take_no_time(library):
    async def program(client):
        async def answer(stream):
            async with stream:
                await anyio.sleep(30.5)
                await stream.send(b"x")
                await anyio.sleep(10)
                theirs.send(b"y")

        listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
        async with listener, anyio.create_task_group() as tasks:
            tasks.start_soon(listener.serve, answer)
            address = listener.extra(anyio.abc.SocketAttribute.local_address)
            async with await anyio.connect_tcp(*address) as stream:
                first = await stream.receive(), time.monotonic()
            await anyio.wait_readable(ours)
            tasks.cancel_scope.cancel()
        return first

    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert run(program, library=library) == ((b"x", 30.5), 40.5)


@both_libraries
def test_a_late_call_from_a_thread_in_real_time_stops_the_run(library, impatient):
    async def program(client):
        token = anyio.lowlevel.current_token().native_token
        call = token.run_sync_soon if library == "trio" else token.call_soon_threadsafe
        go = threading.Event()
        thread = threading.Thread(target=lambda: go.wait() and call(int))
        thread.start()
        await anyio.sleep(5)
        go.set()
        thread.join()
        await anyio.sleep(5)

    with refused("to_thread"):
        run(program, library=library)


def polls(client):
    deadline = time.monotonic() + 5
    while time.monotonic() < deadline:
        pass


async def polls_and_yields(client):
    deadline = time.time_ns() + 5
    while time.time_ns() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0)


async def blocks_its_loop(client):
    queue.Queue().get()


@pytest.mark.parametrize("program", [polls, polls_and_yields, blocks_its_loop])
def test_a_wait_that_cannot_end_is_refused(program, impatient):
    with refused("stands still"):
        run(program)


def test_a_loop_may_ask_the_clock_after_a_long_computation(monkeypatch):
    def program(client):
        deadline = time.monotonic() + 100
        while time.monotonic() < deadline:
            time.sleep(10)

    monkeypatch.setattr(real_waits, "STANDSTILL_S", 0)  # Every computation is then a long one.
    assert run(program) == (None, 100)


@both_libraries
def test_a_thread_may_wait_for_a_lock_only_while_no_time_must_pass(library, impatient, monkeypatch):
    async def program(client, held_s):
        async with anyio.create_task_group() as tasks:
            with (lock := threading.Lock()):
                tasks.start_soon(anyio.to_thread.run_sync, lambda: lock.acquire())
                for _ in range(20):
                    await anyio.sleep(held_s)

    with refused("hold no lock"):
        run(program, 1, library=library)
    monkeypatch.setattr(real_waits, "IDLE_WAIT_MAX_S", 60)
    assert run(program, 0, library=library) == (None, 0)


def test_time_sleep_on_the_loop_only_warns():
    async def program(client):
        time.sleep(0.01)  # noqa: ASYNC251

    assert run(program, warning="time.sleep on the event loop") == (None, 0)


@pytest.mark.long
def test_a_long_computation_is_reported_and_goes_on(monkeypatch, caplog):
    def program(client):
        while not caplog.messages:
            sum(range(10_000))

    monkeypatch.setattr(real_waits, "STANDSTILL_S", 0.2)
    assert run(program) == (None, 0)
    assert caplog.messages[0].startswith("test_real_waits.py:")


@pytest.mark.long
@both_libraries
def test_a_task_that_only_yields_is_reported(library, impatient, monkeypatch, caplog):
    async def spin():
        for _ in range(100_000):
            if line not in caplog.text:
                await anyio.lowlevel.checkpoint()

    async def program(client):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(spin)

    line = f"test_real_waits.py:{spin.__code__.co_firstlineno + 3}: simulated time stands still"
    monkeypatch.setattr(stepping, "WATCH_S", 0.01)
    monkeypatch.setattr(real_waits, "frames_of", lambda _: [])  # It is seldom seen running.
    assert run(program, library=library) == (None, 0)
    assert line in caplog.text
