"""The commands that work without a daemon, on the million satellites of `spacex-odc`."""

from pathlib import Path

import pytest

from tests.cli.conftest import meshd

pytestmark = pytest.mark.long

FILED = ("--constellation", "spacex-odc")
"""The options that select the preset."""

NOON = "2027-03-01T12:00:00Z"
"""The time of every query."""


def test_london_reaches_sydney_over_links_that_links_lists() -> None:
    route = meshd("route", "London", "Sydney", *FILED, "--at", NOON, "--json").json
    assert route["hops"] <= 14 and 60 < route["one_way_ms"] < 68
    period = ("--at", NOON, "--for", "10s", "--stations", "London", "--json")
    listed = meshd("links", route["path"][1], *FILED, *period).json["links"]
    ranges_km = {row["peer"]: row["range_km"] for row in listed}
    assert ranges_km["London"] == route["legs"][0]["range_km"]
    assert ranges_km[route["path"][2]] == route["legs"][1]["range_km"]


def test_a_route_is_explained_and_followed_over_time(tmp_path: Path) -> None:
    route = ("route", "Nairobi", "spacex-odc-4-2-1-77", *FILED, "--at", NOON)
    explained = meshd(*route, "--explain").out
    assert "ends first" in explained and "next best" in explained
    plot = tmp_path / "rtt.svg"
    followed = meshd(*route, "--timeline", "2m", "--step", "10s", "--csv", "--plot", str(plot))
    assert len(followed.out.splitlines()) == 1 + 12
    assert plot.stat().st_size


def test_a_region_shows_a_few_of_its_satellites_and_counts_the_rest() -> None:
    show = ("region", "show", "Nairobi", *FILED, "--at", NOON, "--for", "1m")
    inside = len(meshd(*show, "--json").json["now"])
    passes, capacity, forecast = meshd(*show).out.split("\n\n")
    lines = passes.splitlines()
    assert f" {inside:,} " in capacity and f"earliest start: {NOON[:16]}" in forecast
    assert inside > 1_000 and len(lines) < 30
    assert lines[-2].startswith(f"{inside:,} satellites inside now")


def test_topology_says_that_it_sampled() -> None:
    starcloud = ("--constellation", "starcloud", "--isl", "lattice")
    answer = meshd("topology", *starcloud, "--at", NOON, "--for", "1m", "--json").json
    assert (answer["policy"], answer["largest_component"]) == ("lattice", 1.0)
    assert answer["sampled"]["satellites"] < answer["satellites"] == 88_000


@pytest.mark.parametrize(
    "command", ["export ion", "topology --out plan", "route London Sydney --paths 2"]
)
def test_what_needs_a_contact_plan_is_refused(command: str) -> None:
    run = meshd(*command.split(), *FILED)
    assert run.code == 2 and "contact plan" in run.err
