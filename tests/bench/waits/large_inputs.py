"""Measures the CPU time of `meshsim run` for one job with 243 inputs of 20 MB on `suncatcher`.

A satellite submits the job, and two others fetch copies of the inputs as its guardians.
"""

import resource
import subprocess
import sys
import tempfile
from pathlib import Path

INPUTS = 243
"""Number of inputs of the job: three for each satellite."""

SCENARIO = """
name = "large-inputs"
question = "How long does a job with large inputs take to simulate?"
method = "A satellite sends the input of each shard to another satellite of the cluster."
expectation = "The job completes."
mode = "flows"
constellation = "suncatcher"
stations = ["Svalbard=78.23,15.41"]
epoch = "2026-01-01T12:21:00Z"
duration = "2m"
expect = {{ jobs_completed = 1 }}

[[jobs]]
at = "10s"
from = "suncatcher-1-1"
to = "Svalbard"
shards = {count}
input_bytes = 20_000_000
"""
"""The scenario file, with a field for the number of inputs."""


def cpu_seconds(count: int) -> float:
    """Run the scenario with `count` inputs in a new process, and return its CPU time."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "large-inputs.toml")
        path.write_text(SCENARIO.format(count=count))
        command = [sys.executable, "-m", "sim.cli", "run", str(path), "--no-out"]
        subprocess.run(command, stdout=sys.stderr, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def waits() -> dict[str, float]:
    """Return the CPU seconds of the run, keyed by its label."""
    cpu_seconds(1)  # This run has every kernel compiled.
    return {f"{INPUTS} inputs of 20 MB on suncatcher": cpu_seconds(INPUTS)}
