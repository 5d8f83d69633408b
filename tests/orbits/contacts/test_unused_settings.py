"""Link settings without an effect are named, and they really leave the contacts unchanged."""

import difflib
from pathlib import Path

import pytest

from meshd.daemon.planner import plan_source_of
from meshd.host.config import Config
from meshd.host.offline import OfflineSource, offline_links, offline_topology
from meshd.orbits.sky.walker import WALKER_EPOCH
from protocols.types import MINUTE
from sim import Simulation

SHELL = "D:8000:53:12/3/1"
RING = "D:1000:53:12/1/0"
NOON = "2026-01-01T12:00:00Z"


def warnings_of(source: OfflineSource, places: list[str]) -> list[str]:
    return source.open(places).report_source(WALKER_EPOCH, MINUTE)["warnings"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("others", "places", "setting"),
    [
        ([], [], "terminals=3"),
        ([], [], "tick=1m"),
        ([], [], "rules=1"),
        ([], [], "min_elevation_deg=60"),
        ([], ["Quito"], "antennas=2"),
        ([], ["Quito"], "terrestrial_rate_bps=1e6"),
        (["isl=none"], ["Quito"], "acquisition=40s"),
        (["uplink_rate_bps=1e6", "downlink_rate_bps=1e7"], ["Quito"], "ground_rate_bps=1e3"),
    ],
)
def test_a_setting_with_a_warning_changes_no_contact(others, places, setting) -> None:
    plain, changed = (OfflineSource(SHELL, link=link) for link in (others, [*others, setting]))
    assert warnings_of(plain, places) == []
    (warning,) = warnings_of(changed, places)
    assert f"setting {setting.partition('=')[0]} has no effect" in warning
    window = WALKER_EPOCH, WALKER_EPOCH + 30 * MINUTE
    before, after = (list(s.open(places).plan(*window).all_contacts()) for s in (plain, changed))
    assert before and before == after


def test_settings_that_apply_get_no_warning() -> None:
    link = ["isl=nearest", "terminals=3", "tick=1m", "rules=2", "ground=fair", "antennas=2"]
    assert warnings_of(OfflineSource(SHELL, link=link), ["Quito"]) == []
    assert warnings_of(OfflineSource(SHELL, link=link, adds_stations=True), []) == []


@pytest.mark.long
def test_a_daemon_and_the_topology_command_give_the_same_warning() -> None:
    answer = offline_topology(OfflineSource(SHELL), {"terminals": 3}, (None, "1m"), [])
    source = plan_source_of(Config(constellation=SHELL, terminals=3))
    assert source and source.warnings(WALKER_EPOCH) == answer["warnings"] != []


def test_valid_stations_cost_no_spelling_hints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(difflib, "get_close_matches")
    assert OfflineSource(SHELL).open(["Quito", "Cape=33.9S,18.4E"]).names == ("Quito", "Cape")


def link_function(folder: Path, pairs: str) -> str:
    (folder / "mine.py").write_text(f"def links(sky, at):\n    return {pairs}\n")
    return f"{folder / 'mine.py'}:links"


@pytest.mark.long
@pytest.mark.parametrize(
    ("pairs", "link", "found"),
    [
        ("[(0, 1)]", [], 0),
        ("[(0, 1), (0, 6), (1, 7)]", [], 2),
        ("[(0, 1)] if at // 15_000_000_000 % 4 else []", ["acquisition=10s"], 0),
        (f"[(0, 1)] if at == {WALKER_EPOCH} else []", ["acquisition=40s"], 1),
        (f"[(0, 1)] if at > {WALKER_EPOCH} else []", ["acquisition=50s"], 0),
        ("", ["isl_range_max_km=1000"], 12),
        ("", ["isl_range_max_km=5000"], 0),
    ],
)
def test_commands_count_the_links_that_are_never_usable(pairs, link, found, tmp_path) -> None:
    isl = link_function(tmp_path, pairs) if pairs else "plus-grid"
    source = OfflineSource(RING, link=[f"isl={isl}", *link])
    warnings = offline_links(["s-1-1"], source, NOON, "1m")["warnings"]
    assert [f"({found} found" in line for line in warnings] == [True] * bool(found)
    assert offline_topology(source, {}, (NOON, "1m"), [])["warnings"] == warnings
    assert offline_links(["Quito"], source, NOON, "1m")["warnings"] == []


@pytest.mark.long
def test_a_simulation_names_a_link_through_the_earth(tmp_path: Path) -> None:
    link = {"isl": link_function(tmp_path, "[(0, 1), (0, 6)]")}
    with Simulation({"constellation": RING, "duration": "1s", "link": link}) as mesh:
        assert "1 found, such as s-1-1 to s-1-7" in mesh.warnings[0]


@pytest.mark.long
def test_a_grid_whose_rings_pass_through_the_earth_gets_a_warning() -> None:
    def warnings(code: str, *link: str) -> list[str]:
        return offline_links(["s-1-1"], OfflineSource(code, link=link), NOON, "1m")["warnings"]

    assert "(12 found" in warnings("D:550:53:12/3/1")[0]
    assert warnings("D:550:53:12/3/1", "isl=none") == warnings("D:550:53:27/3/1") == []
