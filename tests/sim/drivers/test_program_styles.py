"""Programs for asyncio, for trio and without either behave alike, through crashes too."""

import asyncio
import gc
import signal
import sqlite3
import time
import warnings
from contextlib import closing, suppress
from functools import partial

import anyio
import pytest
import trio

from meshd.base.program_styles import style_of
from meshd.client import MeshError
from sim import Simulation
from sim.scenario.errors import ScenarioError
from tests.sim.drivers import wildfire
from tests.sim.drivers.lone_program import PAIR, run


class Sleeper:
    async def __call__(self, client):
        await self.rest()

    async def rest(self):
        await asyncio.sleep(1)


async def with_helper(client):
    await Sleeper().rest()


async def with_argument(client, sleep):
    await sleep(1)


async def with_module(client):
    await wildfire.with_asyncio(client)


def test_the_code_of_a_program_shows_its_library_in_a_module_that_imports_both():
    programs = (Sleeper(), with_helper, with_module, partial(with_argument, sleep=asyncio.sleep))
    assert {style_of(each) for each in programs} == {"asyncio"}
    assert style_of(with_argument, [asyncio.sleep]) == "asyncio"
    assert style_of(with_argument, [trio.sleep]) == style_of(with_argument) == "trio"
    assert [style_of(each) for each in wildfire.STYLES] == ["asyncio", "trio", "plain"]


@pytest.mark.parametrize(("library", "used"), [("trio", asyncio), ("asyncio", trio)])
@pytest.mark.parametrize("seconds", [0, 1])
def test_the_wrong_library_names_the_right_one(library, used, seconds):
    with pytest.raises(ScenarioError, match=f'library="{used.__name__}"'):
        run(with_argument, lambda _: used.sleep(seconds), library=library)


def test_a_coroutine_is_not_taken_for_the_result_of_a_plain_function():
    with pytest.raises(ScenarioError, match="pass the `async def` itself"):
        run(lambda client: with_helper(client))


def test_asyncio_has_tasks_timeouts_and_queues():
    async def program(client):
        async def listen():
            async for letter in client.receive():
                await letters.put(letter.body)

        letters = asyncio.Queue()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print)
        with suppress(TimeoutError):
            async with asyncio.timeout(600), asyncio.TaskGroup() as tasks:
                tasks.create_task(listen())
                await client.send("a", b"hello")
        done, _ = await asyncio.wait([asyncio.create_task(asyncio.sleep(1, n)) for n in range(20)])
        order = [
            await each for each in asyncio.as_completed([asyncio.sleep(0, n) for n in range(20)])
        ]
        return letters.get_nowait(), [each.result() for each in done], order

    result, took_s = run(program)
    assert (result[0], took_s) == (b"hello", 601)
    assert run(program)[0] == result


@pytest.mark.parametrize("kept", [None, []])
def test_a_failed_assertion_in_a_task_that_nobody_awaits_fails_the_run(kept):
    async def check():
        raise AssertionError("mine")

    async def program(client):
        ([] if kept is None else kept).append(asyncio.create_task(check()))
        await asyncio.Event().wait()

    with pytest.raises(AssertionError, match="mine"), Simulation(PAIR) as mesh:
        mesh.spawn("a", program)
        mesh.run_for(5)


def count_start(client):
    with (client.folder / "starts").open("a") as file:
        file.write("x")
    return (client.folder / "starts").read_text().encode()


async def lives(client):
    try:
        await client.send((await client.status())["name"], count_start(client))
        await anyio.sleep_forever()
    finally:
        (client.folder / "saved").touch()
        with anyio.CancelScope(shield=True), suppress(MeshError):
            await client.send("a", b"farewell")


def lives_plainly(client):
    try:
        client.send(client.status()["name"], count_start(client))
        time.sleep(90_000)
    finally:
        (client.folder / "saved").touch()
        with suppress(MeshError):
            client.send("a", b"farewell")


LIVES = [(lives, "asyncio"), (lives, "trio"), (lives_plainly, None)]


@pytest.mark.parametrize(("program", "library"), LIVES)
def test_a_folder_follows_the_disk_and_a_crashed_program_does_nothing_more(program, library):
    def files_after(action):
        mesh.do(action, nodes="*")
        mesh.restart("*")
        mesh.run_for(5)
        return {(each.name, each.read_text()) for folder in folders for each in folder.iterdir()}

    with Simulation(PAIR) as mesh:
        folders = [mesh.client(name).folder for name in "ab"]
        mesh.spawn("*", program, library=library)
        mesh.run_for(5)
        mesh.do("backup", nodes="*")
        assert files_after("kill") == {("starts", "xx")}
        assert [each.body for each in mesh.client("a").receive(wait_s=1)] == [b"x", b"xx"]
        assert files_after("rollback") == files_after("restore-backup") == {("starts", "xx")}
        assert files_after("wipe") == {("starts", "x")}


def result_after_crash(program):
    """Crash a program once, and collect no garbage that the simulation does not ask for."""
    gc.disable()
    try:
        with Simulation(PAIR) as mesh:
            handle = mesh.spawn("a", program)
            mesh.kill("a", at=5, lasting="5s")
            return handle.wait()["a"]
    finally:
        gc.enable()


@pytest.mark.long
@pytest.mark.parametrize("is_in_folder", [True, False])
def test_a_crash_ends_a_transaction_whose_connection_is_never_closed(is_in_folder, tmp_path):
    async def program(client):
        database = sqlite3.connect((client.folder if is_in_folder else tmp_path) / "db", timeout=0)
        database.execute("create table if not exists rows (n)")
        database.execute("insert into rows values (1)")
        await asyncio.sleep(10)
        gc.collect()  # A connection of the crashed program would now delete this one's journal.
        database.commit()
        with closing(database):
            return database.execute("select * from rows").fetchall()

    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        assert result_after_crash(program) == [(1,)]


@pytest.mark.long
def test_a_crash_frees_the_port_of_a_server_that_is_never_closed():
    async def program(client):
        server = await asyncio.start_server(print, "127.0.0.1", ports[-1])
        ports.append(server.sockets[0].getsockname()[1])
        await asyncio.sleep(10)
        server.close()

    ports = [0]
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        result_after_crash(program)
    assert ports[1] == ports[2]


@pytest.mark.long
def test_all_styles_run_beside_real_daemons():
    with Simulation(PAIR, driver="real", processes=1) as mesh:
        letters = mesh.client("a").receive()
        for starts, (program, library) in enumerate(LIVES, 1):
            mesh.spawn("a", program, library=library)
            assert next(letters).body == b"x" * starts
        mesh.kill("a")
        mesh.restart("a")
        while (body := next(letters).body) != b"x" * 6:
            assert body != b"farewell"
        mesh.do("skew", nodes="b", by="20s")
        before = mesh.now
        shown = mesh.spawn("b", lambda _: time.time_ns()).wait()["b"]
        assert before <= shown - 20 * 10**9 <= mesh.now


@pytest.mark.long
def test_an_application_gives_the_same_alerts_in_each_style():
    (seen, ages), *others = (wildfire.run_seed(style, 1)[:2] for style in wildfire.STYLES)
    assert others == [(seen, ages)] * 2
    assert len(seen) > 10 and sorted(ages) == seen
    assert 30 * 60 < max(ages.values()) < wildfire.DEADLINE_S


@pytest.mark.long
@pytest.mark.parametrize(
    "style",
    [
        wildfire.with_asyncio,
        *(pytest.param(each, marks=pytest.mark.extended) for each in wildfire.STYLES[1:]),
    ],
)
def test_a_missed_deadline_and_state_that_a_crash_loses_are_found(style):
    def loses_alerts(seed, bug):
        seen, ages, _ = wildfire.run_seed(style, seed, has_faults=True, bug=bug)
        return sorted(ages) != seen

    assert max(wildfire.run_seed(style, 1, bug="late")[1].values()) > wildfire.DEADLINE_S
    seed = next(seed for seed in range(1, 11) if loses_alerts(seed, "volatile"))
    assert not loses_alerts(seed, "")
