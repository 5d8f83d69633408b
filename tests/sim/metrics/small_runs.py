"""Runs of small meshes, whose metrics can be worked out by hand."""

from __future__ import annotations

from pathlib import Path

from sim.experiment import open_scenario, run_experiment
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import RunResult, summarize_run

HEAD = 'name = "small"\nquestion = "q?"\nmethod = "m"\nexpectation = "e"\n'

PAIR = """members = ["a", "b"]
duration = "20s"
mode = "full"
cables = [{ between = ["a", "b"], light = "10ms" }]
"""

LINE = """members = ["a", "b", "c", "d"]
duration = "20s"
mode = "full"
cables = [
  { between = ["a", "b"], light = "10ms" },
  { between = ["b", "c"], light = "10ms" },
  { between = ["c", "d"], light = "10ms" },
]
"""


def run(text: str, driver: str = "heap", script: str = "") -> tuple[RunResult, Outcome]:
    """Run a scenario, given its keys and its script, in the working directory."""
    if script:
        Path("script.py").write_text(script)
        text = f'script = "script.py"\n{text}'
    Path("small.toml").write_text(HEAD + text)
    document = open_scenario("small.toml")
    outcome = run_experiment(document, driver, 1)
    return summarize_run(document.scenario, outcome, 0.0), outcome
