"""Counts the events of an idle day with one Raft group, in this commit and the latest release.

The counts repeat exactly. The release never sleeps, so its day is 24 times one hour. This file also
runs as a script with that release's source, so it imports the tests' helpers only in `show`.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import patch

from rich.console import Console
from rich.table import Table

from meshd.client import Job
from sim import Simulation
from sim.engine.simulator import Simulator

LOADS = {
    "none": "no work",
    "service": "a service with three guardians and no idle turns",
    "job": "one long job",
}
"""The label of each workload, by the argument with which this module runs it."""


def measure(scenario: dict[str, object], load: str, hours: int) -> tuple[float, float]:
    """Return the events and the CPU seconds of some idle hours, scaled to a day."""
    events = 0
    handle_event = Simulator.handle_event

    def count(*arguments):
        nonlocal events
        events += 1
        handle_event(*arguments)

    scenario = scenario | {"duration": f"{60 * hours + 5}m", "sample_every": "1h"}
    counter = Job(command=["sh", "-c", "read n; echo $((n + $#))", "counter"])
    with (
        patch.object(Simulator, "handle_event", count),
        Simulation(scenario, 1, allow_commands=True) as mesh,
    ):
        mesh.run_for(3)
        if load == "service":
            mesh.client("a").start_service("counter", counter, every_s=1e6, guardians=3)
        elif load == "job":
            mesh.submit("a", "a", shards=1, estimate_s=172_800, deadline_s=345_600)
        mesh.run_for(120)
        events = 0
        began_s = time.process_time()
        mesh.run_for(3_600 * hours)
        result = (events * 24 / hours, (time.process_time() - began_s) * 24 / hours)
        if load == "service":
            assert mesh.client("b").ask_service("counter", "one")["text"].strip() == "1"
    return result


def _cells(tree: Path, *arguments: object) -> tuple[str, str]:
    command = [sys.executable, "-P", __file__, json.dumps(arguments)]
    output = subprocess.check_output(command, cwd=tree, env=os.environ | {"PYTHONPATH": str(tree)})
    events, cpu_s = json.loads(output)
    return f"{events:,.0f}", f"{cpu_s:.3g}"


def show(console: Console) -> None:
    """Print the events and the CPU time of each workload, with invariants and the trace on."""
    from tests.bench.measure import ROOT
    from tests.bench.programs import TRIANGLE
    from tests.released.mixed_mesh import LATEST, released_tree

    titles = (f"events, release {LATEST}", "CPU s", "events, this commit", "CPU s")
    table = Table("an idle day of three nodes with", *titles, box=None)
    for load, label in LOADS.items():
        released = _cells(released_tree(LATEST), TRIANGLE, load, 24 if load == "none" else 1)
        table.add_row(label, *released, *_cells(ROOT, TRIANGLE, load, 24))
    console.print(table)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(*json.loads(sys.argv[1]))))
