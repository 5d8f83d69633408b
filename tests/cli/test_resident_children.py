"""The child processes of a resident program on a daemon behave as they do under systemd."""

import psutil
import pytest

from meshd.client import Mesh
from tests.cli.conftest import WITHIN_S, meshd, up
from tests.patience import until

pytestmark = [pytest.mark.long, pytest.mark.linux("adopts orphans")]

PROGRAM = """
import asyncio, multiprocessing, time

def terminate_children(client):
    for method in multiprocessing.get_all_start_methods():
        child = multiprocessing.get_context(method).Process(target=time.sleep, args=(600,))
        child.start()
        child.terminate()
        child.join()
        print(method, child.exitcode)

def plain(client):
    terminate_children(client)
    print("goes on")
    time.sleep(600)

async def in_asyncio(client):
    terminate_children(client)
    await asyncio.sleep(0.1)
    print("goes on")
    await asyncio.sleep(600)

async def in_trio(client):
    import trio
    terminate_children(client)
    await trio.sleep(0.1)
    print("goes on")
    await trio.sleep(600)
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    home = tmp_path_factory.mktemp("children") / "a"
    up(home, "--name", "a", "--allow-command")
    yield Mesh(home)
    meshd("down", home=home)


def wait_for_log(node, name, last_line):
    until(lambda: last_line in node.resident_logs(name)[0]["log"], WITHIN_S)
    return node.resident_logs(name)[0]["log"].splitlines()


@pytest.mark.parametrize("function", ["plain", "in_asyncio", "in_trio"])
def test_terminate_ends_a_child_and_spares_the_program(node, function, tmp_path) -> None:
    (tmp_path / "work.py").write_text(PROGRAM)
    node.start_resident(function, f"work:{function}", on="a", files=["work.py"], folder=tmp_path)
    *ended, _ = wait_for_log(node, function, "goes on")
    assert sorted(ended) == ["fork -15", "forkserver -15", "spawn -15"]


def test_orphans_are_reaped_while_the_program_runs(node) -> None:
    script = "for _ in $(seq 20); do (true &); done; sleep 0.2; echo orphaned; sleep 600"
    node.start_resident("parent", ["sh", "-c", script], on="a")
    wait_for_log(node, "parent", "orphaned")
    daemon = psutil.Process(node.status()["pid"])

    def zombies():
        processes = (each.as_dict(["status"]) for each in daemon.children(recursive=True))
        return [each for each in processes if each["status"] == psutil.STATUS_ZOMBIE]

    until(lambda: not zombies(), WITHIN_S)
