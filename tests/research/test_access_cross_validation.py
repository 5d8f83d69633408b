"""Tests of what the access model claims beyond its own data: other sites, ranges and the rate."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from meshd.host.adapters.access_files import format_access, read_access
from meshd.orbits.contacts.access_profile import TICK_NS, AccessLink, AccessProfile
from protocols.errors import InputError
from protocols.types import SECOND
from sim.cli import app
from sim.research import cross_validation
from sim.research.access_fit import fit_rate
from sim.research.cross_validation import SiteDay, cross_validate, read_trace_list
from sim.research.round_trips import RoundTrips
from tests.research.conftest import IRIDIUM

START_S = 1_767_268_812
"""The start of a 15 s slot: 2026-01-01T12:00:12Z."""


def case_of(site: str, day: str, light_ms: float, floor_ms: float, wrong: float = 0) -> SiteDay:
    """Return a day on which every round trip takes the light time and a constant more."""
    at = (START_S + np.arange(3)) * SECOND
    rtt_ms = np.full(3, float(light_ms + floor_ms))
    measured = RoundTrips("table", at, rtt_ms, rtt_ms, np.zeros(3))
    profile = AccessProfile(floor_ms, too_fast_share=wrong)
    return SiteDay(site, day, measured, np.full(3, float(light_ms)), profile)


def predictions(cases: list[SiteDay], test: str) -> list[tuple[float, float]]:
    """Return the median that the model and the baseline predict for each case in one test."""
    table = cross_validate(cases, None, None, 1)[0].tables["predictions"]
    rows = zip(table["test"], table["model_p50_ms"], table["baseline_p50_ms"], strict=True)
    return [(model, baseline) for name, model, baseline in rows if name == test]


def write_pings(name: str, rtt_ms: float, day: int = 0) -> None:
    rows = (f"{START_S + day * 86_400 + 2 * n},{rtt_ms + n % 7}\n" for n in range(40))
    Path(name).write_text("time,rtt\n" + "".join(rows))


@pytest.mark.long
def test_a_site_or_day_is_predicted_without_any_of_its_own_data() -> None:
    cases = [case_of("a", "1", 10, 20), case_of("a", "2", 10, 22), case_of("b", "1", 40, 50)]
    assert predictions(cases, "site")[:2] == [(60, 90), (60, 90)]
    assert predictions(cases, "day") == [(32, 32), (30, 30), (62, 32)]


@pytest.mark.long
def test_neither_model_nor_baseline_learns_from_a_wrong_path() -> None:
    cases = [case_of("a", "1", 10, 20), case_of("b", "1", 20, 25), case_of("c", "1", 90, 0, 0.5)]
    assert predictions(cases, "site")[0] == (35, 45)


@pytest.mark.long
def test_a_given_profile_is_tested_away_from_home_and_gets_the_range_of_its_errors() -> None:
    cases = [case_of("a", "1", 10, 90), case_of("b", "1", 10, 10), case_of("c", "1", 10, 50)]
    findings, profile = cross_validate(cases, AccessProfile(30), "a", 1)
    assert profile.range_of("p50", 40) == (20, 60)
    home = findings.summary["tests"]["home"]
    assert home["model"]["worst"] == pytest.approx(1)
    assert home["baseline"]["worst"] == pytest.approx(4)
    assert findings.summary["tests"]["day"] is None


@pytest.mark.long
def test_the_command_says_that_the_baseline_wins_and_saves_a_range_that_predictions_show(
    meshsim: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cross_validation, "GEOMETRY_SLOTS", 2)
    write_pings("a.csv", 90)
    write_pings("b.csv", 90, day=1)
    Path("list.csv").write_text("site,file,terminal,pop\na,a.csv,Oslo,Oslo\nb,b.csv,Lagos,Oslo\n")
    words = ["crossvalidate", "list.csv", *IRIDIUM, "--save", "my.toml", "--no-out"]
    text = CliRunner().invoke(app, words, catch_exceptions=False).stdout
    assert "Site left out: the model does not beat the baseline at p5, p50, p95" in text
    path = meshsim("path", "Oslo", "Lagos", *IRIDIUM, "--for", "2s", "--access", "my.toml")
    low, high = path["range_ms"]["p50"]
    assert low < path["rtt_p50_ms"] < high


@pytest.mark.long
def test_the_round_trips_of_terminals_come_with_the_range_between_sites(
    meshsim: Callable[..., Any],
) -> None:
    Path("my.toml").write_text("floor_ms = 20\np50_low = 0.5\np50_high = 2")
    words = ["terminals", "--terminal", "Oslo", *IRIDIUM, "--for", "1m", "--no-out"]
    words += ["--stations", "London", "--access", "my.toml"]
    summary = meshsim(*words)
    median = summary["measures"]["rtt_ms"]["p50"]
    assert summary["range_ms"] == {"p50": pytest.approx([median / 2, median * 2], rel=1e-3)}
    text = CliRunner().invoke(app, words, catch_exceptions=False).stdout
    assert f"Range between sites: p50 {median / 2:.0f} to {median * 2:.0f} ms" in text


@pytest.mark.long
def test_a_fit_to_pings_that_beat_light_warns_whenever_it_is_written_or_used(
    meshsim: Callable[..., Any],
) -> None:
    write_pings("fast.csv", 20)
    words = ["validate", "fast.csv", "--terminal", "Sydney", "--pop", "Oslo", *IRIDIUM, "--no-out"]
    for option in ("--fit", "--access"):
        result = CliRunner().invoke(app, [*words, option, "my.toml"], catch_exceptions=False)
        assert "wrong path: pings beat its light time in 100% of the slots" in result.stderr


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ("a,a.csv,Oslo,Oslo,", "at least two sites or two days"),
        ("a,a.csv,Oslo,Oslo,\nb,a.csv,Oslo,Oslo,", "line 3: line 2 names the same measurements"),
        ("a,a.csv,Oslo,Oslo,\nb,x/../a.csv,Oslo,Oslo,", "line 3: line 2 names the same"),
        ("a,a.csv,Olso,Oslo,", "list.csv: line 2: no city is called 'Olso'"),
        ("a,a.csv,Oslo,,", "line 2: give pop"),
        ("a,a.csv,Oslo,Oslo,Rome", "unknown column 'sever'"),
    ],
)
def test_a_faulty_list_of_traces_is_refused(
    rows: str, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    write_pings("a.csv", 40)
    Path("list.csv").write_text(f"site,file,terminal,pop,sever\n{rows}\n")
    with pytest.raises(InputError, match=message):
        read_trace_list(Path("list.csv"))


def test_a_comma_between_whole_degrees_is_no_decimal_mark(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    write_pings("a.csv", 40)
    write_pings("b.csv", 40)
    rows = 'site,file,terminal,pop\na,a.csv,"48,11",Oslo\nb,b.csv,"35,139",Oslo\n'
    Path("list.csv").write_text(rows)
    places = [trace.terminal for trace in read_trace_list(Path("list.csv"))]
    assert [(each.latitude_deg, each.longitude_deg) for each in places] == [(48, 11), (35, 139)]


def test_a_fit_recovers_the_rate_from_a_trace_that_begins_within_a_slot() -> None:
    plain = AccessProfile(edge_ms=100)
    true = replace(
        plain, rate_drop=0.4, rate_slot_sigma=0.2, rate_tick_sigma=0.1, edge_rate_drop=0.8
    )
    at = (START_S + 4) * SECOND + TICK_NS * np.arange(15_000)
    rates_bps = 1e8 * AccessLink(true, 1).rate_shares(at)
    fitted, peak_bps = fit_rate(plain, rates_bps, TICK_NS)
    assert peak_bps * (1 - fitted.rate_drop) == pytest.approx(6e7, rel=0.1)
    found = fitted.rate_slot_sigma, fitted.rate_tick_sigma, fitted.edge_rate_drop
    assert found == pytest.approx((0.2, 0.1, 0.8), rel=0.15)
    for few in (rates_bps[:450], rates_bps[:10], 0 * rates_bps):
        with pytest.raises(InputError, match="4 whole slots"):
            fit_rate(plain, few, TICK_NS)


def test_a_profile_without_rate_keys_keeps_the_full_rate_and_writes_none(tmp_path: Path) -> None:
    profile = AccessProfile(floor_ms=10, edge_ms=100, edge_spike_ms=5)
    assert (AccessLink(profile, 1).rate_shares(TICK_NS * np.arange(300)) == 1).all()
    assert "rate" not in format_access(profile, [])
    (tmp_path / "all.toml").write_text(format_access(read_access("starlink"), []))
    assert read_access("all.toml", tmp_path) == read_access("starlink")
