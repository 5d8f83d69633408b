"""Link settings without an effect are named, and they really leave the contacts unchanged."""

from __future__ import annotations

import difflib

import pytest

from meshd.daemon.planner import plan_source_of
from meshd.host.config import Config
from meshd.host.offline import OfflineSource, offline_topology
from meshd.orbits.sky.walker import WALKER_EPOCH
from protocols.types import MINUTE

SHELL = "D:8000:53:12/3/1"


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
