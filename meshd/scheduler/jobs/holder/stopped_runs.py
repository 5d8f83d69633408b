"""The run times and last output of stopped runs, which a holder keeps in memory for questions."""

from dataclasses import dataclass

from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from protocols.job import LogOutput
from protocols.runs import TAIL_BYTES_MAX
from protocols.types import Duration, Instant, NodeId

STOPPED_RUNS_MAX = 256
"""Maximum number of stopped runs that a node remembers. The oldest is forgotten first."""


@dataclass(slots=True)
class StoppedRun:
    """A run whose lease has ended before all of its output was sent."""

    lease: Lease
    scheduler: NodeId
    ran_ns: Duration
    tail: bytes = b""


class StoppedRuns:
    """Remembers the latest runs that this node has stopped."""

    def __init__(self) -> None:
        self.by_run: dict[str, StoppedRun] = {}

    def add(self, shard: HeldShard, now: Instant) -> None:
        """Remember a shard that is being dropped, with the log that has waited for a contact."""
        self.by_run[shard.run] = StoppedRun(shard.lease, shard.scheduler, shard.elapsed_ns(now))
        if len(self.by_run) > STOPPED_RUNS_MAX:
            del self.by_run[next(iter(self.by_run))]
        for report in shard.withheld:
            if isinstance(report, LogOutput):
                self.log(shard.run, report.text, is_stdout=report.stdout_offset is not None)

    def log(self, run: str, text: str, *, is_stdout: bool) -> None:
        """Append to the tail of a run, if it is remembered. Live output comes as Latin-1."""
        if stopped := self.by_run.get(run):
            data = text.encode("latin-1" if is_stdout else "utf-8", "replace")
            stopped.tail = (stopped.tail + data)[-TAIL_BYTES_MAX:]
