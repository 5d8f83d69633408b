"""The power metrics of runs, and the state in which satellites start, by hand calculation."""

import math

import pytest
from scipy.integrate import solve_ivp

from sim.drivers.daemons.real_options import RealTimeOptions
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.metrics import RunMetrics
from sim.scenario.errors import ScenarioError
from sim.scenario.unused_keys import unused_key_warnings

HEAD = """
name = "power"
question = "-"
method = "-"
expectation = "-"
"""

CRAFT = """
[node.craft]
array_w = 160
bus_w = 60
work_w = 240
battery_wh = 200
radiator_m2 = 0.5
heat_capacity_j_k = 20000
floor = 0.2
efficiency = 0.8
"""
"""Idle, it loses 75 W in the dark and stores 80 W in sunlight. Work in the dark takes 300 W."""

LAMP = CRAFT + "lamp_period_s = 3600\nlamp_night_s = 1200\n"
"""A run begins with the night of 20 minutes."""

ORBIT = """
constellation = "D:550:0:{}"
epoch = "2026-03-20T12:00:00Z"
"""

ECLIPSE_H = math.asin(6378.137 / 6928.137) / math.pi * 5739 / 3_600
"""The eclipse of an orbit of 5,739 s at 550 km, with the Sun in its plane: 35.6 minutes."""

DRIVERS = [
    "heap",
    pytest.param("full", marks=pytest.mark.long),
    pytest.param("real", marks=pytest.mark.long),
]


@pytest.fixture
def scenario(tmp_path):
    def opened(text):
        (tmp_path / "power.toml").write_text(HEAD + text)
        return open_scenario(str(tmp_path / "power.toml"))

    return opened


def charges(outcome, at):
    rows = (each for each in outcome.samples if each.metric == "charge_share" and each.at == at)
    return {each.subject: each.value for each in rows}


def test_energy_and_extremes_over_hours_do_not_depend_on_the_samples(scenario):
    """A shard runs from 10 to 25 minutes past the second hour, with 10 minutes in the dark.

    In sunlight the battery supplies 140 of 300 W, of which the shard has four fifths.
    """
    text = """
    members = ["a"]
    duration = "3h"
    sample_every = "3h"
    jobs = [{ from = "a", to = "a", shards = 1, estimate_s = 900, deadline_s = 3000, at = "130m" }]
    [node]
    start_temperature_k = 250
    """
    metrics = RunMetrics(run_experiment(scenario(text + LAMP), "heap", 1)).values
    assert metrics["energy_wh"] == pytest.approx(240 * 15 / 60)
    assert metrics["battery_wh"] == pytest.approx(240 * 10 / 60 + 140 * 0.8 * 5 / 60)
    least_wh = 200 - 75 * 20 / 60 - 300 * 10 / 60 - 140 / 0.8 * 5 / 60
    assert metrics["charge_share_least"] == pytest.approx(least_wh / 200)
    radiance = 0.9 * 5.670374e-8 * 0.5
    heat_w = 60 + 0.9 * 237 * 0.25 * 0.5  # from the bus and from the Earth
    idle = solve_ivp(lambda _, k: (heat_w - radiance * k**4) / 20_000, (0, 7800), [250], rtol=1e-9)
    heated = solve_ivp(
        lambda _, k: (heat_w + 240 - radiance * k**4) / 20_000, (0, 900), idle.y[:, -1], rtol=1e-9
    )
    assert metrics["temperature_c_most"] == pytest.approx(heated.y[0, -1] - 273.15, abs=1e-3)


@pytest.mark.parametrize("driver", DRIVERS)
def test_killed_and_unfinished_runs_count_under_every_driver(scenario, driver):
    """One shard runs from 1 s until its node is killed at 2 s, and another from 3 s to the end."""
    text = """
    members = ["a", "b"]
    duration = "4s"
    jobs = [
      { from = "a", to = "a", shards = 1, estimate_s = 30, at = "1s" },
      { from = "b", to = "b", shards = 1, estimate_s = 30, at = "3s" },
    ]
    timeline = [{ at = "2s", do = "kill", nodes = ["a"] }]
    [node]
    start_charge = 0.5
    start_temperature_k = 300
    """
    outcome = run_experiment(scenario(text + LAMP), driver, 1, pace=RealTimeOptions(1, 1.0))
    metrics = RunMetrics(outcome).values
    used_wh = 100 - 200 * metrics["charge_share_least"]
    assert 0 < used_wh < 5
    assert 0 < metrics["battery_wh"] == pytest.approx(metrics["energy_wh"])
    assert metrics["temperature_c_most"] == pytest.approx(26.85, abs=0.1)
    if driver != "real":  # There, the run times depend on the computer's load.
        assert metrics["energy_wh"] == pytest.approx(2 * 240 / 3_600, rel=1e-3)
        assert used_wh == pytest.approx((4 * 75 + 300) / 3_600, rel=1e-3)
        cycles = [(seconds * 75 + 300) / 3_600 / 200 for seconds in (2, 4)]
        assert metrics["battery_cycles_most"] == pytest.approx(cycles[1], rel=1e-3)
        assert metrics["battery_cycles_mean"] == pytest.approx(sum(cycles) / 2, rel=1e-3)


def power_metrics(scenario, keys, start_charge):
    text = f'{keys}\nsample_every = "2h"\n[node]\nstart_charge = {start_charge}\n{LAMP}'
    return RunMetrics(run_experiment(scenario(text), "heap", 1)).values


def test_the_mean_charge_and_the_cycles_of_two_idle_orbits(scenario):
    """Each night takes 25 Wh in 20 minutes. They are back after 18.75, and then it stays full."""
    metrics = power_metrics(scenario, 'members = ["a"]\nduration = "2h"', 1)
    assert metrics["charge_share_mean"] == pytest.approx(1 - 25 / 200 / 2 * (20 + 18.75) / 60)
    assert metrics["battery_cycles_mean"] == pytest.approx(2 * 25 / 200)


def test_an_empty_battery_wears_no_further(scenario):
    """Its 10 Wh last for 8 of the night's 20 minutes."""
    metrics = power_metrics(scenario, 'members = ["a"]\nduration = "20m"', 0.05)
    assert metrics["charge_share_mean"] == pytest.approx(0.05 / 2 * 8 / 20)
    assert metrics["battery_cycles_most"] == pytest.approx(0.05)


def test_the_cycles_of_a_restarted_node_add_up(scenario):
    """It runs for 5 minutes at each end of the night."""
    keys = """
    members = ["a"]
    duration = "20m"
    timeline = [
      { at = "5m", do = "kill", nodes = ["a"] },
      { at = "15m", do = "restart", nodes = ["a"] },
    ]
    """
    metrics = power_metrics(scenario, keys, 0.5)
    assert metrics["battery_cycles_mean"] == pytest.approx(75 * 10 / 60 / 200)
    assert metrics["charge_share_mean"] == pytest.approx(0.5 - 25 / 200 / 2)


@pytest.mark.parametrize("worked_s", [0, 120])
def test_a_restarted_node_has_neither_a_recharge_nor_the_starting_charge(scenario, worked_s):
    """The last save is after two minutes of work, and the node assumes that a third followed."""
    job = '{ from = "a", to = "a", shards = 1, estimate_s = 130, deadline_s = 200, at = "1s" }'
    text = f"""
    members = ["a"]
    duration = "20m"
    sample_every = "20m"
    jobs = [{job if worked_s else ""}]
    timeline = [
      {{ at = "5m", do = "kill", nodes = ["a"] }},
      {{ at = "15m", do = "restart", nodes = ["a"] }},
    ]
    [node]
    start_charge = 0.5
    """
    outcome = run_experiment(scenario(text + LAMP), "heap", 1)
    work_wh = 300 * 3 / 60 if worked_s else 0
    assert charges(outcome, outcome.finish) == {"a": pytest.approx((100 - 25 - work_wh) / 200)}


@pytest.mark.long
def test_the_least_charge_in_orbit_is_that_after_one_eclipse(scenario):
    text = ORBIT.format("4/1/0") + 'duration = "192m"\nsample_every = "96m"\nlink.isl = "none"\n'
    metrics = RunMetrics(run_experiment(scenario(text + CRAFT), "heap", 1)).values
    assert metrics["charge_share_least"] == pytest.approx(1 - 75 * ECLIPSE_H / 200, abs=1e-3)
    assert metrics["energy_wh"] == metrics["battery_wh"] == 0


@pytest.mark.long
def test_daemons_start_with_the_charges_of_simulated_nodes(scenario):
    text = ORBIT.format("4/1/0") + 'duration = "1s"\nlink.isl = "none"\n' + CRAFT
    heap, full = (run_experiment(scenario(text), driver, 1) for driver in ("heap", "full"))
    assert charges(full, full.finish) == pytest.approx(charges(heap, heap.finish), abs=1e-4)
    assert len({round(share, 2) for share in charges(heap, heap.finish).values()}) >= 3


@pytest.mark.long
@pytest.mark.parametrize("start", ["", "start_charge = 0.5"])
def test_a_satellite_that_wakes_late_has_the_charge_of_one_that_always_ran(scenario, start):
    text = ORBIT.format("12/1/0") + 'duration = "41m"\nsample_every = "41m"\n'
    whole = run_experiment(scenario(f'{text}link.isl = "none"\n[node]\n{start}{CRAFT}'), "heap", 1)
    pairs = [[whole.nodes[site], whole.nodes[site + 1]] for site in range(0, 12, 2)]
    text += f'link.isl = "lattice"\npackets = [{{ count = 6, pairs = {pairs}, at = "40m" }}]\n'
    lazy = run_experiment(scenario(f'{text}[node]\nwhole = "reached"\n{start}{CRAFT}'), "heap", 1)
    assert charges(lazy, lazy.start) == {}
    assert charges(lazy, lazy.finish) == pytest.approx(charges(whole, whole.finish), abs=1e-3)


@pytest.mark.parametrize(
    "key", ["start_charge = 80", "start_charge = nan", "start_temperature_k = 20"]
)
def test_an_impossible_start_is_refused(scenario, key):
    with pytest.raises(ScenarioError, match=key.split()[0]):
        scenario(f'members = ["a"]\nduration = "1s"\n[node]\ncraft = "odc"\n{key}\n')


def test_on_mains_power_there_are_no_power_metrics_and_a_start_is_reported_as_unused(scenario):
    document = scenario('members = ["a"]\nduration = "1s"\nnode.start_charge = 0.5\n')
    (warning,) = unused_key_warnings(document.scenario, document.folder, "heap")
    assert warning.startswith("node.start_charge has no effect")
    metrics = RunMetrics(run_experiment(document, "heap", 1)).values
    assert math.isnan(metrics["energy_wh"]) and math.isnan(metrics["charge_share_least"])


def test_a_node_that_has_lost_its_disk_forgets_the_charge_that_its_work_took(scenario):
    """The waiver `unknown-charge` excuses this. The idle bus takes 12.5 Wh in ten minutes."""
    text = """
    members = ["a"]
    duration = "10m"
    jobs = [{ from = "a", to = "a", shards = 1, estimate_s = 130, deadline_s = 200, at = "1s" }]
    timeline = [{ at = "5m", do = "wipe", nodes = "a", for = "1m" }]
    """
    outcome = run_experiment(scenario(text + LAMP), "heap", 1)
    assert charges(outcome, outcome.finish) == {"a": pytest.approx((200 - 12.5) / 200)}
