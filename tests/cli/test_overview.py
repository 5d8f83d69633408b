"""Tests of the list of commands that `meshd --help` prints without importing them."""

import os
import subprocess
import sys

import pytest

import meshd.cli
import sim.cli


def summaries(command) -> dict:
    members = getattr(command, "commands", {})
    return {name: (each.get_short_help_str(999), summaries(each)) for name, each in members.items()}


@pytest.mark.parametrize("cli", [meshd.cli, sim.cli])
def test_the_overview_describes_each_command_as_its_function_does(cli):
    listed = summaries(cli.PROGRAM.build(only_lists=True))
    assert listed == summaries(cli.app)
    assert all(summary for summary, _ in listed.values())


@pytest.mark.long
@pytest.mark.parametrize(
    ("shell", "line", "printed", "imported"),
    [
        ("", "meshd --help", "Run a demo", ""),
        ("", "meshd job -h", "Submit a job file", ""),
        ("", "meshsim --help", "Run one scenario", ""),
        ("bash", "meshd job l", "logs", ""),
        ("zsh", "meshd backu", "backup", ""),
        ("fish", "meshd job ls --js", "--json", "meshd.cli.job_ls"),
        ("bash", "meshsim sw", "swarm", ""),
    ],
)
def test_help_and_completion_import_only_the_command_in_question(shell, line, printed, imported):
    program, *words = line.split()
    package = {"meshd": "meshd.cli", "meshsim": "sim.cli"}[program]
    asked = {
        f"_{program.upper()}_COMPLETE": f"{shell}_complete",
        "COMP_WORDS": line,
        "COMP_CWORD": words[-1] if shell == "fish" else str(len(words)),
    }
    code = f"import atexit, sys, {package}; atexit.register(lambda: print('', *sys.modules))"
    command = [sys.executable, "-c", f"{code}; {package}.main()", *([] if shell else words)]
    environment = os.environ | (asked if shell else {})
    out = subprocess.run(
        command, env=environment, capture_output=True, text=True, check=True
    ).stdout
    assert printed in out
    heavy = {"meshd.cli.job_ls", "meshd.cli.job_run", "meshd.cli.backup", "numpy", "trio"}
    assert heavy & set(out.split()) == set(imported.split())
