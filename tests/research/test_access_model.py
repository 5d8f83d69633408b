"""Tests of the access model: its statistics, its fit, and each place where it applies."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from msgspec.structs import asdict, replace
from scipy import stats

from meshd.host.adapters.access_files import format_access, read_access
from meshd.orbits.contacts.access_profile import TICK_NS, AccessLink, AccessProfile
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.research.access_fit import fit_access, group_medians
from sim.research.round_trips import RoundTrips
from sim.scenario.files import parse_scenario, read_scenario, to_toml
from tests import outside_data
from tests.research.conftest import IRIDIUM

START = 1_767_268_812 * SECOND
"""The start of a 15 s slot: 2026-01-01T12:00:12Z."""

PROFILE = AccessProfile(15, 6, 20, 10, 30, 300, 40, 0.3, 0.01, 20, 5)
"""A profile that has every effect."""

MEASURED = outside_data.path("data/measured")
"""The folder of real traces, which are not part of the project."""

SCENARIO = """
name = "dish"
question = "?"
method = "."
expectation = "."
members = ["dish", "gateway"]
cables = [{between = ["dish", "gateway"], light = "5ms"}]
duration = "6s"
packets = [{count = 20, pairs = [["dish", "gateway"]], at = "3s"}]
link = {access = "my.toml", dishes = "dish"}
"""
"""A scenario in which a user terminal sends packets over a 5 ms cable."""


def test_queueing_delay_has_the_weibull_distribution_of_scipy() -> None:
    link = AccessLink(AccessProfile(queue_median_ms=10, queue_p95_ms=30), 1)
    delays_ms = link.delays_ms(START + np.arange(50_000) * TICK_NS)
    shape = np.log(np.log(20) / np.log(2)) / np.log(3)
    expected = stats.weibull_min(shape, scale=10 / np.log(2) ** (1 / shape))
    assert expected.ppf([0.5, 0.95]) == pytest.approx([10, 30])
    assert stats.kstest(delays_ms, expected.cdf).pvalue > 0.01


def test_slot_delay_and_spike_follow_the_seconds_of_starlink() -> None:
    link = AccessLink(replace(PROFILE, queue_median_ms=0, queue_p95_ms=0), 1)
    slots = link.delays_ms(START + np.arange(1_500) * TICK_NS).reshape(10, 150)
    assert slots - slots[:, -1:] == pytest.approx(np.tile([40] * 3 + [0] * 147, (10, 1)))
    assert np.unique(slots[:, -1]).size == 10


def test_state_depends_on_seed_and_terminal_but_not_on_earlier_queries() -> None:
    at = START + np.random.default_rng(1).integers(36_000, size=200) * TICK_NS
    link = AccessLink(PROFILE, 1, "a")
    states = [link.state_at(each) for each in at.tolist()]
    fresh = AccessLink(PROFILE, 1, "a")
    assert [state.delay_ns / MILLISECOND for state in states] == pytest.approx(fresh.delays_ms(at))
    assert [state.outage_ns > 0 for state in states] == (fresh.losses(at) == 1).tolist()
    assert any(state.outage_ns for state in states)
    for other in (AccessLink(PROFILE, 2, "a"), AccessLink(PROFILE, 1, "b")):
        assert not np.isin(other.delays_ms(at), fresh.delays_ms(at)).any()


def test_group_medians_agree_with_numpy() -> None:
    generator = np.random.default_rng(1)
    values = np.where(generator.random(200) < 0.2, np.nan, generator.random(200))
    group = generator.integers(1, 12, size=200)
    expected = [np.nan, *(np.nanmedian(values[group == n]) for n in range(1, 12)), np.nan]
    assert group_medians(values, group, 13) == pytest.approx(expected, nan_ok=True)


@pytest.mark.long
def test_fit_recovers_the_profile_that_made_the_probes() -> None:
    at = START + np.arange(0, 5 * HOUR, 190 * MILLISECOND)
    link = AccessLink(PROFILE, 7)
    is_lost = np.random.default_rng(1).random(at.size) < link.losses(at)
    rtt_ms = np.where(is_lost, np.nan, 8 + link.delays_ms(at))
    measured = RoundTrips("table", at, rtt_ms, rtt_ms, is_lost * 1.0)
    fitted = fit_access(measured, np.full(at.size, 8.0), 1)
    # Outages shorter than 1 s count as loss, and the exponential distribution is memoryless.
    seen = replace(PROFILE, outages_per_h=20 * np.exp(-1 / 5), outage_mean_s=5 + 1)
    assert asdict(fitted) == pytest.approx(asdict(seen), rel=0.3)
    assert fitted.floor_ms == pytest.approx(15, abs=1.5)
    with pytest.raises(InputError, match="needs 30 round trips in 4 slots"):
        fit_access(measured.during(START, START + 45 * SECOND), np.full(237, 8.0), 1)


def test_a_written_profile_reads_back_whatever_its_origin_is_called(tmp_path: Path) -> None:
    (tmp_path / "my.toml").write_text(format_access(PROFILE, ["a\nloss = 1"]))
    assert read_access("my.toml", tmp_path) == PROFILE


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "no keys"),
        ("flor_ms = 3", "did you mean.*floor_ms"),
        ("floor_ms = nan", "floor_ms"),
        ("floor_ms = 10001", "floor_ms"),
        ("loss = 5", "loss"),
        ("queue_median_ms = 5", "queue_p95_ms must be"),
        ("edge_spike_ms = 5", "need edge_ms"),
        ("outages_per_h = 5", "outage_mean_s"),
    ],
)
def test_a_wrong_profile_is_refused(text: str, expected: str, tmp_path: Path) -> None:
    (tmp_path / "my.toml").write_text(text)
    with pytest.raises(InputError, match=expected):
        read_access("my.toml", tmp_path)


def test_a_scenario_embeds_its_profile(tmp_path: Path) -> None:
    (tmp_path / "my.toml").write_text(format_access(PROFILE, []))
    (tmp_path / "dish.toml").write_text(SCENARIO)
    document = read_scenario(tmp_path / "dish.toml")
    scenario = document.with_scenario(document.scenario).scenario
    assert parse_scenario(to_toml(scenario)).link.access == PROFILE


@pytest.mark.long
@pytest.mark.parametrize("driver", ["heap", "full"])
def test_a_scenario_adds_half_the_delay_each_way(meshsim: Callable[..., Any], driver: str) -> None:
    Path("my.toml").write_text("floor_ms = 40")
    Path("dish.toml").write_text(SCENARIO)
    metrics = meshsim("run", "dish.toml", "--driver", driver, "--no-out")["metrics"]
    assert metrics["latency_ms_p50"] == pytest.approx(25, abs=0.1)


@pytest.mark.long
def test_path_and_terminals_add_the_profile_once(meshsim: Callable[..., Any]) -> None:
    Path("my.toml").write_text("floor_ms = 40\nloss = 0.19")
    path = ("path", "Madrid", "London", *IRIDIUM, "--for", "20s", "--format", "netem")
    plain = meshsim(*path)
    slower = meshsim(*path, "--access", "my.toml", "--out", "slow")
    assert (plain["access"], slower["access"]) == (None, "my.toml")
    assert slower["rtt_p50_ms"] - plain["rtt_p50_ms"] == pytest.approx(40)
    assert slower["loss"] == pytest.approx(0.1)
    assert "--pings" in meshsim("readback", "slow", code=2)
    terminals = ("terminals", "--fixed", "50", *IRIDIUM, "--for", "1m", "--policy", "random")
    plain = meshsim(*terminals)
    slower = meshsim(*terminals, "--access", "my.toml")
    longest_ms = [each["measures"]["rtt_ms"]["max"] for each in (plain, slower)]
    assert longest_ms[1] - longest_ms[0] == pytest.approx(40)
    assert slower["handovers"] == plain["handovers"]


@pytest.mark.long
@pytest.mark.extended
@outside_data.needs(
    "data/measured/mmsys24-seattle-first-6000.txt",
    "data/leocc/capacity.txt*",
    "data/leocc/delay.txt*",
)
def test_the_first_half_of_a_real_trace_predicts_the_second(meshsim: Callable[..., Any]) -> None:
    trace = str(MEASURED / "mmsys24-seattle-first-6000.txt")
    places = ("--terminal", "48.5,-123.4", "--pop", "Seattle", "--constellation", "starlink-1")
    capacity = ("--capacity", str(MEASURED.with_name("leocc")))
    found = meshsim("validate", trace, *places, "--fit", "my.toml", *capacity)
    for name, bound in (("p5", 0.1), ("p50", 0.15), ("p95", 0.3)):
        assert abs(found["held_out"][name]["error"]) < bound
    bundled = asdict(read_access("starlink"))
    bundled |= {key: 0 for key in bundled if key.endswith(("_low", "_high"))}  # needs other sites
    assert asdict(read_access("my.toml")) == pytest.approx(bundled, rel=0.1)
    Path("other.toml").write_text("name = 'precious'")
    assert "not an access" in meshsim("validate", trace, *places, "--fit", "other.toml", code=2)
