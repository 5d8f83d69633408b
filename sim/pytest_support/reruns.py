"""Repeated runs of one test, which check its determinism or minimise its random faults."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import cast

import pytest
from _pytest.runner import runtestprotocol  # pytest has no public way to run an item again.

from meshd.host.adapters.private_parts import tear_down_fixtures
from sim.pytest_support.journal import FaultEntry, MeshJournalEntry

RERUNS_MAX = 100
"""Maximum number of times that one failed test is run again with fewer faults."""

FAULTS_SHOWN = 10
"""Number of random faults that a report prints. If there are more, a file has them all."""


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
    folder: Path | None = None
    """The folder for the files that the run's report names."""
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


def run_item(item: pytest.Function, omitted: Sequence[FaultEntry] = ()) -> ItemRun:
    """Run a test with new function-scoped fixtures, without reporting its outcome.

    Fixtures of wider scope stay in place until `tear_down_wider_scopes`.
    """
    run = ItemRun(omitted)
    item.stash[ITEM_RUN] = run
    function = item.obj
    try:
        # pytest keeps the fixtures of `nextitem` and its ancestors, and so of all wider scopes.
        run.reports = runtestprotocol(item, log=False, nextitem=cast("pytest.Item", item.parent))
    finally:
        del item.stash[ITEM_RUN]
        # pytest-trio wraps the function in each run, and a method needs a new instance.
        item.obj = None if item.cls else function
        vars(item).pop("_instance", None)
    return run


def tear_down_wider_scopes(item: pytest.Item, following: pytest.Item | None) -> pytest.TestReport:
    """End the fixtures that the following test does not share, and return the report of that."""
    tear_down = partial(tear_down_fixtures, item.session, following)
    interrupts = (pytest.exit.Exception, KeyboardInterrupt)
    capture = item.config.pluginmanager.get_plugin("capturemanager")
    with capture.item_capture("teardown", item) if capture else nullcontext():
        call = pytest.CallInfo.from_call(tear_down, "teardown", reraise=interrupts)
    return pytest.TestReport.from_item_and_call(item, call)


def check_determinism(first: ItemRun, second: ItemRun) -> list[pytest.TestReport]:
    """Return the reports of a test that has passed once, which fails if its second run differs."""
    advice = (
        "Look for state that outlives the test, for `os.urandom`, `secrets` or NumPy's unseeded "
        "generators, and for `random`, `uuid4` or the real clock outside a spawned program."
    )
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
            *fault_lines(first.entries, first.folder),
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
    return "\n".join([summary, *fault_lines(smallest.entries, failed.folder, "fewest-faults.txt")])


def fault_lines(
    entries: Sequence[MeshJournalEntry], folder: Path | None, name: str = "faults.txt"
) -> list[str]:
    """Return the first random faults for a report, and write a longer list to a file.

    All of them are returned if the file `name` cannot be written in `folder`.
    """
    faults = [entry for entry in entries if entry.kind == "fault"]
    lines = _as_calls(faults)
    if len(faults) <= FAULTS_SHOWN or folder is None:
        return lines
    try:
        folder.mkdir(exist_ok=True)  # A run that has passed has removed its folder.
        (folder / name).write_text("\n".join(lines) + "\n", encoding="utf-8")
    except OSError:
        return lines
    rest = f"These are the first {FAULTS_SHOWN} faults. All {len(faults):,} are in {folder / name}"
    return [*_as_calls(faults[:FAULTS_SHOWN]), rest]


def _as_calls(faults: Sequence[MeshJournalEntry]) -> list[str]:
    """Return the random faults of each mesh, as calls that can replace `random_faults`."""
    lines: dict[str, list[str]] = {}
    for _, mesh, value in faults:
        lines.setdefault(mesh, [f"random faults of {mesh}:"]).append(f"    mesh.do({value})")
    return [line for group in lines.values() for line in group]
