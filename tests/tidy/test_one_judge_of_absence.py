"""Sinks, inputs, second copies and services ask `Absences` about a node, and read no verdict."""

import re

import pytest
from source_files import ROOT, name_of, text_of

CALLERS = (
    "jobs/coordinator/sink_failover.py",
    "jobs/coordinator/held_inputs.py",
    "jobs/outputs/*.py",
    "services/unguarded.py",
    "services/guarded/leader.py",
)
"""Patterns of the files in `meshd/scheduler` that wait for absent nodes."""

POLLER = ROOT / "meshd/scheduler/jobs/outputs/predecessors.py"
"""The file among those that is about another job's guardians, and not about the holders of data."""

VERDICT = re.compile(
    r"\.(?:is_gone|gone|suspects|verdicts?|is_retired|is_stranded|is_intermittent|awaits_pass)\b"
)
"""The attributes through which code can judge a node's absence for itself."""


@pytest.mark.parametrize("pattern", CALLERS)
def test_a_caller_reads_no_verdict(pattern: str) -> None:
    paths = sorted({*(ROOT / "meshd/scheduler").glob(pattern)} - {POLLER})
    assert paths
    assert not [(name_of(path), use) for path in paths for use in VERDICT.findall(text_of(path))]
