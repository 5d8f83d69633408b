"""Invariants of executors, which are checked at the program that submits the calls."""

from collections.abc import Collection, Container
from dataclasses import dataclass, field

from meshd.apps.executor.schema import ExecutorReport
from protocols.stream import SILENCE_MAX_NS
from protocols.types import SECOND, Instant, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import require

REACTION_NS = 8 * SECOND
"""Time within which a pool must act on what its node knows. It reuses predictions for 5 s."""

_MISSING = "a worker whose pass has failed is kept no longer than its stream"
"""The invariant that applies instead of the one on long gaps, during a predicted pass."""


@dataclass(slots=True)
class ExecutorLog:
    """The record of one simulated executor, whose methods check what is added to it."""

    source: str
    calls: int
    size: int
    retries: int | None
    opened_at: Instant
    is_closed: bool = False
    failure: str = ""
    """The code and message with which the executor gave up, or "" if it did not."""
    outcomes: dict[int, str] = field(default_factory=dict)
    """The error code of each call that has ended, which is "" if it was answered."""
    runs: dict[int, int] = field(default_factory=dict)
    reports: list[ExecutorReport] = field(default_factory=list)
    _since: dict[tuple[str, int | None], Instant] = field(default_factory=dict)
    """The time since which each worker has been in a state that must not last."""

    def on_run(self, call: int) -> None:
        """Check a call that a worker starts."""
        runs = self.runs[call] = self.runs.get(call, 0) + 1
        is_allowed = self.retries is None or runs <= self.retries + 1
        require(is_allowed, "a call runs no more often than its retries allow", self.source, call)

    def on_outcome(self, call: int, code: str) -> None:
        """Check a call that has been answered or has failed."""
        require(call not in self.outcomes, "a call ends exactly once", self.source, call)
        self.outcomes[call] = code

    def on_report(
        self, report: ExecutorReport, live: Collection[ExecutorReport], spared: Container[object]
    ) -> None:
        """Check a report, given the workers that are running and those ever reported as idle."""
        self.reports.append(report)
        if report.event == "started":
            free = set(range(self.size)).difference(each.index for each in live)
            require(report.index in free, "each running worker has an index of its own", report)
        if report.event == "retiring" and report.code == "idle":
            require(report.worker in spared, "only a spare worker gives up its slot", report)

    def check_worker(self, host: Host, worker: ExecutorReport, is_idle: bool, now: Instant) -> None:
        """Check a running worker against what the caller's node knows. Call this often."""
        node = NodeId(worker.node)
        local = host.local_time(now)
        loads = host.running.scheduler.loads.view(local) if is_idle else {}
        load, _ = loads.get(node, (None, 0))
        router = host.running.router
        path = None if node == host.id else router.predict(host.id, node, local)
        is_away = path is not None and path.wait_ns > SILENCE_MAX_NS
        may_resume = is_away and router.is_missing(node, local)
        states = {
            "an idle worker gives its slot to waiting work": (
                load is not None and load.queued > 0 and load.running >= load.slots
            ),
            "no worker is kept across a long gap": is_away and not may_resume,
            _MISSING: may_resume,
        }
        for invariant, is_broken in states.items():
            since = self._since.pop((invariant, worker.worker), now)
            if is_broken:
                self._since[invariant, worker.worker] = since
                allowed_ns = REACTION_NS + (SILENCE_MAX_NS if invariant == _MISSING else 0)
                require(now < since + allowed_ns, invariant, worker)

    def check_recovered(self, recovered_at: Instant) -> None:
        """Check that an executor which was opened before all faults ended has finished."""
        if self.opened_at <= recovered_at:
            left = self.calls - len(self.outcomes)
            require(not left or bool(self.failure), "every call ends", self.source, left)
            require(self.is_closed, "a closed executor ends all of its workers", self.source)
