"""A program cannot signal, end or replace the process of its simulation."""

import multiprocessing
import os
import signal
import subprocess
import threading
import time
from contextlib import suppress

import pytest
import trio

from sim.scenario.errors import Unsupported
from tests.sim.drivers.lone_program import run

CALLS = {
    "signal.alarm": lambda: signal.alarm(1),
    "signal.setitimer": lambda: signal.setitimer(signal.ITIMER_REAL, 1),
    "signal.raise_signal": lambda: signal.raise_signal(signal.SIGUSR1),
    "signal.pause": lambda: signal.pause(),
    "trio.open_signal_receiver": lambda: trio.open_signal_receiver(signal.SIGTERM),
    "os.kill": lambda: os.kill(os.getpid(), signal.SIGTERM),
    "os._exit": lambda: os._exit(1),
    "os.abort": lambda: os.abort(),
    "os.execv": lambda: os.execlp("false", "false"),
}


@pytest.mark.parametrize("name", CALLS)
def test_the_call_is_refused_even_if_the_program_catches_that(name):
    def program(client):
        with suppress(Exception):
            CALLS[name]()

    with pytest.raises(Unsupported, match=rf"test_process_calls.py:\d+: .*{name}"):
        run(program)


def test_a_watchdog_thread_is_refused_too():
    def watch():
        with suppress(Unsupported):
            os._exit(1)

    def program(client):
        thread = threading.Thread(target=watch)
        thread.start()
        thread.join()
        time.sleep(1)

    with pytest.raises(Unsupported, match="end or replace"):
        run(program)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_children_may_exit_and_be_signalled():
    def program(client):
        child = multiprocessing.get_context("fork").Process(target=lambda: os._exit(3))
        child.start()
        child.join()
        with subprocess.Popen(["sleep", "60"]) as sleeper:
            os.kill(sleeper.pid, signal.SIGTERM)
        os.kill(os.getpid(), 0)
        return child.exitcode, sleeper.returncode, signal.alarm(0)

    assert run(program) == ((3, -signal.SIGTERM, 0), 0)
