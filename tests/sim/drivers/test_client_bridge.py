"""The connections, clock and threads of clients on simulated nodes."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from meshd.client import AsyncMesh, Job, Limits, MeshError, NotFound
from sim import Simulation
from sim.drivers.programs import client_threads, direct_requests
from sim.drivers.programs.client_bridge import SimulatedMachine
from sim.drivers.programs.process_state import ProcessState
from sim.scenario.errors import Unsupported

pytestmark = pytest.mark.long

PAIR = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "2h"}
SLOW = Job(command=["true"], estimate_s=100, guardians=1)
ASKING = """
import trio

async def ask(client):
    for _ in range(100):
        await client.heartbeat()
    await trio.sleep_forever()
"""


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with Simulation(PAIR, allow_commands=True) as simulation:
        simulation.run_for(5)
        yield simulation


def test_a_request_costs_its_program_one_context_switch(pair, monkeypatch, tmp_path):
    switches = []
    enter = ProcessState.enter
    monkeypatch.setattr(ProcessState, "enter", lambda state: switches.append(state) or enter(state))
    (tmp_path / "asking.py").write_text(ASKING)
    client = pair.client("a")
    client.start_resident("ask", "asking:ask", on=["a"], files=["asking.py"], folder=tmp_path)
    pair.run_for(30)
    assert 100 <= len(switches) <= 120


def test_the_environment_does_not_redirect_a_client(pair, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("MESHD_HOME", str(tmp_path))
    monkeypatch.setenv("MESHD_DAEMON", "not an address")
    monkeypatch.setenv("MESHD_CAPABILITY", "not\na token")
    assert pair.client("a").status()["name"] == "a"
    assert not capsys.readouterr().err


@pytest.mark.parametrize(
    ("call", "first_code"),
    [
        (lambda client: client.read(wait_s=60), "daemon-gone"),
        (lambda client: client.wait(client.submit(SLOW)), "daemon-gone"),
        (lambda client: list(client.receive()), "no-daemon"),  # It reconnects when its poll ends.
    ],
)
def test_a_node_that_dies_gives_the_errors_of_a_daemon(call, first_code):
    kill = {"at": "9s", "do": "kill", "nodes": "a"}
    with Simulation(PAIR | {"timeline": [kill]}, allow_commands=True) as pair:
        pair.run_for(5)
        client = pair.client("a")
        for code in (first_code, "no-daemon"):
            with pytest.raises(MeshError) as failure:
                call(client)
            assert (failure.value.code, round(pair.now_s)) == (code, 9)
        pair.start("a")
        assert client.status()["name"] == "a"


def test_two_clients_of_a_node_do_not_repeat_ids(pair):
    assert len({pair.client("a").submit(SLOW, strict=True) for _ in range(2)}) == 2


def test_cancelled_readers_lose_no_letter_and_keep_no_thread(pair):
    bodies = set()

    async def listen(client: AsyncMesh) -> None:
        for attempt in range(40):  # The cancellations fall between and on the ends of requests.
            with trio.move_on_after(attempt % 8 * direct_requests.REQUEST_S / 2):
                async for letter in client.receive():
                    bodies.add(letter.body)

    sent = {bytes([number]) for number in range(5)}
    for body in sorted(sent):
        pair.client("a").send("b", body)
    pair.spawn("b", listen)
    pair.run_for(1)
    assert bodies == sent
    assert pair.client("b").read() == []
    assert len(pooled_threads()) == 1
    pair.close()
    assert not pooled_threads()


def pooled_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "simulated client"}


def test_calls_reuse_a_bounded_number_of_threads(pair, monkeypatch):
    async def call(client: AsyncMesh, count: int) -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(client.status)

    monkeypatch.setattr(client_threads, "IDLE_THREADS_MAX", 3)
    pair.spawn("a", call, 5).wait()
    assert len(pooled_threads()) == 3
    monkeypatch.delattr(client_threads, "LockstepThread")
    pair.spawn("b", call, 3).wait()


@pytest.mark.parametrize("error", [TimeoutError(), ValueError(), NotFound("unknown-job", "no job")])
def test_a_waiting_client_raises_the_exception_of_a_program_unchanged(pair, error):
    async def fail(client: AsyncMesh) -> None:
        await trio.sleep(1)
        raise error

    pair.spawn("b", fail)
    with pytest.raises(type(error)) as failure:
        next(pair.client("a").receive())
    assert failure.value is error


def test_an_idle_listener_does_not_poll(pair, monkeypatch):
    opened = []
    start = SimulatedMachine.start_handler
    monkeypatch.setattr(
        SimulatedMachine, "start_handler", lambda *given: opened.append(given) or start(*given)
    )
    assert list(pair.client("a").receive(wait_s=3_600)) == []
    assert (len(opened), round(pair.now_s)) == (1, 3_605)


def test_a_sender_waits_longer_than_the_response_timeout(pair):
    pair.partition("a")
    with pytest.raises(MeshError, match="not delivered within 1000 s"):
        pair.client("a").send("b", b"", lifetime_s=1_000)


@pytest.mark.parametrize("keys", [{"image": "./image.tar"}, {"requirements": ["./a.whl"]}])
def test_software_is_refused_before_it_is_read(pair, keys, tmp_path):
    (tmp_path / "image.tar").touch()
    with pytest.raises(Unsupported, match="install what it needs"):
        pair.client("a").submit(Job(command=["python"], **keys), folder=tmp_path)


def test_a_job_does_not_depend_on_the_hash_seed_of_its_caller(pair, monkeypatch):
    for seed in "12":
        monkeypatch.setenv("PYTHONHASHSEED", seed)
        assert pair.client("a").submit(Job(function=abs, items=[1]), id="same") == "same"


def test_what_needs_threads_is_refused(pair):
    client = pair.client("a")
    client.status()
    with pytest.raises(Unsupported, match="function="):
        client.executor()
    with pytest.raises(Unsupported, match="onnx"):
        next(client.infer("digits", []))
    with ThreadPoolExecutor() as pool, pytest.raises(Unsupported, match="several threads"):
        pool.submit(pair.client("b").status).result()
    assert client.status()["name"] == "a"


def test_a_client_is_refused_on_the_wrong_side_of_a_program(pair):
    blocking = pair.client("a")
    escaped = []

    async def program(client: AsyncMesh) -> None:
        with pytest.raises(Unsupported, match="only use the `AsyncMesh`"):
            blocking.status()
        escaped.append(client)

    pair.spawn("a", program)
    pair.run_for(1)
    with pytest.raises(Unsupported, match="only in a program"):
        asyncio.run(escaped[0].status())
    with pytest.raises(Unsupported, match="only in a program"):
        trio.run(escaped[0].status)


def test_a_restarted_node_replies_to_a_sender_that_it_has_not_heard_of_again():
    cables = [{"between": ["a", "b"]}, {"between": ["b", "c"]}]
    with Simulation(PAIR | {"members": ["a", "b", "c"], "cables": cables}) as line:
        line.run_for(5)
        line.client("a").send("c", b"question")
        line.kill("b")
        line.kill("c")
        line.start("c")
        client = line.client("c")
        [letter] = client.read()
        warnings: list[str] = []
        with pytest.raises(MeshError) as failure:
            client.send(letter.node, b"too early", lifetime_s=30, warn=warnings.append)
        assert failure.value.code == "expired"
        assert "[no-route]" in warnings[0]
        client.send(letter.name, b"answer", wait=False)
        line.start("b")
        assert [each.body for each in line.client("a").read(wait_s=60)] == [b"answer"]


def test_nodes_with_unlimited_memory_cause_no_warning(pair, caplog):
    pair.client("a").submit(Job(command=["true"], limits=Limits(memory_mb=64), guardians=1))
    assert not caplog.messages
