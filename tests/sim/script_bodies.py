"""Runs a few lines of Python as the script of an experiment."""

from pathlib import Path
from textwrap import dedent, indent
from typing import Any

import pytest

from sim.drivers.daemons.real_options import RealTimeOptions
from sim.experiment import DriverName, open_scenario, run_experiment
from sim.outcomes.outcome import Outcome

DRIVERS = ["heap", *(pytest.param(name, marks=pytest.mark.long) for name in ("full", "real"))]
"""All drivers. Those that start daemons take seconds."""

ONE_CONTACT = {
    "members": ["a", "b"],
    "contacts": [{"between": ["a", "b"], "from": "10s", "to": "30s"}],
    "duration": "25s",
}
"""A scenario of two nodes whose only contact begins after ten seconds."""


def run(folder: Path, body: str, driver: DriverName = "heap", **keys: Any) -> Outcome:
    """Run `body` as the function of an experiment, and require that its claims hold."""
    path = folder / "script.py"
    path.write_text(
        '"""Question: q. Method: m. Expectation: e."""\n'
        f"SCENARIO = {ONE_CONTACT | keys!r}\n"
        f"async def experiment(mesh):\n{indent(dedent(body), '    ')}\n",
        encoding="utf-8",
    )
    pace = RealTimeOptions(processes=1, speed=4.0)
    outcome = run_experiment(open_scenario(str(path)), driver, 1, pace=pace)
    assert outcome.broken == ()
    return outcome
