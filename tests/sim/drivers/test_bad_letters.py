"""The ground learns on which letter a resident program keeps failing, and only then."""

from pathlib import Path

import pytest

from meshd.core import Leaving
from meshd.scheduler.residents.bad_letters import (
    SUSPECTS_MAX,
    suspects_after_failure,
    with_advice,
)
from protocols.resident import ERROR_CHARS_MAX
from sim import Simulation
from tests.sim.drivers.lone_program import PAIR

CAMERA = """
import time

def work(client, letter):
    if letter.body == b"slow":
        time.sleep(3_600)
    print("exposure", int(letter.body))

def receive(client):
    for letter in client.receive("camera"):
        work(client, letter)

def poll(client):
    while True:
        for letter in client.read("camera", wait_s=60):
            work(client, letter)
            client.take(letter)

def fail_afterwards(client):
    for letter in client.read("camera", wait_s=60):
        client.take(letter)
    raise OSError("the shutter is stuck")
"""


@pytest.fixture
def mesh(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("camera.py").write_text(CAMERA)
    with Simulation(PAIR, 1, allow_commands=True) as mesh:
        mesh.run_for(5)
        yield mesh


def start(mesh, function, *bodies, **options):
    """Start the camera on `b`, and return the ids of the letters that it is sent."""
    ground = mesh.client("a")
    ground.start_resident("camera", f"camera:{function}", files=["camera.py"], on=["b"], **options)
    return [ground.send("b", body, port="camera") for body in bodies]


def report(mesh):
    (row,) = mesh.client("a").resident_logs("camera")
    return row


@pytest.mark.long
@pytest.mark.parametrize("function", ["receive", "poll"])
def test_a_bad_letter_is_named_until_it_is_dropped(mesh, function):
    _, bad, _ = start(mesh, function, b"1", b"one", b"3")
    mesh.run_for("20m")
    error = report(mesh)["error"]
    assert "ValueError" in error and f"letter 2 ({bad})" in error
    assert error.endswith("meshd resident exec camera --on b -- meshd letter rm 2")
    mesh.client("b").remove_letter(2)
    mesh.run_for("20s")  # The backoff has reached five minutes.
    assert "exposure 3" in report(mesh)["log"]
    assert "letter" not in report(mesh)["error"]


@pytest.mark.long
def test_a_letter_on_which_the_program_hangs_is_named(mesh):
    (slow,) = start(mesh, "receive", b"slow", watchdog_s=30)
    mesh.run_for("3m")
    assert "watchdog" in report(mesh)["error"] and slow in report(mesh)["error"]


@pytest.mark.long
def test_updates_and_restarts_of_the_node_blame_no_letter(mesh):
    (slow,) = start(mesh, "receive", b"slow")
    for number in range(3):
        mesh.run_for("1m")
        options = {"files": ["camera.py"], "env": {"NUMBER": str(number)}}
        mesh.client("a").update_resident("camera", "camera:receive", warn=str, **options)
    world = mesh._run.mesh.world
    for is_orderly in (True, True, False, False):
        mesh.run_for("2m")
        if is_orderly:
            world.inject(world.host("b"), Leaving())
            mesh.run_for("15s")
        mesh.do({"do": "kill", "nodes": ["b"], "for": "10s"})
    mesh.run_for("2m")
    assert report(mesh)["version"] == 4 and report(mesh)["restarts"] == 2
    assert slow not in str(report(mesh))


@pytest.mark.long
def test_failures_after_the_acknowledgement_blame_no_letter(mesh):
    start(mesh, "fail_afterwards", b"1", b"2", b"3")
    mesh.run_for("30s")
    assert report(mesh)["restarts"] >= 3
    assert report(mesh)["error"].endswith("the shutter is stuck")


def test_only_letters_that_were_open_in_every_failure_are_named():
    suspects = suspects_after_failure((), {1: "a", 2: "b"})
    assert with_advice("failed", suspects, "camera", "b") == "failed"
    suspects = suspects_after_failure(suspects, {2: "b", 3: "c"})
    assert "letter 2 (b); if" in with_advice("failed", suspects, "camera", "b")
    assert suspects_after_failure(suspects, {}) == ()


def test_a_long_error_and_a_large_batch_leave_room_for_the_command():
    batch = {number: f"id.{number}" for number in range(1, 65)}
    suspects = suspects_after_failure(suspects_after_failure((), batch), batch)
    assert len(suspects) == SUSPECTS_MAX
    error = with_advice("x" * ERROR_CHARS_MAX, suspects, "camera", "New York")
    assert len(error) == ERROR_CHARS_MAX
    assert "letter 1 (id.1), and on 2, 3" in error
    assert error.endswith("--on 'New York' -- meshd letter rm 1")
