"""Checks that a seed repeats a run with users' programs, real shards and random faults."""

import json
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import pytest

APPLICATION = Path(__file__).with_name("faulty_application.py")


def runs_of(seeds: Iterable[int], hash_seed: str, script: Path = APPLICATION) -> dict[int, dict]:
    output = subprocess.check_output(
        [sys.executable, script, *map(str, seeds)],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
    )
    return {run["seed"]: run for run in map(json.loads, output.splitlines())}


@pytest.mark.long
@pytest.mark.parametrize(
    "seeds",
    [
        range(1, 4),
        *(pytest.param(range(n, n + 25), marks=pytest.mark.extended) for n in (1, 26, 51, 76)),
    ],
    ids=lambda seeds: f"{seeds[0]}-{seeds[-1]}",
)
def test_two_processes_give_equal_traces(seeds: range):
    first = runs_of(seeds, "1")
    second = runs_of(reversed(seeds), "2")  # No run may depend on those before it either.
    assert first == second
    assert len({run["trace"] for run in first.values()}) == len(seeds)
    assert {"completed", "failed"} <= {text for run in first.values() for _, text in run["log"]}


@pytest.mark.long
@pytest.mark.parametrize("count", [1, pytest.param(50, marks=pytest.mark.extended)])
def test_ordinary_python_gives_equal_traces_in_two_processes(count: int):
    script = APPLICATION.parent / "drivers/wildfire.py"
    first = runs_of(range(1, count + 1), "1", script)
    assert first == runs_of(range(count, 0, -1), "2", script)
    assert all(seen for each in first.values() for seen, _, _ in each["runs"])
