"""The guardians of a service are nodes that reach each other, or its start says otherwise."""

import pytest

from meshd.client import Job, Placement
from sim import Simulation

pytestmark = pytest.mark.long

STATIONS = {"Svalbard": "78.2,15.4", "Fairbanks": "64.8,-147.7", "Punta": "-53.2,-70.9"}


def fleet(stations: int = 3, isl: str = "none", shell: str = "6/3/1") -> Simulation:
    """Return satellites, by default six without lasers, above stations joined by fibre."""
    scenario = {
        "constellation": f"D:550:97.6:{shell}",
        "stations": [f"{name}={place}" for name, place in STATIONS.items()][:stations],
        "link": {"isl": isl, "min_elevation_deg": 10, "terrestrial_rate_bps": 1e9},
        "node": {"ground_slots": 1},
        "duration": "1h",
    }
    return Simulation(scenario, allow_commands=True)


def start(mesh: Simulation, at: str, *nodes: str) -> dict:
    """Start a counter of requests with three guardians, confined to `nodes` if there are any."""
    mesh.run_for("10s")
    command = ["sh", "-c", "read n; echo $((n + $#))", "sh"]
    counter = Job(command=command, placement=Placement(nodes=list(nodes)))
    return mesh.client(at).start_service("count", counter, guardians=3, every_s=600)


def warns_of_majority(started: dict) -> bool:
    return any("often lack a majority" in text for text in started.get("warnings", ()))


def test_stations_guard_a_service_if_satellites_have_no_lasers():
    with fleet() as mesh:
        started = start(mesh, "Svalbard")
        assert set(started["guardians"]) == set(STATIONS)
        assert not warns_of_majority(started)
        assert int(mesh.client("Punta").ask_service("count", "add")["text"]) == 1


@pytest.mark.parametrize("shell", ["1/1/0", "2/1/0"])
def test_stations_guard_a_service_if_the_constellation_has_too_few_satellites(shell):
    with fleet(isl="plus-grid", shell=shell) as mesh:
        assert set(start(mesh, "Svalbard")["guardians"]) == set(STATIONS)
        assert int(mesh.client("Punta").ask_service("count", "add")["text"]) == 1


def test_a_passing_satellite_completes_a_group_whose_majority_is_two_stations():
    with fleet(stations=2) as mesh:
        assert not warns_of_majority(start(mesh, "Svalbard"))
        mesh.run_for("20min")
        client = mesh.client("Svalbard")
        assert int(client.ask_service("count", "add")["text"]) == 1
        assert set(client.service("count")["guardians"]) > {"Svalbard", "Fairbanks"}


def test_a_start_warns_if_the_majority_depends_on_passes():
    with fleet(stations=1) as mesh:
        assert warns_of_majority(start(mesh, "Svalbard"))


def test_stations_to_which_a_service_is_confined_guard_it_in_spite_of_lasers():
    with fleet(isl="plus-grid") as mesh:
        assert set(start(mesh, "Svalbard", *STATIONS)["guardians"]) == set(STATIONS)


def test_the_nodes_to_which_a_service_is_confined_are_preferred_to_nearer_ones():
    cables = [{"between": list(pair)} for pair in ("ab", "ac", "bd", "ce")]
    scenario = {"members": list("abcde"), "cables": cables, "duration": "1min"}
    with Simulation(scenario, allow_commands=True) as mesh:
        assert set(start(mesh, "a", "d", "e")["guardians"]) == set("ade")


def test_a_passing_node_completes_a_group_under_a_contact_plan_without_orbits():
    scenario = {
        "members": list("abc"),
        "cables": [{"between": ["a", "b"]}],
        "contacts": [
            {"between": ["a", "c"], "from": "0s", "to": "5s"},
            {"between": ["a", "c"], "from": "60s", "to": "120s"},
        ],
        "duration": "1h",
    }
    with Simulation(scenario, allow_commands=True) as mesh:
        assert not warns_of_majority(start(mesh, "b"))
        mesh.run_for("3min")
        assert int(mesh.client("a").ask_service("count", "add")["text"]) == 1
