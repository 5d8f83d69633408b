"""Tests that an experiment's metrics and other values are printed, saved and read back."""

import math
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli import app
from sim.report.run_folder import read_run

HEAD = '''"""Question: which metrics are kept?
Method: return some.
Expectation: all numbers are.
"""

import numpy as np

SCENARIO = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "10s"}
'''
"""The start of every experiment here, without its function."""


def run(folder: Path, returned: str, *options: str):
    path = folder / "returns.py"
    path.write_text(f"{HEAD}def experiment(world): return {returned}", encoding="utf-8")
    return CliRunner().invoke(app, ["run", str(path), *options])


@pytest.mark.long
def test_a_run_prints_every_metric_of_its_script(tmp_path: Path):
    result = run(tmp_path, "{'median_s': 24.803, 'before.hops': 7}", "--no-out")
    lines = [line.split() for line in result.stdout.splitlines()]
    assert lines[-3:] == [["median_s", "24.8"], ["hops"], ["before", "7"]]


@pytest.mark.long
def test_numbers_of_numpy_and_missing_values_open_again(tmp_path: Path):
    returned = "{'mean': np.mean([1, 2]), 'sum': np.sum([1, 2]), 'any': np.any([1]), 'none': None}"
    result = run(tmp_path, returned, "--out", str(tmp_path / "run"))
    assert result.exit_code == 0, result.output
    measured = dict(read_run(tmp_path / "run").outcome.measured)
    assert math.isnan(measured.pop("none"))
    assert measured == {"mean": 1.5, "sum": 3, "any": 1}


@pytest.mark.long
@pytest.mark.parametrize("returned", ["{'best': 'a'}", "{'all': [1, 2]}", "{5: 1}", "1.5", "[1]"])
def test_what_is_not_a_named_number_is_refused(tmp_path: Path, returned: str):
    result = run(tmp_path, returned, "--no-out")
    assert result.exit_code == 2
    assert f"returns.py: `experiment` returned {returned}; return a dictionary" in result.stderr


@pytest.mark.long
def test_the_other_metrics_are_saved_despite_a_bad_one(tmp_path: Path):
    result = run(tmp_path, "{'best': 'a', 'hops': 3}", "--out", str(tmp_path / "run"))
    assert result.exit_code == 2
    assert read_run(tmp_path / "run").outcome.measured == {"hops": 3}


WITH_THE_WORLD = """
def experiment(world):
    world.run_for(half * 4e9)
    world.send(a, b, lifetime_ns=three * 10**9)
    world.at(world.now + three * 10**9, lambda: world.kill(b))
    world.run_until(world.now + three * 2 * 10**9)
    world.kill(a)
    return {a: half}
"""
"""An experiment that passes the variables `a`, `b`, `half` and `three` to the world."""

WITH_THE_MESH = """
async def experiment(mesh):
    await mesh.run_for(three)
    await mesh.submit(a, b, shards=three, estimate_s=half)
    mesh.measure(a, half)
    mesh.claim(half > three, b)
"""
"""An experiment that passes the same variables to the mesh."""


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("function", [WITH_THE_WORLD, WITH_THE_MESH], ids=["world", "mesh"])
def test_values_of_numpy_give_the_same_run_as_plain_ones(tmp_path: Path, function: str):
    def saved(name: str, values: str):
        path = tmp_path / f"{name}.py"
        path.write_text(f"{HEAD}a, b, half, three = {values}\n{function}", encoding="utf-8")
        CliRunner().invoke(app, ["run", str(path), "--out", str(tmp_path / name)])
        outcome = read_run(tmp_path / name).outcome
        assert outcome.measured == {"a": 0.5}
        return outcome.packets, outcome.jobs, outcome.happened, outcome.broken

    drawn = saved("drawn", "*np.array(['a', 'b']), np.float64(0.5), np.int64(3)")
    assert drawn == saved("plain", "'a', 'b', 0.5, 3")


def with_script(folder: Path, function: str, *options: str, parameters: str = "{}"):
    path = folder / "own.py"
    path.write_text(f"{HEAD}SCENARIO['parameters'] = {parameters}\n{function}", encoding="utf-8")
    return CliRunner().invoke(app, ["run", str(path), *options])


@pytest.mark.long
def test_parameters_keep_their_types_in_a_run_and_its_repetition(tmp_path: Path):
    function = "async def experiment(mesh): print(mesh.parameters)"
    options = ("--set", "parameters.c=5", "--set", "parameters.d=5.0", "--out", "run")
    first = with_script(tmp_path, function, *options, parameters="dict(a=4, b=4.0, c=0.5, d=1)")
    again = CliRunner().invoke(app, ["run", "run/repeat.toml", "--no-out"])
    expected = "{'a': 4, 'b': 4.0, 'c': 5, 'd': 5.0}"
    assert expected in first.output and expected in again.output
    assert repr(read_run(tmp_path / "run").record.asked.parameters) == expected


@pytest.mark.long
def test_a_replaced_metric_gets_one_warning_with_its_line(tmp_path: Path):
    function = """async def experiment(mesh):
    for value in range(3):
        mesh.measure("packets_sent", value)
        mesh.measure("own", value)
    mesh.measure("once", 1)
"""
    result = with_script(tmp_path, function, "--set", "expect.packets_sent=2", "--out", "run")
    assert result.exit_code == 0, result.output
    built_in, earlier = read_run(tmp_path / "run").outcome.warnings
    assert built_in.startswith("own.py:12: 'packets_sent' replaces the built-in metric")
    assert earlier.startswith("own.py:13: 'own' replaces its earlier value")
    assert result.stderr.count("replaces") == 2


def test_a_returned_metric_warns_if_it_is_built_in(tmp_path: Path):
    result = run(tmp_path, "{\n'own': 1,\n'alive': 2}", "--no-out")
    assert result.stderr.count("replaces") == 1
    assert "returns.py:11: 'alive' replaces the built-in metric" in result.stderr


@pytest.mark.long
def test_a_sweep_prints_the_warning_of_its_runs_once(tmp_path: Path):
    path = tmp_path / "own.py"
    path.write_text(f"{HEAD}def experiment(world): return {{'alive': 1}}", encoding="utf-8")
    result = CliRunner().invoke(app, ["sweep", str(path), "--seeds", "0..1", "--processes", "1"])
    assert result.stderr.count("own.py:9: 'alive' replaces the built-in metric") == 1
