"""A fleet without lasers survives its operator's mishaps, and nobody touches a satellite."""

import pytest

from sim import Simulation
from sim.scenario.errors import ScenarioError

pytestmark = pytest.mark.long

STATION = "Alert"
REVOKED, AWAY, OTHER = SATELLITES = "s-1-1", "s-1-2", "s-1-3"

FLEET = {
    "constellation": "D:550:90:3/1/0",
    "stations": [f"{STATION}=82.5,-62.3"],
    "duration": "9d",
    "link": {"isl": "none", "ground": "all"},
    "node": {"operators": 1},
}

PROGRAM = """
import os

async def echo(client):
    with open(client.folder / "starts", "a") as starts:
        starts.write(os.environ["EDITION"])
    async for letter in client.receive("echo"):
        await client.send(letter.name, letter.body, port="echoes", wait=False)
"""


def edition(folder, text):
    return {"folder": folder, "files": ["echo.py"], "env": {"EDITION": text}, "healthy_after_s": 60}


def starts(mesh):
    """Return the editions that the program has started with on any satellite, in their order."""
    return {(mesh.resident_folder(name, "echo") / "starts").read_text() for name in SATELLITES}


def answering(mesh, *names):
    """Write to the program on some satellites, and return those that answer within a few passes."""
    ground = mesh.client(STATION)
    for name in names:
        ground.send(name, name.encode(), port="echo", wait=False)
    mesh.run_for("4h")
    return {letter.body.decode() for letter in ground.receive("echoes", wait_s=0)}


def reachable(mesh):
    return {node["name"] for node in mesh.client(STATION).nodes() if node["reachable"]}


def test_the_station_a_certificate_and_the_key_are_replaced_under_a_running_program(tmp_path):
    (tmp_path / "echo.py").write_text(PROGRAM)
    with Simulation(FLEET, allow_commands=True) as mesh:
        mesh.run_for("2h")
        ground = mesh.client(STATION)
        ground.start_resident("echo", "echo:echo", on=SATELLITES, **edition(tmp_path, "1"))
        assert answering(mesh, *SATELLITES) == {*SATELLITES}
        mesh.do("backup", nodes=STATION)
        mesh.outage(AWAY, lasting="7d")
        returns_s = mesh.now_s + 7 * 86_400

        mesh.run_for("4h")
        mesh.do("restore-backup", nodes=STATION, lasting="6h")
        mesh.run_for("7h")
        assert answering(mesh, REVOKED, OTHER) == {REVOKED, OTHER}

        mesh.do("revoke", nodes=REVOKED, source=STATION)
        mesh.run_for("12h")
        assert REVOKED not in reachable(mesh)
        mesh.readmit(STATION, REVOKED)
        mesh.run_for("4h")
        assert answering(mesh, REVOKED, OTHER) == {REVOKED, OTHER}

        mesh.do("replace-key", source=STATION)
        assert answering(mesh, REVOKED, OTHER) == {REVOKED, OTHER}
        with pytest.raises(ScenarioError, match=AWAY):
            mesh.do("retire-keys", source=STATION)
        mesh.run_until(returns_s + 4 * 3_600)
        mesh.do("retire-keys", source=STATION)
        assert answering(mesh, *SATELLITES) == {*SATELLITES}
        assert starts(mesh) == {"1"}

        ground.update_resident("echo", "echo:echo", **edition(tmp_path, "2"))
        mesh.run_for("8h")
        assert starts(mesh) == {"12"}
        assert not mesh.finish().broken
