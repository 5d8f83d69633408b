"""`JournaledSimulation`, the kind of `Simulation` that the fixture `make_mesh` returns."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from protocols.errors import MeshError
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh
from sim.outcomes.result import summarize_failed_run, summarize_run
from sim.pytest_support.journal import FaultEntry, MeshJournal
from sim.report.run_folder import FailedTest, FinishedRun, write_run
from sim.scenario.errors import ScenarioError
from sim.scenario.times import TimeSpan
from sim.simulation import Simulation


class JournaledSimulation(Simulation):
    """A `Simulation` that reports to its test, as do its copies, which inherit its journal.

    Args:
        label: The name of the mesh in the test's report.
        folder: The folder in which the run is saved if the test fails.
        omitted: The random faults that the shrinker leaves out of this run.
    """

    _is_replaying = False
    """Whether a new copy is repeating the calls that the journal already has."""

    _last_run: FinishedRun | None = None
    """The run at the moment when an exception left a `with` block, which closed the mesh."""

    def __init__(
        self,
        journal: MeshJournal,
        label: str,
        folder: Path,
        omitted: Sequence[FaultEntry],
        **options: Any,
    ) -> None:
        self._folder = folder
        self._failed_tests: tuple[FailedTest, ...] = ()
        self._journal = journal
        self._label = label
        self._omitted = omitted
        self._is_copy = False
        super().__init__(**options)

    def __setstate__(self, checkpoint: Any) -> None:
        self._is_replaying = True
        super().__setstate__(checkpoint)
        del self._is_replaying  # Otherwise a copy of this copy would inherit the value.
        if not self._is_copy:
            self._label = f"a copy of {self._label}"
        self._is_copy = True

    def claim(self, holds: bool, what: str) -> None:
        super().claim(holds, what)
        if not holds and self._is_copy and not self._is_replaying:
            self._journal.append("claim", self._label, str(what))

    def random_faults(
        self, duration: TimeSpan, *, omit: Iterable[Mapping[str, Any]] = (), **keys: Any
    ) -> list[FaultEntry]:
        faults = super().random_faults(duration, omit=[*omit, *self._omitted], **keys)
        for fault in () if self._is_replaying else faults:
            self._journal.append("fault", self._label, fault)
        return faults

    def save_failure(self, name: str, seed: int, message: str, command: str) -> Path:
        """Save the run so far with a failure of its test, and return the folder.

        The arguments are fields of `FailedTest`.

        Raises:
            MeshError: If the test has closed the mesh, or the folder cannot be written.
        """
        if self._open is None and self._last_run is None:
            raise ScenarioError("the mesh was closed before the failure; leave that to make_mesh")
        run = self._last_run or self._as_run(self._folder)
        at_s = (run.outcome.finish - run.outcome.start) / SECOND
        self._failed_tests += (FailedTest(name, seed, at_s, message, command),)
        broken = (*run.outcome.broken, *(each.summary for each in self._failed_tests))
        outcome = replace(run.outcome, broken=broken)
        summarize = summarize_failed_run if run.result.incomplete else summarize_run
        result = summarize(run.document.scenario, outcome, run.result.wall_seconds)
        failed = run._replace(outcome=outcome, result=result, failed_tests=self._failed_tests)
        write_run(self._folder, failed)
        return self._folder

    def __exit__(self, *error: object) -> None:
        if error[1] is not None and not isinstance(error[1], KeyboardInterrupt):
            with suppress(MeshError):  # The test's own error matters more.
                self._last_run = self._as_run(self._folder)
        super().__exit__(*error)

    def close(self) -> None:
        try:
            if self._open is not None and not self._is_replaying:
                self._journal.append("trace", self._label, self._trace_summary())
                for warning in self._open.warnings:
                    self._journal.append("warning", self._label, warning)
        finally:
            super().close()

    def _trace_summary(self) -> str:
        """Describe the trace so far, or return "" if the run has none."""
        nodes = self._run.mesh
        if not isinstance(nodes, NodeMesh) or not nodes.world.trace.is_hashed:
            return ""
        trace = nodes.world.trace
        return f"{trace.count:,} events in {self.now_s:g} s, trace {trace.hash}"
