"""The simulator's trio loop has no periodic step, and still notices what happens outside it."""

import signal
import socket
import threading
from functools import partial

import pytest
import trio

from protocols.types import SECOND
from sim import Simulation
from sim.drivers.programs.guest_loop import GuestLoop
from sim.world import World
from tests.sim.drivers.lone_program import PAIR


@pytest.fixture
def world():
    return World(1, start=0)


@pytest.fixture
def loop(world):
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    loop = GuestLoop(world)
    loop.start()
    yield loop
    loop.close()
    signal.signal(signal.SIGINT, previous)


def test_an_idle_loop_is_not_stepped(world, loop, monkeypatch):
    loop.spawn(partial(trio.sleep, 1e300))
    world.run_for(SECOND)
    with monkeypatch.context() as patch:
        patch.setattr(loop, "run_until_idle", lambda: pytest.fail("the loop was stepped"))
        world.run_for(86_400 * SECOND)


def test_an_event_that_is_set_outside_wakes_its_task_at_once(world, loop):
    event = trio.Event()
    woken = []

    async def wait():
        await event.wait()
        woken.append(trio.current_time())

    loop.spawn(wait)
    world.run_for(7.5 * SECOND)
    event.set()
    world.run_for(SECOND)
    assert woken == [7.5]


def test_ctrl_c_reaches_an_idle_loop_in_the_main_thread(world, loop):
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)
        loop.notice_threads()
        world.run_for(SECOND)


@pytest.mark.long
def test_a_call_from_another_thread_is_made_during_an_idle_run():
    calls = []
    with Simulation(PAIR) as mesh:
        mesh.client("a")
        world = mesh._run.mesh.world
        ask = partial(world.applications.loop.call_soon, lambda: calls.append(world.now))
        thread = threading.Thread(target=ask)
        world.call_after(100 * SECOND, lambda: (thread.start(), thread.join()))
        mesh.run_for("1h")
        assert len(calls) == 1


@pytest.mark.long
def test_the_caller_may_write_to_a_programs_socket_between_calls():
    async def program(client):
        await trio.lowlevel.wait_readable(theirs)
        return trio.current_time()

    ours, theirs = socket.socketpair()
    with ours, theirs, Simulation(PAIR) as mesh:
        handle = mesh.spawn("a", program)
        mesh.run_for(7.5)
        ours.send(b"x")
        assert handle.wait() == {"a": 7.5}
