"""Tests `--catalog` with every file format, with several files, and with folders."""

import json
from pathlib import Path

import pytest

from meshd.daemon.planner import plan_source_of
from meshd.host.config import load_config
from meshd.orbits.sky import Elements, parse_time
from meshd.orbits.sky.formats.tle import checksum
from tests.cli.conftest import meshd
from tests.orbits.sky.orbit_tables import T0, grid, operator_text, sgp4_states

AT = "2026-01-01T00:10:00Z"
"""The fixed time at which the catalogs are queried."""


def tle(number: int, mean_anomaly_deg: float, raan_deg: float = 0.0) -> list[str]:
    lines = [
        f"1 {number:05d}U 26001A   26001.00000000  .00000000  00000-0  00000+0 0    0",
        f"2 {number:05d}  53.0000 {raan_deg:8.4f} 0000001   0.0000 {mean_anomaly_deg:8.4f} "
        "15.05000000    0",
    ]
    return [f"SAT {number}", *(line[:68] + str(checksum(line)) for line in lines)]


def shell(planes: int = 12, slots: int = 20) -> list[str]:
    return [
        line
        for plane in range(planes)
        for slot in range(slots)
        for line in tle(plane * slots + slot + 1, 360 / slots * slot, 360 / planes * plane)
    ]


@pytest.fixture
def catalog(tmp_path: Path) -> Path:
    path = tmp_path / "shell.tle"
    path.write_text("\n".join(shell()) + "\n")
    return path


@pytest.mark.long
def test_bad_element_sets_are_reported_and_the_rest_is_used(catalog: Path) -> None:
    lines = catalog.read_text().splitlines()
    lines[4] = lines[4][:50]
    lines[31] = lines[31][:-1] + "x"
    catalog.write_text("\n".join(lines))
    run = meshd("links", "SAT 1", "--catalog", str(catalog), "--at", AT, "--for", "5m", "--json")
    assert run.code == 0
    assert [(r["line"], r["name"], r["code"]) for r in run.json["refused"]] == [
        (5, "SAT 2", "short-line"),
        (32, "SAT 11", "bad-checksum"),
    ]
    assert run.json["links"]
    assert "2 refused, the rest is used" in run.err
    assert f"{catalog} line 5: SAT 2: 50 columns where a TLE line has 69" in run.err


@pytest.mark.long
def test_a_valid_file_causes_no_warning(catalog: Path) -> None:
    run = meshd("links", "SAT 1", "--catalog", str(catalog), "--at", AT, "--for", "5m", "--json")
    assert (run.code, run.err, run.json["refused"]) == (0, "", [])


@pytest.mark.long
def test_stale_elements_are_warned_about_with_their_cost(catalog: Path) -> None:
    command = ("links", "SAT 1", "--catalog", str(catalog), "--for", "5m", "--json")
    fresh = meshd(*command, "--at", "2026-01-01T23:00:00Z")
    stale = meshd(*command, "--at", "2026-01-03T12:00:00Z")
    assert fresh.err == "" and fresh.json["elements"]["median_age_s"] == 23 * 3_600
    assert stale.json["elements"] == {
        "count": 240,
        "median_age_s": 216_000.0,
        "oldest_age_s": 216_000.0,
        "oldest": "SAT 1",
    }
    assert "240 satellites above 420 km are 2.5 days from their epoch" in stale.err
    assert "expect about 10 km of along-track error, 140 km for 1 in 20" in stale.err
    assert stale.json["warnings"]
    month_old = meshd(*command, "--at", "2026-02-01T00:00:00Z")
    assert (
        "a satellite's position along its orbit is unknown" in month_old.err
        and "13 km" not in month_old.err
    )


def test_exchanged_planes_and_satellites_are_warned_about() -> None:
    command = ("links", "London", "--at", AT, "--for", "1m", "--constellation")
    run = meshd(*command, "D:550:53:1584/22/17")
    assert run.code == 0 and "starlink-1 is 72 planes of 22" in run.err
    assert "warning" not in meshd(*command, "starlink-1").err


@pytest.mark.long
def test_several_files_and_folders_are_one_sky(catalog: Path, tmp_path: Path) -> None:
    lines = catalog.read_text().splitlines()
    folder = tmp_path / "folder"
    folder.mkdir()
    (folder / "a.txt").write_text("\n".join(lines[:300]))
    (folder / ".hidden").write_text("nothing")
    (tmp_path / "b.txt").write_text("\n".join(lines[300:]))
    catalogs = ("--catalog", str(folder), "--catalog", str(tmp_path / "b.txt"))
    command = ("links", "SAT 1", "--at", AT, "--for", "5m", "--json")
    assert meshd(*command, *catalogs).json == meshd(*command, "--catalog", str(catalog)).json
    config = load_config(tmp_path, {"catalog": [str(folder), str(tmp_path / "b.txt")]}, {})
    world = plan_source_of(config)
    assert world is not None and world.sky.n_satellites == 240
    assert world.warnings(parse_time(AT)) == []


@pytest.mark.long
def test_a_folder_of_operator_ephemerides_is_a_sky_within_their_span(
    tmp_path: Path,
) -> None:
    nodes = grid(181)
    for number in range(1, 4):
        e = Elements(f"S{number}", number, T0, 53.0, 0.0, 1e-4, 0.0, 12.0 * number, 15.05)
        name = f"MEME_{number}_STARLINK-{number}_1790000_Operational_1_UNCLASSIFIED.txt"
        (tmp_path / name).write_text(operator_text(nodes, sgp4_states(e, nodes)))
    (tmp_path / "MANIFEST.txt").write_text("MEME_1\n")
    command = ("links", "starlink-2", "--catalog", str(tmp_path), "--for", "10m", "--json")
    within = meshd(*command, "--at", "2025-06-28T01:00:00Z")
    assert (within.code, within.err) == (0, ""), within.err
    assert sorted(row["peer"] for row in within.json["links"]) == ["STARLINK-1", "STARLINK-3"]
    beyond = meshd(*command, "--at", "2025-06-28T04:00:00Z")
    assert beyond.json["links"] == []
    assert "3 of 3 satellites have no position then, such as STARLINK-1" in beyond.err
    assert (
        "its ephemeris is from 2025-06-28T00:00:00.000Z to 2025-06-28T03:00:00.000Z" in beyond.err
    )


@pytest.mark.long
def test_a_hypatia_folder_is_a_sky_with_its_stations(tmp_path: Path) -> None:
    (tmp_path / "tles.txt").write_text("\n".join(["12 20", *shell()]) + "\n")
    (tmp_path / "ground_stations.basic.txt").write_text(
        "0,Tokyo,35.6895,139.69171,0\n1,Rio-de-Janeiro,-22.902780,-43.207500,0\n"
    )
    (tmp_path / "isls.txt").write_text("0 1\n1 2\n")
    command = ("route", "tokyo", "Rio de Janeiro")
    route = meshd(*command, "--catalog", str(tmp_path), "--at", AT, "--json")
    assert route.code in (0, 5), route.err
    links = meshd("links", "Tokyo", "--catalog", str(tmp_path), "--at", AT, "--for", "1h", "--json")
    assert links.code == 0 and {row["peer"][:4] for row in links.json["links"]} == {"SAT "}


def test_configuration_names_one_catalog_or_several(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('catalog = "a.tle"\n')
    assert load_config(tmp_path, {}, {}).catalog == ("a.tle",)
    assert load_config(tmp_path, {}, {"MESHD_CATALOG": "a.tle,b.oem"}).catalog == ("a.tle", "b.oem")


@pytest.mark.long
def test_json_for_a_constellation_lists_no_refusals() -> None:
    run = meshd("route", "London", "Sydney", "--constellation", "starlink-1", "--at", AT, "--json")
    answer = json.loads(run.out)
    assert (answer["refused"], answer["warnings"]) == ([], [])


@pytest.mark.long
def test_warnings_of_a_background_daemon_reach_the_command_that_starts_it(
    catalog: Path, tmp_path: Path
) -> None:
    catalog.write_text(catalog.read_text() + "LAST\n1 00999U\n")
    home = tmp_path / "home"
    command = ("up", "--detach", "--satellite", "SAT 5", "--epoch", AT, "--catalog", str(catalog))
    run = meshd(*command, home=home)
    try:
        assert run.code == 0, run.err
        assert "meshd: warning: 1 refused, the rest is used" in run.err
        assert f"{catalog} line 722: LAST: line 1 has no line 2 after it" in run.err
        assert "epoch" not in run.err
    finally:
        meshd("down", home=home)
