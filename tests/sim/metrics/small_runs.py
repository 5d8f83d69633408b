"""Runs of small meshes, whose metrics can be worked out by hand."""

import json
from pathlib import Path

from sim.experiment import open_scenario, run_experiment
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import RunResult, summarize_run

HEAD = 'name = "small"\nquestion = "q?"\nmethod = "m"\nexpectation = "e"\n'

FRAME_METRICS = [
    f"{kind}_{unit}"
    for kind in ("data", "signalling", "ack", "heartbeat")
    for unit in ("messages", "bytes")
]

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

THIN = """members = ["a", "b"]
duration = "20s"
contacts = [{ between = ["a", "b"], rate_bps = 10e6 }]
"""
"""A link of 10 Mb/s with 5 ms of light time, which 62,500 bytes and a header occupy for 50.2 ms."""


def flow(count: int, rate_hz: float, **keys: object) -> str:
    """Return the key for a flow of packets of 62,500 bytes from a to b, which starts at 5 s."""
    keys = {"count": count, "rate_hz": rate_hz, "size_bytes": 62_500, "at": "5s", **keys}
    text = ", ".join(f"{key} = {json.dumps(value)}" for key, value in keys.items())
    return f'packets = [{{ pairs = [["a", "b"]], {text} }}]\n'


def run(text: str, driver: str = "heap", script: str = "") -> tuple[RunResult, Outcome]:
    """Run a scenario, given its keys and its script, in the working directory."""
    if script:
        Path("script.py").write_text(script)
        text = f'script = "script.py"\n{text}'
    Path("small.toml").write_text(HEAD + text)
    document = open_scenario("small.toml")
    outcome = run_experiment(document, driver, 1)
    return summarize_run(document.scenario, outcome, 0.0), outcome
