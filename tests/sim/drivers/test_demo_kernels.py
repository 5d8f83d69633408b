"""Tests that the daemons of the main demo never wait for the compiler."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.extended]

PROGRAM = """
import sys
from pathlib import Path
from meshd.orbits.kernels import all_kernels
from meshd.orbits.kernels.interpreter import INTERPRETED
from meshd.queries.warm_up import compile_for_demo
from tests.sim.drivers.demo_runs import run_once

def loaded():
    return {(name, str(each)) for name, k in all_kernels().items() for each in k.signatures}

compile_for_demo()
before = loaded()
run_once(1, Path(sys.argv[1]))
print(sorted(name for name, _ in loaded() - before))
print(sorted(name for name, _ in before if name not in INTERPRETED))
"""
"""A program that lists the demo's kernels that its warm-up or the interpreter leaves out."""


def test_the_demo_calls_no_kernel_that_its_warm_up_or_the_interpreter_leaves_out(
    tmp_path: Path,
) -> None:
    command = [sys.executable, "-c", PROGRAM, str(tmp_path)]
    root = Path(__file__).parents[3]
    assert subprocess.check_output(command, cwd=root, text=True).split() == ["[]", "[]"]
