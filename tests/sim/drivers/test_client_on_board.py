"""A client knows its node's position and contacts, its folder, and the fate of its letters."""

import pytest

from meshd.client import Mesh, MeshError
from sim import Simulation

FIRST = {"between": ["sat", "ground"], "from": "0s", "to": "10s"}
SECOND = FIRST | {"from": "190m", "to": "191m"}
PASSES = {"members": ["sat", "ground"], "contacts": [FIRST, SECOND], "duration": "5h"}
POLAR = {"constellation": "D:550:97.6:1/1/0", "stations": ["Svalbard=78.2,15.4"], "duration": "1h"}


def coordinates(client: Mesh) -> tuple[float, float, float]:
    position = client.position()
    return position["latitude_deg"], position["longitude_deg"], position["altitude_km"]


@pytest.mark.long
@pytest.mark.parametrize("driver", ["heap", "real"])
def test_nodes_know_their_positions_and_their_next_pass(driver):
    with Simulation(POLAR, driver=driver) as mesh:
        station = mesh.client("Svalbard")
        satellite = mesh.client("s-1-1")
        assert coordinates(station) == pytest.approx((78.2, 15.4, 0), abs=0.01)
        assert coordinates(satellite)[2] == pytest.approx(550, abs=30)
        (down,) = satellite.contacts(3_000)
        (up,) = station.contacts(3_000)
        assert (down["peer"], down["open"], down["begin"]) == ("Svalbard", False, up["begin"])
        assert satellite.contacts(1) == []
        if driver == "heap":
            mesh.run_for("24m")  # A quarter of an orbit leads to the highest latitude.
            assert coordinates(satellite)[0] == pytest.approx(180 - 97.6, abs=0.5)


@pytest.mark.long
@pytest.mark.parametrize("driver", ["heap", "real"])
def test_a_list_of_contacts_has_passes_but_no_positions(driver):
    with Simulation(PASSES, driver=driver) as mesh:
        sat = mesh.client("sat")
        last = sat.contacts(86_400)[-1]
        assert (last["peer"], last["duration_s"]) == ("ground", 60)
        with pytest.raises(MeshError, match="no position"):
            sat.position()


@pytest.mark.long
def test_only_the_letter_that_would_expire_is_refused():
    with Simulation(PASSES) as mesh:
        mesh.run_for("10m")
        sat = mesh.client("sat")
        with pytest.raises(MeshError, match="its predicted arrival is in 10800") as late:
            sat.send("ground", b"late", lifetime_s=10_790, wait=False)
        assert late.value.code == "expires-before-arrival"
        timely = sat.send("ground", b"", lifetime_s=10_830, wait=False, warn=pytest.fail)
        usual = sat.send("ground", b"", wait=False, warn=pytest.fail)
        mesh.run_for("190m")
        assert [sat.letter(each)["state"] for each in (timely, usual)] == ["delivered"] * 2
        with pytest.raises(MeshError, match="has no route"):
            sat.send("ground", b"", lifetime_s=60, wait=False)
        sat.send("ground", b"", lifetime_s=86_400, wait=False, warn=pytest.fail)
        sat.send("sat", b"", lifetime_s=60, wait=False, warn=pytest.fail)


def test_the_folder_is_in_the_home_unless_the_environment_names_one(tmp_path, monkeypatch):
    monkeypatch.delenv("MESHD_FOLDER", raising=False)
    assert Mesh(tmp_path).folder.samefile(tmp_path / "program-data")
    remote = Mesh(daemon="127.0.0.1:1")
    for client in (remote, Mesh(tmp_path / "misspelt")):
        with pytest.raises(MeshError, match="set MESHD_FOLDER"):
            _ = client.folder
    monkeypatch.setenv("MESHD_FOLDER", str(tmp_path / "my" / "own"))
    for client in (remote, Mesh(tmp_path)):
        assert client.folder.samefile(tmp_path / "my" / "own")
