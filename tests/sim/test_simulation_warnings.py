"""A sound run with clients and programs has no warnings, and a service that keeps failing has."""

from pathlib import Path

import pytest

from meshd.client import Job, MeshError
from sim import Simulation

pytestmark = pytest.mark.long

RING = {
    "members": ["ground", "s-1-1", "s-1-2"],
    "cables": [
        {"between": pair} for pair in (["ground", "s-1-1"], ["ground", "s-1-2"], ["s-1-1", "s-1-2"])
    ],
}

ORBITS = {"constellation": "D:8000:0:2/1/0", "stations": ["Singapore"], "link": {"isl": "none"}}

ECHO = """
def echo(client):
    for letter in client.receive("echo"):
        client.send(letter.name, letter.body)
"""


@pytest.mark.parametrize(("scenario", "station"), [(RING, "ground"), (ORBITS, "Singapore")])
def test_a_sound_rollout_has_no_warnings(scenario, station, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(ECHO)
    with Simulation({**scenario, "duration": "3m"}, allow_commands=True) as mesh:
        mesh.run_for(10)
        mesh.spawn("s-1-1", lambda client: client.status())
        ground = mesh.client(station)
        ground.start_resident("echo", "app:echo", on="s-*", files=["app.py"], healthy_after_s=10)
        mesh.run_for(30)
        ground.update_resident("echo", env={"BAND": "red"}, canary="s-1-1")
        mesh.run_for(30)
        ground.send("s-1-1", b"hello", port="echo")
        assert ground.receive_one(wait_s=60).body == b"hello"
        assert mesh.warnings == mesh.finish().warnings == ()


@pytest.mark.parametrize("options", [{}, {"guardians": 3}])
def test_a_service_that_always_fails_adds_one_warning(options):
    with Simulation({**RING, "duration": "5m"}, allow_commands=True) as mesh:
        mesh.run_for(10)
        ground = mesh.client("ground")
        ground.start_service(
            "bank", Job(command=["sh", "-c", "echo no >&2; exit 3", "sh"]), **options
        )
        mesh.run_for(40)
        ground.stop_service("bank")
        ground.remove_service("bank")
        assert mesh.warnings == (
            "the service bank has failed 3 turns in a row, the last with command-failed: "
            "the command ended with exit code 3: no",
        )


def test_a_service_that_rejects_requests_adds_no_warning():
    with Simulation({**RING, "duration": "5m"}, allow_commands=True) as mesh:
        mesh.run_for(10)
        ground = mesh.client("ground")
        ground.start_service("bank", Job(command=["sh", "-c", "exit $#", "sh"]), every_s=600)
        for _ in range(4):
            with pytest.raises(MeshError):
                ground.ask_service("bank", "too much")
        assert mesh.warnings == ()
