"""A spawned program sees its node's clock and seeded randomness, and nobody else does."""

# ruff: noqa: TID251

import asyncio
import contextvars
import importlib
import logging
import queue
import random
import secrets
import socket
import subprocess
import sys
import threading
import time
import uuid
from datetime import UTC, datetime
from random import random as draw
from time import monotonic
from time import sleep as nap

import pytest
import time_machine

from meshd.node.node import Node
from sim import Simulation
from sim.drivers.programs.host_api import HostApi
from tests.sim.drivers.lone_program import PAIR, run

IN_2001 = PAIR | {"epoch": "2001-09-09T01:46:40Z"}
EPOCH_S = 1e9


def now():
    return datetime.now(UTC).timestamp()


async def read_clocks(client):
    began = monotonic()
    await asyncio.sleep(100)
    shown = [now(), time.time_ns() / 1e9, logging.makeLogRecord({}).created]
    shown.append(await asyncio.to_thread(now))
    shown.append(datetime.fromisoformat((await client.status())["mission_time"]).timestamp())
    return {round(each - EPOCH_S, 1) for each in shown}, round(monotonic() - began, 1)


def test_every_clock_shows_the_time_of_the_node_even_if_that_is_wrong():
    with Simulation(IN_2001) as mesh:
        handle = mesh.spawn("*", read_clocks)
        mesh.do("skew", nodes="b", by="30s", at=1)
        assert handle.wait() == {"a": ({100}, 100), "b": ({130}, 100)}


def test_a_keyword_leaves_the_clock_real_beside_a_program_without_it():
    with Simulation(IN_2001) as mesh:
        assert mesh.spawn("a", lambda _: now()).wait()["a"] == EPOCH_S
        assert now() <= mesh.spawn("a", lambda _: now(), real_clock=True).wait()["a"] <= now()


def test_nodes_handlers_threads_and_the_caller_keep_their_clock(monkeypatch):
    seen = {}

    def spy(owner, name):
        real = getattr(owner, name)
        note = seen.setdefault(owner, []).append
        monkeypatch.setattr(owner, name, lambda *given: note(now()) or real(*given))

    def program(client):
        client.send("a", b"hello")
        thread = threading.Thread(target=lambda: seen.update(thread=[now()]))
        thread.start()
        thread.join()

    spy(Node, "handle")
    spy(HostApi, "__call__")
    began = now()
    with Simulation(IN_2001) as mesh:
        mesh.spawn("a", program).wait()
        assert now() >= began
    assert [min(each) >= began for each in seen.values()] == [True] * 3


def test_the_travel_of_a_test_and_the_clock_of_a_program_are_independent():
    with Simulation(IN_2001) as mesh:
        for year in (1980, 1990):  # The first begins before our clock, and ends before it too.
            with time_machine.travel(datetime(year, 6, 1, tzinfo=UTC)):
                assert mesh.spawn("a", lambda _: now()).wait()["a"] == EPOCH_S
                assert datetime.now(UTC).year == year
        assert now() > 1.7e9
    assert not time_machine.escape_hatch.is_travelling()


def draws_of(seed):
    def program(client, new_id=uuid.uuid4, uniform=random.uniform):
        drawn.append((draw(), uniform(0, 1), random.gauss(0, 1), random.randbytes(8), new_id()))
        keys.append(secrets.token_hex())

    drawn, keys = [], []
    with Simulation(PAIR, seed) as mesh:
        mesh.spawn("*", program)
        mesh.spawn("a", program).wait()
        mesh.kill("b", lasting="1s")
        mesh.run_for(2)
    return [each for row in drawn for each in row], keys


def test_randomness_follows_the_seed_and_differs_by_node_program_and_start():
    (first, keys), (again, other_keys), (other, _) = map(draws_of, (1, 1, 2))
    assert first == again
    assert len({*first, *other}) == 2 * 4 * 5
    assert len({*keys, *other_keys}) == 8


def test_a_simulation_leaves_its_process_as_it_found_it(tmp_path, monkeypatch):
    async def program(client):
        importlib.import_module("imported_late")
        random.seed(draw())
        await asyncio.gather(asyncio.to_thread(nap, 9_000), client.read(wait_s=99))

    def state():
        owners = (time, random, random._inst, queue, threading.Thread, threading.Condition)
        owners += (socket.socket, subprocess.Popen, logging.Logger)
        return [dict(vars(each)) for each in owners], random.getstate(), uuid.os, nap, draw

    (tmp_path / "imported_late.py").write_text("from time import sleep")
    monkeypatch.syspath_prepend(tmp_path)
    before = state()
    threads = set(threading.enumerate())
    with Simulation(PAIR) as mesh:
        mesh.spawn("*", program)
        run(lambda _: None)  # Closing another simulation must restore nothing yet.
        mesh.run_for(10)
        assert state() != before
    assert state() == before
    assert set(threading.enumerate()) <= threads
    assert sys.modules.pop("imported_late").sleep is time.sleep
    assert not time_machine.escape_hatch.is_travelling()


def test_the_saved_log_has_records_that_the_root_logger_drops(tmp_path, caplog, monkeypatch):
    def program(client):
        nap(60)
        logging.getLogger("fire").info("smoke over %s", "Etna")
        logging.getLogger("fire").debug("details")
        logging.getLogger("fire").error("password")
        raise KeyError("mine")

    monkeypatch.setattr(logging.getLogger("fire"), "filters", [lambda each: each.msg != "password"])
    with Simulation(PAIR) as mesh:
        with pytest.raises(KeyError):
            mesh.spawn("b", program).wait()
        text = (mesh.save(tmp_path / "run", report=False) / "programs.log").read_text()
    assert "smoke over Etna" in text and "KeyError: 'mine'" in text
    assert "details" not in text and "password" not in text and "smoke" not in caplog.text


RESTING = """
import uuid
from random import random
from time import sleep

def rest(n):
    return sleep(0) or n + int(random()) + uuid.uuid4().version
"""

SUBMITTING = f"""
import logging
from time import sleep as nap
from meshd.client import Job
from resting import rest
from sim import Simulation

logging.getLogger("sim").disabled = True  # On a slow machine, it would report a standstill.
job = Job(function=lambda n: nap(0) or rest(n), items=[1], guardians=1)
with Simulation({PAIR}, allow_commands=True) as mesh:
    mesh.run_for(3)
    print(mesh.spawn("a", lambda client: client.run(job)).wait())
"""


@pytest.mark.long
def test_a_job_may_use_the_functions_that_are_replaced(tmp_path):
    """A process of its own is needed, since a job's warnings concern all imported modules."""
    (tmp_path / "resting.py").write_text(RESTING)
    (tmp_path / "script.py").write_text(SUBMITTING)
    done = subprocess.run([sys.executable, tmp_path / "script.py"], capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("{'a': [5]}\n", "")


def test_a_task_with_an_empty_context_sees_the_clock_of_its_node():
    async def read():
        return now()

    async def program(client):
        return await asyncio.create_task(read(), context=contextvars.Context()) - now()

    assert run(program)[0] == 0
