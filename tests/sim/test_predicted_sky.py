"""`PredictedSky` agrees with the commands, with brute force and with a running mesh."""

import pickle
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import combinations
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pytest
import scipy.spatial

from meshd.host.offline import OfflineSource, offline_routes
from meshd.orbits.sky.formats.tle import circle_lines
from meshd.orbits.sky.stations import GroundStation, geodetic
from meshd.queries import snapshots
from meshd.queries.answer import route_json
from meshd.queries.query import RouteQuery
from protocols.errors import MeshError
from sim import PredictedSky, Simulation, predicted_sky
from sim.scenario.times import from_numpy, with_times_as_text
from tests.orbits.sky.sample_catalog import TLE

NOON = "2026-03-20T12:00:00Z"
SHELL = "D:2000:55:96/8/1"
CITIES = ("London", "Tokyo")
POLICIES = ("plus-grid", "nearest", "lattice")


def sky_with(**link: Any) -> PredictedSky:
    return PredictedSky(SHELL, CITIES, link, start=NOON)


@pytest.mark.long
@pytest.mark.parametrize("isl", POLICIES)
def test_graph_matrix_positions_and_contacts_agree(isl: str) -> None:
    sky = sky_with(isl=isl, uplink_rate_bps=1e6)
    graph = sky.graph(77)
    positions = sky.positions(77)
    for a, b, km in graph.edges(data="length_km"):
        away = positions[sky.index(a)] - positions[sky.index(b)]
        assert km == pytest.approx(np.linalg.norm(away), abs=0.001)
    assert (sky.matrix(77).toarray() == nx.to_numpy_array(graph, weight="delay_ms")).all()
    rates = sky.matrix(77, weight="rate_bps")
    assert (set(rates[96:].data), set(rates[:, 96:].data)) == ({1e6}, {10e9})
    at = sky.start + timedelta(seconds=77)
    for name in ("London", sky.names[5]):
        table = sky.contacts("3m", of=name)
        rows = table[(table.begin <= at) & (at < table.finish)]
        assert {*rows.a, *rows.b} == {name, *graph[name]}


@pytest.mark.parametrize("isl", POLICIES)
def test_route_is_that_of_the_command(isl: str) -> None:
    source = OfflineSource(SHELL, link=[f"isl={isl}"])
    (found,) = offline_routes([CITIES], (), [source], RouteQuery(at=NOON))
    assert route_json(sky_with(isl=isl).route(*CITIES)).items() <= found.answer.items()


@pytest.mark.parametrize("isl", POLICIES)
def test_neighbourhood_is_the_ego_graph_of_networkx(isl: str) -> None:
    sky = sky_with(isl=isl)
    for hops in (0, 2, 10**9):
        expected = nx.ego_graph(sky.graph(), "London", hops)
        assert nx.utils.graphs_equal(sky.graph(around="london", hops=hops), expected)


@pytest.mark.parametrize("range_km", [10, 4_000, 50_000])
def test_possible_lasers_are_those_of_brute_force(range_km: float) -> None:
    sky = sky_with(isl_range_max_km=range_km)
    positions = sky.positions(10)
    expected = {
        (sky.names[a], sky.names[b])
        for a, b in combinations(range(96), 2)
        if np.linalg.norm(positions[a] - positions[b]) <= range_km
        and np.linalg.norm(positions[a] + positions[b]) / 2 >= 6_378.137 + 80
    }
    graph = sky.graph(10, possible=True)
    graph.remove_nodes_from(CITIES)
    assert set(graph.edges) == expected


@pytest.mark.parametrize(
    "link",
    [
        {"isl": "lattice"},
        {"ground": "highest", "isl_full_rate_km": 1_000, "terrestrial_rate_bps": 1e9},
        {"isl": "nearest", "acquisition": timedelta(seconds=20), "terminals": 2},
        {"cross_plane_latitude_max_deg": 30},
    ],
)
def test_every_planned_link_is_possible(link: dict[str, Any]) -> None:
    sky = sky_with(**link)
    possible = sky.graph(40, possible=True)
    for a, b, values in sky.graph(40).edges(data=True):
        assert possible[a][b] == pytest.approx(values)
    assert set(possible["London"]) - {"Tokyo"} == set(sky_with().graph(40)["London"])


def test_all_forms_of_a_time_mean_the_same() -> None:
    sky = sky_with()
    forms = np.int64(60), timedelta(minutes=1), datetime(2026, 3, 20, 12, 1, tzinfo=UTC), "+1m"
    units = [np.timedelta64(1, "m").astype(f"m8[{unit}]") for unit in ("m", "ms", "ns")]
    instants = np.datetime64("2026-03-20T12:01", "ns"), sky.start.timestamp() + 60
    assert PredictedSky(SHELL, start=sky.start.timestamp()).start == sky.start
    for at in (*forms, *units, *instants, "60s", "2026-03-20T12:01:00Z"):
        assert (sky.positions(at) == sky.positions(60.0)).all()
    assert sky.positions(-600)[-1] == pytest.approx(sky.positions()[-1])
    assert sky.positions(frame="inertial")[-1] != pytest.approx(sky.positions()[-1])


def test_sky_without_links_gives_empty_results() -> None:
    sky = PredictedSky(SHELL, link="isl=none")
    assert (sky.graph().size(), sky.matrix().nnz, len(sky.contacts(60))) == (0, 0, 0)


@pytest.mark.parametrize(
    ("call", "code"),
    [
        (PredictedSky, "usage"),
        (lambda: sky_with(terminal=3), "bad-policy"),
        (lambda: sky_with().graph(hops=2), "usage"),
        (lambda: sky_with().graph(around="Paris"), "unknown-site"),
        (lambda: sky_with().graph(datetime.fromisoformat("2026-03-20T12:00")), "bad-scenario"),
        (lambda: sky_with().graph(9e9), "bad-time"),
        (lambda: sky_with().graph(np.timedelta64("NaT", "s")), "bad-scenario"),
        (lambda: sky_with().graph(np.timedelta64(1, "M")), "bad-scenario"),
        (lambda: sky_with().contacts(1.8e9), "bad-duration"),
        (lambda: PredictedSky(SHELL, {"London": {"x": 1, "y": 2}}), "bad-station"),
        (lambda: sky_with().matrix(weight="km"), "usage"),
        (lambda: sky_with().contacts(0), "bad-duration"),
        (lambda: sky_with(isl="lattice").contacts(60), "usage"),
        (lambda: sky_with(isl="none").route(*CITIES), "no-route"),
        (lambda: PredictedSky("odc-1m").graph(possible=True), "graph-too-large"),
    ],
)
def test_request_without_an_answer_is_refused(call: Callable[[], object], code: str) -> None:
    with pytest.raises(MeshError) as caught:
        call()
    assert caught.value.code == code


def test_too_many_links_are_refused_with_a_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(predicted_sky, "GRAPH_LINKS_MAX", 100)
    monkeypatch.setattr(snapshots, "CONTACTS_MAX", 100)
    with pytest.raises(MeshError, match="use `matrix`"):
        sky_with().graph()
    with pytest.raises(MeshError, match="lower isl_range_max_km"):
        sky_with().matrix(possible=True)


@pytest.mark.long
def test_million_gives_positions_routes_and_neighbourhoods() -> None:
    sky = PredictedSky("spacex-odc", CITIES, start=NOON)
    assert sky.positions().shape == (sky.n_satellites + 2, 3)
    path = sky.route(*CITIES).path
    assert nx.is_path(sky.graph(around=path[2], hops=2), path[:5])


def test_link_function_may_be_an_object_and_its_hidden_pairs_get_a_warning() -> None:
    sky = sky_with(isl=lambda sky, at: [(0, 1), (0, 6)], step=30)
    assert sky.matrix()[:96, :96].nnz == 2
    assert "stay down" in sky.warnings[-1]


@pytest.mark.parametrize("key", ["isl", "routing"])
def test_exception_of_a_function_reaches_the_caller(key: str) -> None:
    with pytest.raises(ZeroDivisionError):
        sky_with(**{key: lambda *arguments: 1 / 0}).route(*CITIES)


def test_limit_of_possible_lasers_is_not_called_unused() -> None:
    assert not sky_with(isl="none", isl_range_max_km=3_000).warnings
    assert sky_with(isl="none", terminals=3).warnings


def test_query_long_after_the_start_warns_of_old_elements_once(tmp_path: Path) -> None:
    path = tmp_path / "one.tle"
    path.write_text("\n".join(circle_lines(1, "26001A", "26001.50000000", 90, 0, 0, 15)))
    sky = PredictedSky(catalog=path, start="2026-01-01T12:00:00Z")
    assert not sky.warnings
    sky.positions("60d")
    sky.positions("60d5h")
    assert len(sky.warnings) == 1


@pytest.mark.long
def test_simulation_has_the_sky_of_its_plan_and_its_present() -> None:
    scenario = {"constellation": "D:8000:55:8/2/1", "stations": ["London"], "duration": "20s"}
    with Simulation(scenario) as mesh:
        mesh.run_for(np.timedelta64(10**9, "ns"))
        mesh.run_until(mesh.sky.start.timestamp() + 2)
        with pickle.loads(pickle.dumps(mesh)) as replayed:
            assert replayed.now == mesh.now
        assert nx.utils.graphs_equal(pickle.loads(pickle.dumps(mesh.sky)).graph(), mesh.sky.graph())
        assert mesh.sky.graph().size() > 0
        assert nx.utils.graphs_equal(mesh.sky.graph(), mesh.plan.snapshot(mesh.now))
        assert nx.utils.graphs_equal(mesh.sky.graph(), mesh.sky.graph(2))
    with Simulation({"members": ["a"]}) as mesh, pytest.raises(MeshError, match="no sky"):
        mesh.sky.graph()


@pytest.mark.long
def test_simulation_has_the_version_of_the_sky_that_is_in_effect(tmp_path: Path) -> None:
    for number, name in enumerate(("old", "new"), 1):
        lines = circle_lines(number, f"2600{number}A", "26001.50000000", 90, 0, 90 * number, 15)
        (tmp_path / f"{name}.tle").write_text("\n".join((name, *lines)))
    scenario = {"catalog": tmp_path / "old.tle", "stations": ["north=90,0"], "duration": "20m"}
    with Simulation(scenario, actions=["publish-sky"]) as mesh:
        mesh.publish_sky("north", str(tmp_path / "new.tle"), add=True, effective="10m")
        assert "new" not in mesh.sky.graph(possible=True)
        with pytest.raises(MeshError, match="another version"):
            mesh.sky.contacts("15m")
        mesh.run_until("11m")
        assert "new" in mesh.sky.graph()


@pytest.mark.parametrize("isl", POLICIES)
def test_used_sky_can_be_pickled(isl: str) -> None:
    sky = sky_with(isl=isl)
    graph = sky.graph()
    route = sky.route(*CITIES)
    copy = pickle.loads(pickle.dumps(sky))
    assert nx.utils.graphs_equal(copy.graph(), graph)
    assert copy.route(*CITIES) == route


@pytest.mark.parametrize("link", [(), "rules=1"])
def test_pickled_catalogue_gives_the_same_bits(link: Any, tmp_path: Path) -> None:
    (tmp_path / "some.tle").write_text(TLE)
    sky = PredictedSky(catalog=tmp_path / "some.tle", link=link, start=NOON)
    assert sky.positions().tobytes() == pickle.loads(pickle.dumps(sky)).positions().tobytes()


@pytest.mark.parametrize(
    "stations",
    [
        "Tokyo, London=42.98,-81.25,250",
        ["Tokyo,Paris", ("London", 42.98, -81.25, 250)],
        ("London", 42.98, -81.25, 250),
        {"London": (42.98, -81.25, 250)},
        {"London": np.array([42.98, -81.25, 250])},
        {"London": "42.98N,81.25W,250"},
        [GroundStation("London", 42.98, -81.25, 0.25)],
    ],
)
def test_stations_keep_their_coordinates(stations: Any) -> None:
    sky = PredictedSky(SHELL, stations)
    assert geodetic(sky.positions()[sky.index("London")]) == pytest.approx((42.98, -81.25, 0.25))


def test_listed_point_may_have_a_comma_in_its_name_or_no_name() -> None:
    sky = PredictedSky(SHELL, ["London, Ontario=42.98,-81.25", (50, 5)])
    assert sky.stations == ("London, Ontario", "50,5")


def test_scenario_takes_numpy_durations_and_unix_times() -> None:
    length = from_numpy(np.timedelta64(1_500, "ns"))
    data = {"epoch": NOON, "timeline": [{"at": 1_774_008_060, "for": length}]}
    assert with_times_as_text(data)["timeline"] == [{"at": "60s", "for": "0.0000015s"}]


def test_counting_of_possible_links_stops_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    counted = []

    class Tree(scipy.spatial.cKDTree):
        def query_ball_point(self, points: Any, *arguments: Any, **keys: Any) -> Any:
            counted.append(len(points))
            return super().query_ball_point(points, *arguments, **keys)

    monkeypatch.setattr(scipy.spatial, "cKDTree", Tree)
    monkeypatch.setattr(snapshots, "CONTACTS_MAX", 100)
    with pytest.raises(MeshError, match="more than the limit of 100 pairs"):
        PredictedSky("D:550:53:1000/25/1").matrix(possible=True)
    assert 0 < sum(counted) < 500
