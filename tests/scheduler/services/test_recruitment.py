"""The guardians of a service are nodes that reach each other, or its start says otherwise."""

from itertools import combinations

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


def start(mesh: Simulation, at: str, *nodes: str, guardians: int | None = 3) -> dict:
    """Start a counter of requests, confined to `nodes` if there are any."""
    mesh.run_for("10s")
    command = ["sh", "-c", "read n; echo $((n + $#))", "sh"]
    counter = Job(command=command, placement=Placement(nodes=list(nodes)))
    return mesh.client(at).start_service("count", counter, guardians=guardians, every_s=600)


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


def cabled(names: str) -> Simulation:
    cables = [{"between": list(pair)} for pair in combinations(names, 2)]
    scenario = {"members": list(names), "cables": cables, "duration": "1h"}
    return Simulation(scenario, allow_commands=True)


def test_a_service_outlives_its_first_node_by_default():
    with cabled("abc") as mesh:
        assert start(mesh, "a", guardians=None)["warnings"] == []
        mesh.client("a").ask_service("count", "add")
        mesh.kill("a")
        mesh.run_for("30s")
        assert int(mesh.client("b").ask_service("count", "add")["text"]) == 2


@pytest.mark.parametrize(
    ("names", "guardians", "warnings"), [("a", None, 0), ("ab", None, 1), ("abc", 1, 0)]
)
def test_a_start_warns_of_one_disk_unless_it_is_asked_for_or_alone(names, guardians, warnings):
    with cabled(names) as mesh:
        started = start(mesh, "a", guardians=guardians)
        assert started["guardians"] == []
        assert ["is on 1 disk" in text for text in started["warnings"]] == [True] * warnings


@pytest.mark.parametrize(("stations", "count"), [(2, 0), (3, 3)])
def test_the_default_counts_no_passing_satellite(stations, count):
    with fleet(stations) as mesh:
        started = start(mesh, "Svalbard", guardians=None)
        assert len(started["guardians"]) == count
        assert any("is on 1 disk" in text for text in started["warnings"]) == (count == 0)


@pytest.mark.parametrize("isl", ["plus-grid", "lattice"])
def test_satellites_with_lasers_guard_a_service_of_a_station_by_default(isl):
    scenario = {"constellation": "D:1200:55:168/12/1", "stations": ["Ankara"], "link": {"isl": isl}}
    scenario["subset"] = {"satellites": [f"s-{p}-{n}" for p in (12, 1) for n in range(9, 14)]}
    scenario["epoch"] = "2026-01-01T16:40:00Z"
    with Simulation(scenario | {"duration": "10min"}, allow_commands=True) as mesh:
        guardians = start(mesh, "Ankara", guardians=None)["guardians"]
        assert [name.startswith("s-") for name in guardians] == [True] * 3


def test_the_action_serve_has_the_same_default():
    cables = [{"between": list(pair)} for pair in ("ab", "ac", "bc")]
    serve = {"do": "serve", "at": "5s", "from": "a", "turns": 100, "estimate_s": 0.1}
    scenario = {"members": list("abc"), "cables": cables, "timeline": [serve], "duration": "1min"}
    with Simulation(scenario) as mesh:
        mesh.run_for("15s")
        assert set(mesh.client("b").service("service")["guardians"]) == set("abc")


def test_a_default_group_begins_although_its_third_node_is_full_and_grows_later():
    with cabled("abc") as mesh:
        mesh.run_for("5s")
        mesh.do("fill-disk", nodes="c", how="full", lasting=40)
        (warning,) = start(mesh, "a", guardians=None)["warnings"]
        assert "has not found its 3 guardians yet" in warning
        mesh.run_for("5s")
        assert int(mesh.client("b").ask_service("count", "add")["text"]) == 1
        assert mesh.client("b").service("count")["guardians"] == ["a"]
        mesh.run_for("2min")
        assert set(mesh.client("b").service("count")["guardians"]) == set("abc")
        mesh.do("destroy", nodes="a")
        mesh.run_for("30s")
        assert int(mesh.client("b").ask_service("count", "add")["text"]) == 2
