"""Tests of fitting a spacecraft to telemetry, and of the tables that hold it."""

from pathlib import Path

import numpy as np
import pytest
from scipy.integrate import solve_ivp

from meshd.host.adapters.craft_files import read_craft
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.errors import InputError
from sim.research.telemetry_tables import read_telemetry
from tests import outside_data

BUPT1 = outside_data.path("data/bupt1")

STRUCTURE_J_K = 3_000
COMPUTER_J_K = 60
COUPLING_K_W = 2.0


def write_run(path, load_w):
    """Write the telemetry of two coupled bodies, which SciPy integrates, under a step of load."""
    cubesat = SPACECRAFT["cubesat"]
    seconds = np.arange(0, 7_200, 30.0)
    loads_w = np.where(seconds < 4_500, load_w, 1.0)

    def change(time_s, kelvin):
        flow_w = (kelvin[0] - kelvin[1]) / COUPLING_K_W
        net_w = flow_w + cubesat.bus_w + cubesat.infrared_w - cubesat.radiance_w_k4 * kelvin[1] ** 4
        return ((load_w if time_s < 4_500 else 1.0) - flow_w) / COMPUTER_J_K, net_w / STRUCTURE_J_K

    kelvin = solve_ivp(change, (0, 7_200), (285, 285), t_eval=seconds, rtol=1e-7).y[0]
    rows = np.column_stack([seconds, loads_w, kelvin])
    np.savetxt(path, rows, "%.3f", ",", header="time_s,load_w,temperature_k", comments="")
    return str(path)


@pytest.mark.long
def test_a_fit_recovers_two_coupled_bodies_and_beats_a_single_one(meshsim, tmp_path):
    files = [write_run(tmp_path / f"{watts}.csv", watts) for watts in (5, 10, 20)]
    found = meshsim("validate", *files, "--craft", "cubesat", "--fit", "mine.toml", "--no-out")
    for run in found["runs"]:
        assert run["errors"]["two_bodies"]["rms_k"] < 0.2
        assert run["errors"]["one_body"]["rms_k"] > 1
    craft = read_craft("mine.toml")
    assert craft.computer_k_w == pytest.approx(COUPLING_K_W, rel=0.1)
    assert craft.computer_lag_s == pytest.approx(COUPLING_K_W * COMPUTER_J_K, rel=0.1)
    assert craft.heat_capacity_j_k == pytest.approx(STRUCTURE_J_K + COMPUTER_J_K, rel=0.1)
    assert (craft.idle_w, craft.work_w) == (1, 19)
    checked = meshsim("validate", files[0], "--craft", "mine.toml", "--no-out")
    assert checked["runs"][0]["errors"]["craft"] == found["runs"][0]["errors"]["fitted"]


@pytest.mark.long
def test_a_run_that_is_given_twice_cannot_test_itself(meshsim, tmp_path):
    files = [write_run(tmp_path / name, 5) for name in ("a.csv", "b.csv")]
    assert "give each run once" in meshsim("validate", *files, "--craft", "cubesat", code=2)


def test_a_fit_replaces_no_other_file(meshsim, tmp_path):
    Path("notes.toml").write_text("mine = 1\n")
    words = (write_run(tmp_path / "a.csv", 5), "--craft", "cubesat", "--fit", "notes.toml")
    assert "is not a spacecraft" in meshsim("validate", *words, code=2)
    assert Path("notes.toml").read_text() == "mine = 1\n"


def table_with(tmp_path, header, row):
    path = tmp_path / "run.csv"
    path.write_text("\n".join([header, *(row(minute) for minute in range(12))]))
    return path


@pytest.mark.parametrize(
    ("header", "row", "columns", "volts"),
    [
        ("time_s,load_w,temp_c", lambda m: f"{60 * m},6,{20 + 5 * m}", None, None),
        ("Temp (°F);Time (min);Power (mW)", lambda m: f"{68 + 9 * m};{m};6000", None, None),
        ("utc,load,temp", lambda m: f"2026-01-01T00:{m:02}:00Z,6 W,{20 + 5 * m} °C", None, None),
        ("time,load,temp", lambda m: f"{m} min,6 W,{20 + 5 * m} °C", None, None),
        ("a,b,c", lambda m: f"{1_688_131_635 + 60 * m},{293.15 + 5 * m},500", "1,c:mA,2:K", 12),
        ("time_s,load_w,temp_c", lambda m: f"{60 * m:.2E},6E+00,{20 + 5 * m}", None, None),
        ("time_s,load_w,temp_c", lambda m: f"{660 - 60 * m},6,{75 - 5 * m}", None, None),
    ],
)
def test_tables_in_other_units_and_orders_give_the_same_run(tmp_path, header, row, columns, volts):
    run = read_telemetry(table_with(tmp_path, header, row), columns, volts)
    assert run.seconds.tolist() == list(range(0, 720, 60))
    assert run.load_w == pytest.approx([6] * 12)
    assert run.temperature_k == pytest.approx(293.15 + 5 * np.arange(12))


@pytest.mark.parametrize(
    ("header", "row", "cause"),
    [
        ("time,power,temp", lambda m: f"{60 * m},6,20", "needs one of the units"),
        ("time,current_ma,temp", lambda m: f"{60 * m},6,20", "give its voltage"),
        ("time,load_w,temp", lambda m: f"{60 * m},6,293", "line 2: the temperature in C"),
        ("time,load_w,temp,temp_2", lambda m: f"{60 * m},6,20,21", "may each be the temperature"),
        ("time,load_w,temp", lambda m: f"{60 * (m // 2)},6,{m}", "give each run its own file"),
        ("time,load_w,temp", lambda m: f"1.{m + 60}E+09,6,20", "all digits"),
        ("time,load_w,temp", lambda m: f"{m / 10},6,20", "give their unit"),
    ],
)
def test_an_ambiguous_table_is_refused_with_its_cause(tmp_path, header, row, cause):
    with pytest.raises(InputError, match=cause):
        read_telemetry(table_with(tmp_path, header, row), None, None)


@pytest.mark.long
@pytest.mark.extended
@outside_data.needs("data/bupt1/*.csv")
def test_the_manual_reports_the_errors_on_a_satellite_in_orbit(meshsim):
    options = ("--columns", "TIME,I_Atlas200DK-B:mA,TEMP", "--volts", "12.1", "--fit", "b.toml")
    found = meshsim("validate", *map(str, BUPT1.glob("*.csv")), "--craft", "cubesat", *options)
    page = (Path(__file__).parents[2] / "docs" / "research" / "spacecraft.md").read_text()
    assert len(found["runs"]) == 4
    for run in found["runs"]:
        row = next(line for line in page.splitlines() if f"| {run['peak_c']:.0f} °C |" in line)
        stated = [float(cell) for cell in row.split("|")[3:6]]
        assert [each["rms_k"] for each in run["errors"].values()] == pytest.approx(stated, abs=0.1)
