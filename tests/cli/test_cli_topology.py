"""Tests the metrics of `meshd topology`, saving a plan, and comparing with a saved plan."""

import json
from pathlib import Path

import pytest

from meshd.cli import main
from sim.scenario.files import EXPERIMENTS

KEYS = {
    "shells",
    "planes",
    "strays",
    "largest_component",
    "degree",
    "acquisitions_per_satellite_hour",
    "contacts",
    "plan_bytes",
    "seconds",
}
"""Keys that the JSON output of `meshd topology` must contain."""


def run_topology(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *options: str
) -> str:
    monkeypatch.setattr("sys.argv", ["meshd", "topology", *options])
    with pytest.raises(SystemExit) as stop:
        main()
    captured = capsys.readouterr()
    assert stop.value.code == 0, captured.err
    return captured.out


@pytest.mark.long
def test_topology_prints_metrics_and_compares_with_a_saved_plan(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    saved = tmp_path / "iridium.plan"
    sky = ("--constellation", "iridium", "--stations", "London", "--at", "2026-06-28T12:00:00Z")
    options = (*sky, "--for", "1h", "--json", "--out", str(saved))
    metrics = json.loads(run_topology(monkeypatch, capsys, *options))
    assert metrics.keys() >= KEYS
    assert metrics["satellites"] == 66 and metrics["plan_bytes"] == saved.stat().st_size
    assert 2.5 < metrics["degree"] < 4
    comparison = run_topology(
        monkeypatch, capsys, *sky, "--for", "1h", "--json", "--against", str(saved)
    )
    no_changes = {"gone": 0, "fresh": 0, "moved": 0, "moved_median_s": None}
    assert json.loads(comparison)["changes"] == no_changes
    fewer = run_topology(
        monkeypatch,
        capsys,
        *sky,
        "--for",
        "1h",
        "--ground",
        "highest",
        "--against",
        str(saved),
        "--json",
    )
    assert json.loads(fewer)["changes"]["gone"] > 0


@pytest.mark.long
def test_changes_by_newer_elements_are_counted(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """The older catalog has one satellite fewer than the newer one."""
    lines = (EXPERIMENTS / "oneweb-2025-09-23.tle").read_text().splitlines(keepends=True)
    today = tmp_path / "today.tle"
    yesterday = tmp_path / "yesterday.tle"
    today.write_text("".join(lines[:300]))
    yesterday.write_text("".join(lines[3:300]))
    options = (str(today), "--for", "10m", "--against", str(yesterday), "--json")
    answer = json.loads(run_topology(monkeypatch, capsys, *options))
    assert 0 < answer["changes"]["fresh"] < answer["contacts"] / 4


def test_the_default_output_is_a_table(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ("--constellation", "starlink-3", "--isl", "fitted", "--for", "20m")
    text = run_topology(monkeypatch, capsys, *options, "--at", "2026-06-28T12:10:00Z")
    assert "largest component" in text and "acquisitions" in text


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ((), "usage"),
        (("--constellation", "iridium", "--isl", "best"), "bad-policy"),
        (("--constellation", "iridium", "--against", "/nowhere"), "missing-file"),
        (("/nowhere",), "unreadable-file"),
        (("--constellation", "iridium", "--for", "40d"), "bad-duration"),
        (("--constellation", "iridium", "--terminals", "0"), "bad-policy"),
        (("--constellation", "iridium", "--antennas", "0"), "bad-policy"),
        (("--constellation", "iridium", "--for", "1m", "--out", "/nowhere/x"), "unwritable-file"),
        (("--constellation", "iridium", "--for", "1m", "--out", "."), "unwritable-file"),
    ],
)
def test_bad_topology_options_are_refused(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
    options: tuple[str, ...],
    code: str,
) -> None:
    monkeypatch.setattr("sys.argv", ["meshd", "topology", *options])
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit) as stop:
        main()
    assert stop.value.code != 0
    assert f"[{code}]" in capsys.readouterr().err
    assert not any(tmp_path.iterdir())
