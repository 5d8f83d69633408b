"""`JournaledSimulation`, the kind of `Simulation` that the fixture `make_mesh` returns."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from sim.drivers.heap.discrete_event import NodeMesh
from sim.pytest_support.journal import FaultEntry, MeshJournal
from sim.scenario.times import TimeSpan
from sim.simulation import Simulation


class JournaledSimulation(Simulation):
    """A `Simulation` that reports to its test, as do its copies, which inherit its journal.

    Args:
        label: The name of the mesh in the test's report.
        omitted: The random faults that the shrinker leaves out of this run.
    """

    _is_replaying = False
    """Whether a new copy is repeating the calls that the journal already has."""

    def __init__(
        self, journal: MeshJournal, label: str, omitted: Sequence[FaultEntry], **options: Any
    ) -> None:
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
