"""A resident function runs on simulated nodes as it would in a process of its own."""

import gc
import math
import os
import socket
import sys
import tempfile
from functools import partial
from pathlib import Path
from textwrap import dedent

import pytest

from meshd.client import Job
from protocols.errors import MeshError
from sim import Simulation
from sim.scenario.errors import ScenarioError, Unsupported, UnsupportedWait
from tests.cli.ledger_program import LEDGER
from tests.sim.drivers.lone_program import PAIR

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)


@pytest.fixture
def mesh():
    with Simulation(PAIR, 1, allow_commands=True) as mesh:
        mesh.run_for(5)
        yield mesh


def start(mesh, source, on=("b",), files=(), **options):
    header = "import asyncio, logging, os, signal, time\n"
    Path("fire.py").write_text(header + dedent(source))
    client = mesh.client("a")
    client.start_resident("fire", "fire:watch", on=on, files=["fire.py", *files], **options)
    mesh.run_for(5)
    return client


def printed(mesh, node="b"):
    records = mesh._run.mesh.recorder.program_log.records()
    own = ("started", "returned", "asked to stop", "ended by a crash of its node")
    return [each.text for each in records if each.node == node and each.text not in own]


def test_each_start_has_fresh_modules_and_two_versions_run_side_by_side(mesh):
    source = """
        import dataclasses, importlib, pickle, pydantic
        LOADED_AT = time.time()

        @dataclasses.dataclass
        class State:
            starts: "int" = 0

        class Saved(pydantic.BaseModel):
            state: "State"

        async def watch(client):
            assert LOADED_AT == time.time()
            file = client.folder / "state"
            saved = pickle.loads(file.read_bytes()) if file.exists() else Saved(state=State())
            saved.state.starts += 1
            file.write_bytes(pickle.dumps(saved))
            while True:
                band = await asyncio.to_thread(importlib.import_module, "bands.red")
                band.uses += 1
                print(os.environ["WORD"], open("bands/name").read(), band.uses, saved.state.starts)
                await asyncio.sleep(100)
    """
    Path("bands").mkdir()
    Path("bands/name").write_text("one")
    Path("bands/red.py").write_text("uses = 0")
    before = (Path.cwd(), list(sys.path), dict(os.environ), sys.stdout)
    client = start(mesh, source, ["a", "b"], ["bands"], env={"WORD": "old"})
    Path("bands/name").write_text("two")
    Path("bands/red.py").write_text("uses = 10")
    files = ["fire.py", "bands"]
    client.update_resident("fire", "fire:watch", files=files, env={"WORD": "new"}, canary=["b"])
    mesh.run_for(110)
    mesh.kill("b", lasting=1)
    mesh.run_for(30)
    assert printed(mesh, "a") == ["old one 1 1", "old one 2 1"]
    assert printed(mesh) == ["old one 1 1", "new two 11 2", "new two 12 2", "new two 11 3"]
    assert (Path.cwd(), sys.path, dict(os.environ), sys.stdout) == before
    assert not {"fire", "bands", "bands.red"} & sys.modules.keys()


def test_a_file_that_was_not_sent_crashes_the_program_and_not_the_run(mesh):
    Path("forgotten.py").touch()
    client = start(mesh, "logging.getLogger(__name__).info('loading')\nfrom forgotten import watch")
    mesh.run_for(120)
    [node] = client.resident("fire")["nodes"]
    assert node["restarts"] > 2
    assert "No module named 'forgotten'" in node["error"]
    trace = 'loading\nTraceback (most recent call last):\n  File "fire.py", line 3'
    assert trace in client.resident_logs("fire")[0]["log"]


@pytest.mark.parametrize("driver", ["heap", pytest.param("real", marks=pytest.mark.extended)])
def test_a_test_finds_the_folder_of_a_program_on_each_node(driver):
    source = """
        def watch(client):
            (client.folder / "name").write_text(client.status()["name"])
            client.send("a", b"saved")
            time.sleep(600)
    """
    with Simulation(PAIR, driver=driver, allow_commands=True) as mesh:
        mesh.run_for(2)
        next(start(mesh, source).receive())
        mesh.kill("b")
        assert (mesh.resident_folder("b", "fire") / "name").read_text() == "b"
        for node, name in (("a", "fire"), ("b", "fir"), ("b", "*")):
            with pytest.raises(ScenarioError, match=f"{node} has no folder"):
                mesh.resident_folder(node, name)


def test_a_failed_run_leaves_no_lock_and_removal_deletes_the_folder(mesh):
    source = """
        import sqlite3

        def watch(client):
            cycle = [sqlite3.connect(client.folder / "db", timeout=0)]
            cycle.append(cycle)
            cycle[0].execute("begin exclusive")
            print(client.folder)
    """
    client = start(mesh, source)
    first, second, *_ = printed(mesh)
    assert first == second
    client.stop_resident("fire")
    mesh.run_for(5)
    assert Path(first).exists()
    client.remove_resident("fire")
    mesh.run_for(5)
    assert not Path(first).exists()


@pytest.mark.parametrize(
    ("define", "sleep", "shield"),
    [
        ("def", "time.sleep", "if True"),
        ("async def", "await asyncio.sleep", "if True"),
        ("async def", "await trio.sleep", "with trio.CancelScope(shield=True)"),
    ],
)
def test_a_stop_allows_ten_seconds_of_cleanup(mesh, define, sleep, shield):
    source = f"""
        import trio

        {define} watch(client):
            try:
                {sleep}(1000)
            finally:
                {shield}:
                    for step in range(5):
                        {sleep}(4)
                        print(step)
    """
    client = start(mesh, source)
    client.stop_resident("fire")
    mesh.run_for(60)
    assert printed(mesh) == ["0", "1", "killed 10 s after it was asked to stop"]
    assert client.resident("fire")["nodes"][0]["state"] == "stopped"


def test_a_missing_heartbeat_calls_the_handler_of_sigterm(mesh):
    source = """
        import threading

        def watch(client):
            stop = threading.Event()
            signal.signal(signal.SIGTERM, lambda *_: stop.set())
            began = time.time()
            time.sleep(20)
            client.heartbeat()
            stop.wait()
            print(round(time.time() - began))
    """
    start(mesh, source, watchdog_s=30)
    mesh.run_for(60)
    assert printed(mesh) == ["50"]


def test_metrics_reach_the_origin_and_bad_ones_are_refused(mesh):
    source = """
        def watch(client):
            client.heartbeat(metrics={"queue": 12, "load": 0.5})
            for bad in ({"queue": float("nan")}, {f"m{number}": 1 for number in range(15)}):
                try:
                    client.heartbeat(metrics=bad)
                except Exception as error:
                    print(error.message.split(";")[0])
            client.heartbeat(metrics={"queue": 7})
            time.sleep(1000)
    """
    (node,) = start(mesh, source).resident("fire")["nodes"]
    assert node["metrics"] == {"load": 0.5, "queue": 7}
    assert printed(mesh) == [
        "the metric queue must be a finite number, but is nan",
        "a program can set at most 16 metrics in one run, so there is no room for m9",
    ]


def test_a_program_has_only_its_own_rights(mesh):
    source = """
        def watch(client):
            for call in (lambda: next(client.receive()), lambda: client.stop_resident("fire")):
                try:
                    call()
                except Exception as error:
                    print(error.code)
            print(next(client.receive(port="fire")).body)
            time.sleep(1000)
    """
    start(mesh, source).send("b", b"go", port="fire")
    mesh.run_for(5)
    assert printed(mesh) == ["capability-refused", "capability-refused", "b'go'"]


def test_a_program_asks_a_service_until_an_update_takes_that_right_away():
    source = """
        async def watch(client):
            try:
                print((await client.ask_service("book", "entry", id="once"))["text"].split())
            except Exception as error:
                print(error.code)
            await asyncio.sleep(1000)
    """
    cables = [{"between": list(pair)} for pair in ("ab", "bc")]
    with Simulation(
        PAIR | {"members": list("abc"), "cables": cables}, 1, allow_commands=True
    ) as mesh:
        mesh.run_for(5)
        mesh.client("a").start_service("book", Job(command=LEDGER), every_s=math.inf, guardians=3)
        client = start(mesh, source, services=["book"])
        assert client.resident("fire")["services"] == ["book"]
        warnings = []
        update = partial(client.update_resident, "fire", "fire:watch", files=["fire.py"])
        with pytest.raises(MeshError, match="'Book' is not a valid name of a service"):
            update(services="Book")
        update(warn=warnings.append)
        mesh.run_for(15)
        assert printed(mesh) == ["['entry']", "capability-refused"]
    assert any("the service book" in warning for warning in warnings)


def test_a_wait_that_cannot_be_simulated_stops_the_run(mesh):
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as outside:
        outside.bind(f"{folder}/outside")
        outside.listen()
        source = f"async def watch(client): await asyncio.open_unix_connection('{folder}/outside')"
        with pytest.raises(UnsupportedWait, match=r"fire\.py:2"):
            start(mesh, source)


def test_only_functions_with_installed_requirements_are_accepted(mesh):
    source = "def watch(client): print('up'); time.sleep(1000)"
    with pytest.raises(Unsupported, match="give a function"):
        mesh.client("a").start_resident("fire", ["sleep", "1"], on=["b"])
    for missing in ("numpy<1", "not-installed-here"):
        with pytest.raises(Unsupported, match=missing):
            start(mesh, source, requirements=[missing])
    start(mesh, source, requirements=["numpy>=2", "absent; python_version < '3'"])
    assert printed(mesh) == ["up"]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_an_exception_ends_a_transaction_whose_connection_is_never_closed(mesh):
    source = """
        import gc, sqlite3

        async def watch(client):
            is_first = not (client.folder / "db").exists()
            database = sqlite3.connect(client.folder / "db", timeout=0)
            database.execute("create table if not exists rows (n)")
            database.execute("insert into rows values (1)")
            if is_first:
                raise ValueError
            gc.collect()  # The first run's connection would now delete this one's journal.
            database.commit()
            print(database.execute("select * from rows").fetchall())
            await asyncio.sleep(100)
    """
    gc.disable()
    try:
        start(mesh, source)
    finally:
        gc.enable()
    assert printed(mesh)[1:] == ["[(1,)]"]


def test_a_seed_repeats_a_program_with_jobs_and_errors(monkeypatch):
    monkeypatch.setenv("SET_BY_THE_TEST_OF_A_RESIDENT", "1")
    source = """
        from meshd.client import Job

        def double(number):
            return 2 * number

        def watch(client):
            print(*client.run(Job(function=lambda each: double(each), items=[21], guardians=1)))
            time.sleep(20)
            raise ValueError(client.folder, object())
    """
    traces = set()
    for _ in range(2):
        with Simulation(PAIR | {"duration": "27s"}, 1, allow_commands=True, trace=True) as mesh:
            mesh.run_for(5)
            start(mesh, source)
            mesh.run_for(17)
            assert printed(mesh)[0] == "42"
            assert "ValueError" in printed(mesh)[1]
            traces.add(mesh.finish().trace_hash)
    assert len(traces) == 1


@pytest.mark.extended
def test_a_program_returns_with_its_real_daemon():
    source = """
        def watch(client):
            with open(client.folder / "starts", "a") as file:
                file.write("x")
            client.send("a", (client.folder / "starts").read_bytes())
            time.sleep(1000)
    """
    with Simulation(PAIR, driver="real", allow_commands=True) as mesh:
        mesh.run_for(2)
        letters = start(mesh, source).receive(wait_s=60)
        assert next(letters).body == b"x"
        mesh.kill("b", lasting=1)
        assert next(letters).body.startswith(b"xx")


@pytest.mark.parametrize(
    ("megabytes", "reason"), [(11, "its folder holds 11.0 MB"), (1_024, "filled the node's disk")]
)
def test_an_update_that_takes_too_much_space_is_rolled_back(mesh, megabytes, reason):
    source = """
        async def watch(client):
            await asyncio.sleep(3)
            with open(client.folder / "spool", "ab") as file:
                file.truncate(max(file.tell(), int(os.environ.get("MB", 0)) << 20))
            await asyncio.Event().wait()
    """
    client = start(mesh, source, healthy_after_s=1, folder_mb=10)
    client.update_resident(
        "fire", "fire:watch", files=["fire.py"], env={"MB": str(megabytes)}, folder_mb=10
    )
    mesh.run_for(60)
    (node,) = client.resident("fire")["nodes"]
    assert (node["state"], node["restarts"]) == ("rolled-back", 1)
    assert reason in node["error"]
