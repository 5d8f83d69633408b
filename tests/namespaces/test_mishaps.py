"""A station, a certificate and the operator's key are replaced, and nobody touches a satellite."""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.client import Mesh
from tests.cli.conftest import MESHD, WITHIN_S, CommandRun, meshd, up
from tests.cli.forks import NETWORK
from tests.namespaces.network import NEEDS_NAMESPACES, Network
from tests.patience import until
from tests.released.diary_program import LOUD_DIARY, add_to_diary, await_status, deploy

pytestmark = NEEDS_NAMESPACES

NAMES = ("station", "near", "away")


class Fleet:
    """Machines with default settings, each on its host. The satellites only dial the station."""

    def __init__(self, network: Network, folder: Path) -> None:
        self.network = network
        self.folder = folder
        self.ground = Mesh(self.home("station"))

    def home(self, name: str) -> Path:
        return self.folder / name / "home"

    def machine(self, name: str) -> dict[str, str]:
        data = str(self.folder / name / "data")
        return {NETWORK: self.network.name(NAMES.index(name)), "XDG_DATA_HOME": data}

    def at_station(self, *words: str) -> CommandRun:
        return meshd(*words, home=self.home("station"), **self.machine("station"))

    def start(self, name: str, *flags: str) -> dict:
        return up(self.home(name), "--name", name, *flags, **self.machine(name))

    def launch(self, name: str) -> dict:
        """Start a satellite with an invitation of the station."""
        command = [*MESHD, "operator", "invite", "--home", str(self.home("station"))]
        environment = os.environ | self.machine("station")
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as host:
            try:
                token = host.stdout.readline().strip()
                return self.start(name, "--allow-command", "--join", token)
            finally:
                host.terminate()

    def await_contacts(self, *names: str) -> None:
        """Wait until exactly these satellites are linked to the station, and can be reached."""

        def is_so() -> bool:
            alive = (row for row in self.ground.nodes() if row["state"] == "alive")
            return {row["name"] for row in alive if row["reachable"]} == {"station", *names}

        until(is_so, WITHIN_S)


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    network = Network(len(NAMES))
    try:
        network.make()
        yield Fleet(network, tmp_path)
    finally:
        network.kill_processes()
        network.remove()


def test_a_program_runs_on_through_the_mishaps_of_its_operator(fleet: Fleet) -> None:
    ground = fleet.ground
    station = fleet.start("station", "--listen", fleet.network.address(0))
    near, _ = map(fleet.launch, NAMES[1:])
    fleet.await_contacts("near", "away")
    deploy(ground.start_resident, "diary", on=["near", "away"])
    await_status(ground, "diary", "running")
    backup = str(fleet.folder / "backup")
    assert fleet.at_station("backup", backup).code == 0
    fleet.network.part([NAMES.index("away")])

    os.kill(station["pid"], signal.SIGKILL)
    shutil.rmtree(fleet.folder / "station")
    assert fleet.at_station("restore", backup).code == 0
    fleet.start("station")
    fleet.await_contacts("near")
    assert add_to_diary(ground, b"a", on="near") == b"a"

    assert fleet.at_station("operator", "revoke", "near", "--yes").code == 0
    fleet.await_contacts()
    out = ("--out", str(fleet.folder / "near.cert"))
    signed = fleet.at_station("operator", "sign", near["id"], *out, "--wait", "85s", "--json")
    assert signed.json["delivery"]["state"] == "delivered"
    fleet.await_contacts("near")
    assert add_to_diary(ground, b"b", on="near") == b"ab"

    replaced = fleet.at_station("operator", "replace", "--wait", "0s")
    assert replaced.code == 0, replaced.err
    refused = fleet.at_station("operator", "retire")
    assert refused.code and "away" in refused.err
    fleet.network.heal()
    until(lambda: fleet.at_station("operator", "retire").code == 0, WITHIN_S)
    fleet.await_contacts("near", "away")
    assert add_to_diary(ground, b"c", on="near") == b"abc"
    assert add_to_diary(ground, b"d", on="away") == b"d"
    for name in NAMES[1:]:
        (run,) = Mesh(fleet.home(name)).resident("diary")["nodes"]
        assert (run["state"], run["restarts"]) == ("running", 0)

    deploy(ground.update_resident, "diary", LOUD_DIARY, canary=["near", "away"])
    await_status(ground, "diary", "running")
    assert add_to_diary(ground, b"e", on="away") == b"dE"
