"""Tests of spacecraft that users describe in files, and of the thermal model with two bodies."""

import math
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.host.adapters.craft_files import format_craft, read_craft
from meshd.orbits.sunlight import ALWAYS_SUNLIT
from meshd.scheduler.power.energy_model import PowerState, advance, heat_after, seconds_until_hot
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT
from meshd.scheduler.power.spacecraft_table import SpacecraftTable
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND
from sim.experiment import open_scenario, run_experiment

CUBESAT = SPACECRAFT["cubesat"]
TWO_BODIES = replace(CUBESAT, computer_k_w=3.0, computer_lag_s=120.0)
"""A CubeSat whose computer becomes 75 K warmer than its structure under full load."""

SCENARIO = """
name = "own"
question = "-"
method = "-"
expectation = "-"
duration = "90s"
members = ["a", "b"]
cables = [{between = ["a", "b"]}]
jobs = [{from = "a", to = "a", shards = 4, estimate_s = 5}]
[node]
"""


def text_of(craft):
    return format_craft(SpacecraftTable.from_spacecraft(craft), ["A test."])


@pytest.mark.parametrize("craft", [*SPACECRAFT.values(), TWO_BODIES])
def test_a_file_describes_any_spacecraft_exactly(craft, tmp_path):
    (tmp_path / "mine.toml").write_text(text_of(craft))
    assert read_craft("mine.toml", tmp_path) == craft
    assert read_craft("mine.toml:cone", tmp_path) == replace(craft, shadow="cone")


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("battery_wh", "batery_wh", "unknown key 'batery_wh'.*battery_wh"),
        ("array_w = 40.0", "", "it lacks array_w"),
        ("array_w", "[craft]\narray_w", "belong at the top level"),
        ("hot_k = 353.0", "hot_k = 80", "give both in kelvins"),
        ("floor = 0.7", "floor = 70", "floor: expected"),
        ("bus_w = 6.0", "bus_w = nan", "bus_w: expected"),
        ("bus_w = 6.0", "bus_w = 6.0\ncomputer_k_w = 1", "give both computer_k_w and"),
    ],
)
def test_a_mistake_in_a_file_is_named(old, new, cause, tmp_path):
    (tmp_path / "mine.toml").write_text(text_of(CUBESAT).replace(old, new))
    with pytest.raises(InputError, match=cause):
        read_craft("mine.toml", tmp_path)


def test_the_manual_lists_every_key():
    page = (Path(__file__).parents[3] / "docs" / "research" / "spacecraft.md").read_text()
    cells = " ".join(line.split("|")[1] for line in page.splitlines() if line.startswith("| `"))
    assert set(cells.split("`")[1::2]) == set(SpacecraftTable.__struct_fields__)


@pytest.mark.long
@given(structure_k=st.floats(260, 350), rise_k=st.floats(0, 75), work_w=st.floats(0, 25))
def test_no_moment_of_a_step_is_hotter_than_its_forecast(structure_k, rise_k, work_w):
    state = PowerState(0, 0.0, structure_k + rise_k, rise_k)
    load_w = CUBESAT.bus_w + work_w
    flow = advance(TWO_BODIES, state, load_w, 1.0, HOUR)
    sampled = {s: heat_after(TWO_BODIES, state, load_w, s)[0] for s in range(0, 3_601, 60)}
    forecast_k = max(state.temperature_k, flow.peak_k, flow.state.temperature_k)
    assert max(sampled.values()) - 1e-3 <= forecast_k <= max(sampled.values()) + 0.1
    if state.temperature_k < CUBESAT.hot_k:
        limit_s = seconds_until_hot(TWO_BODIES, state, load_w)
        assert all(k <= CUBESAT.hot_k + 1e-3 for s, k in sampled.items() if s < limit_s)
        if limit_s < math.inf:
            reached_k = heat_after(TWO_BODIES, state, load_w, limit_s)[0]
            assert reached_k == pytest.approx(CUBESAT.hot_k, abs=1e-3)


def test_a_computer_that_warms_quickly_is_throttled_where_a_single_body_is_not():
    speeds = [
        SolarSupply(craft, 1, lambda: ALWAYS_SUNLIT).begin("a", 10 * MINUTE, 0)
        for craft in (CUBESAT, TWO_BODIES)
    ]
    assert speeds[0] == 1 and speeds[1] < 1


def test_a_restart_keeps_the_heat_of_both_bodies():
    before = SolarSupply(TWO_BODIES, 1, lambda: ALWAYS_SUNLIT)
    before.begin("a", 100 * SECOND, 0)
    row = before.row(90 * SECOND)
    saved = msgspec.msgpack.decode(row, type=PowerState)
    after = SolarSupply(TWO_BODIES, 1, lambda: ALWAYS_SUNLIT)
    after.restore(row, 91 * SECOND)
    assert after.state.rise_k > saved.rise_k > 30
    assert after.state.temperature_k > saved.temperature_k


@pytest.mark.long
def test_a_scenario_with_a_file_gives_the_run_of_the_same_built_in_spacecraft(tmp_path):
    bench = SPACECRAFT["bench"]
    (tmp_path / "same.toml").write_text(text_of(bench))
    quick = replace(bench, heat_capacity_j_k=20.0, computer_k_w=5.0, computer_lag_s=1.0)
    (tmp_path / "quick.toml").write_text(text_of(quick))

    def run(craft):
        (tmp_path / "own.toml").write_text(f'{SCENARIO}craft = "{craft}"\n')
        return run_experiment(open_scenario(str(tmp_path / "own.toml")), "heap", 1)

    built_in, same, throttled = map(run, ("bench", "same.toml", "quick.toml"))
    assert same.trace_hash == built_in.trace_hash != throttled.trace_hash
    assert throttled.broken == ()
