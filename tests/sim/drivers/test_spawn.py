"""Tests of `Simulation.spawn`: results, crashes, errors, refusals, Ctrl-C and cleanup."""

import pickle
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio
import pytest
import trio

from sim import Simulation, Spawned
from sim.drivers.programs import interrupts
from sim.drivers.programs.guest_loop import GuestLoop
from sim.drivers.scripts import spawned
from sim.scenario.errors import ScenarioError, Unsupported
from sim.simulation import _Checkpoint, _Recipe
from sim.world import World

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "10m"}
REAL = pytest.param("real", marks=[pytest.mark.long, pytest.mark.extended])
both_drivers = pytest.mark.parametrize("driver", ["heap", REAL])


@pytest.fixture
def driver() -> str:
    return "heap"


@pytest.fixture
def mesh(driver: str) -> Iterator[Simulation]:
    with Simulation(PAIR, 7, driver=driver, processes=1 if driver == "real" else 2) as mesh:
        yield mesh


@pytest.fixture
def ctrl_c():
    """Return a function that presses Ctrl-C, even in a background job, which ignores SIGINT."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield partial(signal.pthread_kill, threading.main_thread().ident, signal.SIGINT)
    signal.signal(signal.SIGINT, previous)


async def name_after(client, seconds):
    await anyio.sleep(seconds)
    return (await client.status())["name"]


async def raise_after(client, seconds, error):
    try:
        await trio.sleep(seconds)
    finally:
        raise error


async def log_lives(client, log):
    log.append("start")
    try:
        async for _ in client.receive():
            pass
    finally:
        log.append("end")


@both_drivers
def test_wait_returns_the_results_or_names_the_late_nodes(mesh):
    handle = mesh.spawn("*", name_after, 1)
    assert isinstance(handle, Spawned)
    with pytest.raises(TimeoutError, match=r"on \['b'\] at .* s, with seed 7"):
        mesh.spawn("b", name_after, 900).wait("10ms")
    assert handle.wait() == handle.results == {"a": "a", "b": "b"}
    assert mesh.now_s < (1.1 if mesh.driver == "heap" else mesh.duration_s)


@pytest.mark.parametrize(
    ("driver", "crash"),
    [("heap", "kill"), ("heap", "wipe"), pytest.param("real", "kill", marks=REAL.marks)],
)
def test_a_program_ends_and_starts_with_its_node(mesh, crash):
    log = []
    mesh.spawn("b", log_lives, log)
    mesh.spawn("b", name_after, 0.1).wait()
    mesh.do(crash, nodes="b")
    late = mesh.spawn("b", name_after, 0)
    mesh.spawn("a", name_after, 0.1).wait()
    assert log == ["start", "end"]
    mesh.restart("b")
    assert late.wait() == {"b": "b"}
    mesh.close()
    assert log == ["start", "end"] * 2


@pytest.mark.parametrize("fault", [{"do": "reboot", "by": "0s"}, {"do": "skew", "by": "-1h"}])
def test_a_program_follows_a_node_that_restarts_by_itself(mesh, fault):
    log = []
    mesh.spawn("b", log_lives, log)
    mesh.run_for(1)
    mesh.do(fault | {"nodes": "b"})
    mesh.run_for(300)
    assert log == ["start", "end", "start"]


@pytest.mark.parametrize(
    ("driver", "raised", "seen"),
    [
        ("heap", ScenarioError, ScenarioError),
        ("heap", SystemExit, RuntimeError),
        ("heap", pytest.fail.Exception, pytest.fail.Exception),
        pytest.param("real", pytest.fail.Exception, pytest.fail.Exception, marks=REAL.marks),
    ],
)
def test_an_exception_stops_the_run_and_names_node_time_and_seed(mesh, raised, seen):
    with pytest.raises(seen, match=r"raise_after on b at [\d.]+ s, with seed 7"):
        mesh.spawn("b", raise_after, 0.5, raised("mine"))
        mesh.run_for(500)
    assert mesh.now_s < 500
    with pytest.raises(ScenarioError, match=r"stopped .*mine"):
        mesh.run_for(1)


@pytest.mark.parametrize("kind", [KeyError, FileNotFoundError, TimeoutError])
def test_a_waiting_client_passes_on_the_exception_of_a_program(mesh, kind):
    mesh.spawn("b", raise_after, 1, kind("mine"))
    with pytest.raises(kind, match="mine"):
        mesh.client("a").read(wait_s=60)


def test_an_exception_in_the_last_instant_fails_the_run(mesh):
    mesh.spawn("b", raise_after, 900, KeyError("mine"))
    mesh.kill("b", at=600)
    with pytest.raises(KeyError, match="at 600 s"):
        mesh.finish()


@both_drivers
def test_close_raises_every_exception_of_the_cleanup(mesh):
    for name in mesh.names:
        mesh.spawn(name, raise_after, 900, KeyError(name))
    with pytest.raises(KeyError, match="Also raised: KeyError"):
        mesh.close()


@both_drivers
def test_shielded_cleanup_can_use_its_node_but_cannot_block_close(mesh):
    names = []

    async def program(client):
        with trio.CancelScope(shield=True):
            names.append(await name_after(client, 0.2))
            await trio.sleep_forever()

    mesh.spawn("b", program)
    mesh.close()
    assert names == ["b"]


@pytest.mark.long
@both_drivers
@pytest.mark.parametrize("awaits", [False, True])
def test_ctrl_c_ends_a_busy_loop(mesh, ctrl_c, awaits):
    async def program(client):
        await trio.sleep(0.2)
        ctrl_c()
        while True:
            if awaits:
                await trio.lowlevel.checkpoint()

    before = set(threading.enumerate())
    with pytest.raises(KeyboardInterrupt):
        mesh.spawn("b", program).wait()
    mesh.close()
    assert not {each.name for each in set(threading.enumerate()) - before} & {
        "simulation",
        "programs",
    }


@pytest.mark.long
@both_drivers
def test_ctrl_c_leaves_a_blocked_program_behind(mesh, ctrl_c, monkeypatch):
    monkeypatch.setattr(interrupts, "PATIENCE_S", 0)
    released = threading.Event()
    threads = []

    async def program(client):
        threads.append(threading.current_thread())
        await trio.sleep(0.2)
        ctrl_c()
        released.wait()

    with pytest.raises(KeyboardInterrupt):
        mesh.spawn("b", program).wait()
    with pytest.warns(RuntimeWarning, match="left behind"):
        mesh.close()
    released.set()
    threads[0].join()


@pytest.mark.long
@both_drivers
@pytest.mark.parametrize("library", ["asyncio", None])
def test_ctrl_c_ends_a_busy_loop_of_the_other_styles(mesh, ctrl_c, library):
    def compute(client):
        threads.append(threading.current_thread())
        ctrl_c()
        while True:
            sum(range(100))

    async def program(client):
        compute(client)

    threads = []
    with pytest.raises(KeyboardInterrupt):
        mesh.spawn("b", program if library else compute, library=library).wait()
    mesh.close()
    assert not threads[0].is_alive()


@both_drivers
@pytest.mark.parametrize("callee", ["client", "simulation"])
def test_a_blocking_call_in_a_program_is_refused(mesh, callee):
    call = mesh.client("a").status if callee == "client" else mesh.heal

    async def program(client):
        call()

    with pytest.raises((ScenarioError, Unsupported), match="AsyncMesh"):
        mesh.spawn("b", program).wait()


def test_a_second_thread_is_refused_instead_of_deadlocking(mesh):
    async def program(client):
        with ThreadPoolExecutor() as pool:
            pool.submit(mesh.heal).result()

    with pytest.raises(Unsupported, match="one thread"):
        mesh.spawn("b", program).wait()


def test_only_an_accepted_program_prevents_copies(mesh, monkeypatch):
    monkeypatch.setattr(spawned, "SPAWNED_NODES_MAX", 1)
    for nodes in ([], "*"):
        with pytest.raises(ScenarioError, match="select from 1 to 1"):
            mesh.spawn(nodes, name_after, 0)
    with pytest.raises(ScenarioError, match="async def"):
        mesh.spawn("a", "program")
    mesh.copy().close()
    mesh.spawn("a", name_after, 0)
    with pytest.raises(ScenarioError, match="`spawn`; make another"):
        mesh.copy()


def test_no_wait_outlasts_the_scenario(mesh):
    client = mesh.client("a")
    with pytest.raises(ScenarioError, match="raise `duration`"):
        mesh.spawn("a", name_after, 900).wait("1h")
    assert mesh.now_s == 600
    with pytest.raises(ScenarioError, match="raise `duration`"):
        for _ in range(10):
            client.read(wait_s=0.4)
    assert client.status()["name"] == "a"
    mesh.close()
    with pytest.raises(ScenarioError, match="closed"):
        client.status()


async def test_two_simulations_work_inside_trio_and_leave_no_thread():
    async def program(client):
        await trio.to_thread.run_sync(int)
        return await name_after(client, 1)

    before = set(threading.enumerate())
    with Simulation(PAIR) as first, Simulation(PAIR) as second:
        for handle in [each.spawn("a", program) for each in (first, second)]:
            await trio.lowlevel.checkpoint()
            assert handle.wait() == {"a": "a"}
    assert set(threading.enumerate()) <= before


def test_a_dropped_simulation_ends_its_programs():
    log = []
    Simulation(PAIR).spawn("a", log_lives, log)
    assert log == ["start", "end"]


@pytest.mark.long
def test_the_guest_loop_keeps_time_for_a_year():
    year_s = 365 * 86_400
    world = World(1, start=0)
    start = world.now
    woken = []

    async def sleeper():
        await trio.sleep(year_s)
        await trio.sleep(0.001)
        woken.append(world.now - start - year_s * 10**9)

    loop = GuestLoop(world)
    loop.start()
    try:
        loop.spawn(sleeper)
        world.run_for((year_s + 1) * 10**9)
    finally:
        loop.close()
    assert woken == [pytest.approx(1_000_000, abs=50)]


def test_a_copy_keeps_allow_commands_and_an_older_pickle_loads(mesh, monkeypatch):
    with Simulation(PAIR, allow_commands=True) as allowing, allowing.copy() as copy:
        assert copy._run.mesh.world.options.allow_commands
    mesh.run_for(1)
    monkeypatch.setattr(_Recipe, "__getnewargs__", lambda recipe: recipe[:5])
    now, count, _, files = mesh._fingerprint()
    older = (now, count, "another hash", files)
    monkeypatch.setattr(_Checkpoint, "__getnewargs__", lambda state: (*state[:3], older))
    with pickle.loads(pickle.dumps(mesh)) as loaded:
        assert "another version" in loaded.warnings[0]
        assert loaded.now_s == 1
