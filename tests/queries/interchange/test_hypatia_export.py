"""Tests of the Hypatia export, which parse the folder as Hypatia's README describes it."""

import math
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

import numpy as np
import pytest
from sgp4.api import Satrec

from meshd.host.adapters.sky_files import load_sky
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.orbits.sky.hypatia_presets import HYPATIA_EPOCH
from meshd.orbits.sky.sources import sky_from_hypatia
from meshd.queries.interchange.hypatia import File, write_folder
from meshd.routing.shortest_path import snapshot_route
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, SPEED_OF_LIGHT_KM_S

pytestmark = pytest.mark.long

STEP_S = 5
"""Interval between the exported forwarding states."""

LENGTH_S = 170
"""Length of the exported period."""

MANILA_DALIAN = {
    0: "1173-184-183-217-1241",
    20: "1173-218-217-1241",
    30: "1173-648-649-650-616-1241",
    75: "1173-218-217-216-250-1241",
    130: "1173-647-648-649-615-1241",
}
"""Paths from Manila to Dalian in Hypatia's own run, keyed by time in seconds.

The source is the same as for `GOLDEN` in tests/routing/test_timeline.py.
"""

RIO_ST_PETERSBURG = {
    5: "1174-236-237-204-205-206-207-208-209-210-211-177-1229",
    35: "1174-269-270-271-238-239-240-241-242-243-244-245-211-177-1229",
    130: "1174-268-269-270-271-238-239-240-241-242-243-244-245-211-177-1229",
    160: "",
}
"""Paths from Rio de Janeiro to Saint Petersburg in Hypatia's own run. "" means no path."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    sky = sky_from_preset("hypatia:kuiper_630")
    policy = policy_for(sky)
    plan = build_plan(sky, policy, HYPATIA_EPOCH, HYPATIA_EPOCH + LENGTH_S * SECOND)
    directory = tmp_path_factory.mktemp("kuiper_630")
    write_files(directory, write_folder(plan, sky, policy, STEP_S * SECOND))
    return directory


def write_files(directory: Path, files: Iterable[File]) -> None:
    for name, text in files:
        path = directory / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)


def rows(path: Path, separator: str = ",") -> list[list[str]]:
    return [line.split(separator) for line in path.read_text().splitlines()]


def states(folder: Path) -> Iterator[tuple[int, dict[tuple[int, int], tuple[int, int, int]]]]:
    """Yield each time in seconds and the forwarding state then, applying each file's changes."""
    (directory,) = folder.glob("dynamic_state_*")
    state: dict[tuple[int, int], tuple[int, int, int]] = {}
    for at in range(0, LENGTH_S, STEP_S):
        for row in rows(directory / f"fstate_{at * SECOND}.txt"):
            node, to, next_node, own_port, peer_port = map(int, row)
            state[node, to] = (next_node, own_port, peer_port)
        yield at, state


def follow(
    state: dict[tuple[int, int], tuple[int, int, int]], source: int, target: int
) -> list[int]:
    path = [source]
    while path[-1] != target:
        next_node, _, _ = state[path[-1], target]
        if next_node < 0:
            return []
        path.append(next_node)
        assert len(path) < 100
    return path


def test_following_the_states_hop_by_hop_gives_hypatias_paths(folder: Path) -> None:
    found_paths = {(1173, 1241): dict[int, str](), (1174, 1229): dict[int, str]()}
    for at, state in states(folder):
        for ends, paths in found_paths.items():
            paths[at] = "-".join(map(str, follow(state, *ends)))
    for ends, golden in (((1173, 1241), MANILA_DALIAN), ((1174, 1229), RIO_ST_PETERSBURG)):
        for at, path in golden.items():
            assert found_paths[ends][at] == path, (ends, at)


def test_states_are_complete_and_name_the_right_interfaces(folder: Path) -> None:
    isls = [tuple(map(int, row)) for row in rows(folder / "isls.txt", " ")]
    port: dict[tuple[int, int], int] = {}
    count = [0] * 1156
    for a, b in isls:
        port[a, b] = count[a]
        port[b, a] = count[b]
        count[a] += 1
        count[b] += 1
    at, state = next(states(folder))
    assert at == 0 and len(isls) == 2 * 1156 and set(count) == {4}
    # There is an entry from every node to every station other than itself.
    assert len(state) == 1256 * 100 - 100
    assert all(to >= 1156 and node != to for node, to in state)
    for (node, to), (next_node, own_port, peer_port) in state.items():
        if next_node < 0:
            assert (own_port, peer_port) == (-1, -1)
        elif node >= 1156:
            assert (own_port, peer_port) == (0, 4) and next_node < 1156
        elif next_node >= 1156:
            assert (own_port, peer_port) == (4, 0) and next_node == to
        else:
            assert (own_port, peer_port) == (port[node, next_node], port[next_node, node])


@pytest.mark.extended
def test_only_changes_are_written(folder: Path) -> None:
    before: dict[tuple[int, int], tuple[int, int, int]] = {}
    (directory,) = folder.glob("dynamic_state_*")
    assert directory.name == f"dynamic_state_{STEP_S * 1000}ms_for_{LENGTH_S}s"
    for at, state in states(folder):
        if before:
            written = {
                (int(r[0]), int(r[1])) for r in rows(directory / f"fstate_{at * SECOND}.txt")
            }
            assert written == {key for key in state if state[key] != before[key]}
        before = dict(state)
        bandwidths = rows(directory / f"gsl_if_bandwidth_{at * SECOND}.txt")
        assert len(bandwidths) == (0 if at else 1256)


def test_the_static_files_equal_those_of_satgenpy(folder: Path) -> None:
    lines = (folder / "tles.txt").read_text().splitlines()
    assert lines[0] == "34 34" and lines[1].split()[1] == "0" and len(lines) == 1 + 3 * 1156
    assert lines[1 + 3 * 183 :][:3] == [
        "Kuiper-630 183",
        "1 00184U 00000ABC 00001.00000000  .00000000  00000-0  00000+0 0    06",
        "2 00184  51.9000  52.9412 0000001   0.0000 142.9412 14.80000000    00",
    ]
    assert rows(folder / "ground_stations.basic.txt")[0] == [
        "0",
        "Tokyo",
        "35.6895",
        "139.69171",
        "0",
    ]
    number, name, latitude, longitude, height, *xyz = rows(folder / "ground_stations.txt")[0]
    assert (number, name, latitude, longitude, height) == (
        "0",
        "Tokyo",
        "35.6895",
        "139.69171",
        "0.000000",
    )
    assert math.dist([0, 0, 0], list(map(float, xyz))) == pytest.approx(6_370_850, abs=500)
    assert rows(folder / "gsl_interfaces_info.txt")[-1] == ["1255", "1", "1.000000"]
    limits = dict(row for row in rows(folder / "description.txt", "="))
    assert float(limits["max_gsl_length_m"]) == pytest.approx(1_260_000, abs=1e-3)
    assert float(limits["max_isl_length_m"]) == pytest.approx(5_442_958.2, abs=0.1)


def test_a_written_folder_reads_back_with_the_same_routes(folder: Path) -> None:
    sky = load_sky([str(folder)]).sky
    plan = build_plan(sky, policy_for(sky), HYPATIA_EPOCH, HYPATIA_EPOCH + SECOND)
    route = snapshot_route(plan, 1173, 1241, HYPATIA_EPOCH)
    assert route is not None and "-".join(map(str, route.path)) == MANILA_DALIAN[0]
    assert route.rtt_ns == pytest.approx(29_423_138, abs=1_000)


def test_a_folder_states_the_greatest_length_of_its_links() -> None:
    sky = sky_from_preset("honest:telesat_1015", [find_city("Oslo")])
    policy = policy_for(sky)
    plan = build_plan(sky, policy, HYPATIA_EPOCH, HYPATIA_EPOCH + SECOND)
    files = dict(write_folder(plan, sky, policy, SECOND))
    limits = dict(line.split("=") for line in files["description.txt"].split())
    assert 2_700e3 < float(limits["max_gsl_length_m"]) < 2_850e3
    longest_ns = max(
        plan.light_time_ns(a, b, HYPATIA_EPOCH) for a, b in plan.open_at(HYPATIA_EPOCH) if b >= 351
    )
    assert longest_ns / 1e6 * SPEED_OF_LIGHT_KM_S < float(limits["max_gsl_length_m"])
    assert files["ground_stations.basic.txt"].splitlines()[-1].startswith("100,Oslo,")


@pytest.mark.parametrize(
    ("name", "apart_ms"),
    [("iridium", 0.3), ("starlink-1", 0.3), ("starlink-4", 0.3), ("telesat", 3)],
)
def test_any_constellation_can_be_exported(tmp_path: Path, name: str, apart_ms: float) -> None:
    """An exported folder reads back with nearly the same positions and the same route.

    Positions differ only by SGP4's short-period terms, both at the start and a day later. The
    forwarding state uses only open links. Telesat's route gets a wider tolerance: the format has
    one ground range limit for both shells, so the lower shell is visible from farther away.
    """
    start = parse_time("2026-03-01T07:30:00Z")
    sky = sky_from_preset(name, [find_city("Oslo"), find_city("Lima")])
    policy = policy_for(sky)
    plan = build_plan(sky, policy, start, start + 2 * SECOND)
    write_files(tmp_path, write_folder(plan, sky, policy, SECOND))
    loaded = load_sky([str(tmp_path)])
    reloaded = loaded.sky
    assert loaded.cautions == ()
    for at in (start, start + 24 * HOUR):
        apart = sky.states(at)[0] - reloaded.states(at)[0]
        assert np.linalg.norm(apart[: sky.n_satellites], axis=1).max() < 17.0
    open_now = set(plan.open_at(start))
    (state,) = tmp_path.glob("dynamic_state_*/fstate_0.txt")
    steps = [tuple(map(int, row)) for row in rows(state)]
    assert len(steps) == 2 * plan.n_sites - 2
    assert {(min(r[0], r[2]), max(r[0], r[2])) for r in steps if r[2] >= 0} <= open_now
    assert any(r[2] >= 0 for r in steps)
    read_plan = build_plan(reloaded, policy_for(reloaded), start, start + SECOND)
    routes = [
        snapshot_route(p, sky.n_satellites, sky.n_satellites + 1, start) for p in (plan, read_plan)
    ]
    lengths_ms = [route.rtt_ns / 1e6 if route else 0.0 for route in routes]
    assert lengths_ms[1] == pytest.approx(lengths_ms[0], abs=apart_ms)


@pytest.mark.parametrize("name", ["iridium", "starlink-1", "kuiper-1"])
def test_no_laser_is_longer_than_its_folder_allows(name: str) -> None:
    """satgenpy treats every listed link as permanent, and aborts if one ever exceeds the limit."""
    start = parse_time("2026-01-01T00:00:00Z")
    sky = sky_from_preset(name, [find_city("London")])
    policy = policy_for(sky)
    plan = build_plan(sky, policy, start, start + SECOND)
    files = dict(islice(write_folder(plan, sky, policy, SECOND), 6))
    reloaded = sky_from_hypatia(files).sky
    pairs = np.array([line.split() for line in files["isls.txt"].splitlines()], dtype=int)
    limit_m = float(
        dict(row.split("=") for row in files["description.txt"].split())["max_isl_length_m"]
    )
    for at in range(start, start + 2 * HOUR, 10 * MINUTE):
        positions, _ = reloaded.states(at)
        away = np.linalg.norm(positions[pairs[:, 0]] - positions[pairs[:, 1]], axis=1)
        assert 1e3 * away.max() < limit_m


def test_plans_that_hypatia_cannot_represent_are_refused() -> None:
    london = [find_city("London")]
    sky = load_sky(["sim/experiments/oneweb-2025-09-23.tle"], london).sky
    policy = policy_for(sky)
    plan = build_plan(sky, policy, HYPATIA_EPOCH, HYPATIA_EPOCH + SECOND)
    with pytest.raises(InputError, match="over 50 km from its true position"):
        next(write_folder(plan, sky, policy, SECOND))
    kuiper = sky_from_preset("hypatia:kuiper_630")
    policy = policy_for(kuiper)
    small = build_plan(kuiper, policy, HYPATIA_EPOCH, HYPATIA_EPOCH + SECOND)
    with pytest.raises(InputError, match="step"):
        next(write_folder(small, kuiper, policy, 1_500))
    with pytest.raises(InputError, match="--stations"):
        next(write_folder(plan, sky.with_stations(()), policy, SECOND))


@pytest.mark.parametrize("real", [False, True], ids=["preset", "catalogue"])
def test_ns3_which_starts_at_the_epoch_flies_where_the_plan_does(real: bool) -> None:
    if real:
        sky = load_sky(["sim/experiments/oneweb-2025-09-23.tle"], [find_city("London")]).sky
        start = parse_time("2025-09-24T12:00:00Z")
    else:
        sky = sky_from_preset("hypatia:kuiper_630")
        start = HYPATIA_EPOCH + 5 * HOUR
    plan = build_plan(sky, policy_for(sky), start, start + MINUTE)
    lines = next(write_folder(plan, sky, policy_for(sky), SECOND))[1].splitlines()
    assert len({line[18:32] for line in lines[2::3]}) == 1
    flown = [each.sgp4_tsince(1.0)[1] for each in map(Satrec.twoline2rv, lines[2::3], lines[3::3])]
    assert np.abs(flown - sky.states(start + MINUTE)[0][: len(flown)]).max() < 0.1
