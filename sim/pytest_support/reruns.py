"""Repeated runs of one test, which check its determinism or minimise its random faults."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import pytest
from _pytest.runner import runtestprotocol  # pytest has no public way to run an item again.

from sim.pytest_support.journal import FaultEntry, MeshJournalEntry

RERUNS_MAX = 100
"""Maximum number of times that one failed test is run again with fewer faults."""


@dataclass(slots=True)
class ItemRun:
    """One run of a test with its fixtures. The plugin's hooks fill in what happens."""

    omitted: Sequence[FaultEntry] = ()
    """The random faults that are left out."""
    reports: list[pytest.TestReport] = field(default_factory=list)
    """The reports of setup, call and teardown, which pytest has not been given yet."""
    entries: list[MeshJournalEntry] = field(default_factory=list)
    """The journal of the test's meshes."""
    options: str = ""
    """The options of pytest that repeat the run."""
    failure: tuple[object, ...] = ()
    """The signature of the first failure, by which it is recognised in another run."""

    @property
    def has_passed(self) -> bool:
        """Whether the test's setup, call, subtests and teardown have all passed."""
        passed = [report.when for report in self.reports if report.passed]
        return passed == ["setup", "call", "teardown"] and not self.failure

    @property
    def faults(self) -> list[FaultEntry]:
        """The random faults that were scheduled."""
        return [entry.value for entry in self.entries if entry.kind == "fault"]

    @property
    def traces(self) -> list[str]:
        """A line for the trace of each mesh."""
        traces = (entry for entry in self.entries if entry.kind == "trace")
        return sorted(f"{entry.mesh}: {entry.value}" for entry in traces)


ITEM_RUN = pytest.StashKey[ItemRun]()
"""The key under which a test holds its present run, if it may be run more than once."""


def run_item(
    item: pytest.Function, following: pytest.Item | None, omitted: Sequence[FaultEntry] = ()
) -> ItemRun:
    """Run a test with new function-scoped fixtures, without reporting its outcome."""
    run = ItemRun(omitted)
    item.stash[ITEM_RUN] = run
    function = item.obj
    try:
        run.reports = runtestprotocol(item, log=False, nextitem=following)
    finally:
        del item.stash[ITEM_RUN]
        # pytest-trio wraps the function in each run, and a method needs a new instance.
        item.obj = None if item.cls else function
        vars(item).pop("_instance", None)
    return run


def check_determinism(first: ItemRun, second: ItemRun) -> list[pytest.TestReport]:
    """Return the reports of a test that has passed once, which fails if its second run differs."""
    advice = "Look for unseeded randomness, the real clock, or state that outlives the test."
    if failed := next((report for report in second.reports if report.failed), None):
        failed.sections.append(("not deterministic", f"The first run has passed. {advice}"))
        return second.reports
    if any(entry.kind == "trace" and not entry.value for entry in first.entries):
        lines = ['--mesh-twice needs traces, but a mesh has trace=False or driver="real".']
    elif first.traces != second.traces:
        lines = [
            f"This test is not deterministic: two runs with {first.options} differ.",
            *(f"first run,  {line}" for line in first.traces),
            *(f"second run, {line}" for line in second.traces),
            advice,
            *fault_lines(first.entries),
        ]
    else:
        return first.reports
    call = first.reports[1]
    call.outcome = "failed"
    call.longrepr = "\n".join(lines)
    vars(call).pop("wasxfail", None)  # pytest would not count the failure.
    return first.reports


def shrink_faults(failed: ItemRun, rerun: Callable[[Sequence[FaultEntry]], ItemRun]) -> str:
    """Minimise the faults of a failed run by delta debugging, and describe the result."""
    from sim.fuzz.shrinker import remove_ranges  # It imports the whole simulator.

    smallest = failed
    reruns = 0

    def still_fails(kept: Sequence[FaultEntry]) -> bool:
        nonlocal smallest, reruns
        if reruns == RERUNS_MAX:
            return False
        reruns += 1
        run = rerun([fault for fault in failed.faults if fault not in kept])
        if run.failure == failed.failure:
            smallest = run
        return smallest is run

    remove_ranges(failed.faults, still_fails)
    if not smallest.faults:
        return "The test fails in the same way without any random fault."
    count = f"{len(smallest.faults)} of its {len(failed.faults)} faults"
    limit = f" The search has stopped after {RERUNS_MAX} runs." if reruns == RERUNS_MAX else ""
    summary = f"The test fails in the same way with {count}.{limit}"
    return "\n".join([summary, *fault_lines(smallest.entries)])


def fault_lines(entries: Sequence[MeshJournalEntry]) -> list[str]:
    """Return the random faults of each mesh, as calls that can replace `random_faults`."""
    lines: dict[str, list[str]] = {}
    for kind, mesh, value in entries:
        if kind == "fault":
            lines.setdefault(mesh, [f"random faults of {mesh}:"]).append(f"    mesh.do({value})")
    return [line for group in lines.values() for line in group]
