"""The invariant of jobs that are split into child jobs: exactly one result of each shard counts."""

from meshd.core import ReportJob, RunShard, ShardFinished
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.states import Phase
from protocols.children import CHILD_MARK
from protocols.types import Cid, JobId, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class ChildResults(Invariant):
    """Checks that a split job counts, for each shard, the one result that its sink has stored.

    That result must come from a run of the same shard. The cost is constant for each shard, unlike
    that of `LeaseSafety`, which leaves split jobs to this invariant.
    """

    triggers = (ShardFinished, RunShard, ReportJob)

    def __post_init__(self) -> None:
        self._running: dict[tuple[NodeId, str], RunShard] = {}
        self._inputs: dict[Cid, set[Cid]] = {}
        """The blobs that were read by the runs of child jobs that gave each output."""
        self._stored: dict[tuple[NodeId, JobId, int], Cid | None] = {}
        """The result that each sink has stored, by (sink, job, shard)."""

    def after_event(self, host: Host, step: Step) -> None:
        if host.running.scheduler.host is None:
            return
        if isinstance(step.event, ShardFinished):
            run = self._running.pop((host.id, step.event.run), None)
            if run is not None and step.event.output is not None:
                self._inputs.setdefault(step.event.output, set()).update(run.cids)
        for effect in step.effects:
            if isinstance(effect, RunShard):
                self._running[host.id, effect.run] = effect
            elif isinstance(effect, ReportJob) and CHILD_MARK not in effect.job:
                self._on_report(host, effect)

    def _on_report(self, host: Host, report: ReportJob) -> None:
        scheduler = host.running.scheduler
        if report.what == "stored" and report.shard is not None:
            output = scheduler.sink.result(report.job, report.shard)
            self._stored[host.id, report.job, report.shard] = output
        job = scheduler.coordinator.store.jobs.get(report.job)
        if job is None or job.split is None:
            return
        if report.what == "delivered" and report.shard is not None:
            self._check_result(job, report.shard)
        elif report.what == "completed":
            is_whole = all(row.phase is Phase.DELIVERED for row in job.shards)
            require(is_whole, "a completed job has a result of every shard", job.name)

    def _check_result(self, job: ActiveJob, shard: int) -> None:
        output = job.shards[shard].output
        stored = self._stored.get((job.sink, job.name, shard))
        if job.shards[shard].phase is not Phase.DELIVERED or output is None:
            return  # the sink was replaced in the same event
        require(stored == output, "the result that counts is the sink's", job.name, shard)
        given = job.spec_of(shard).input
        is_own = given is None or given in self._inputs.get(output, ())
        require(is_own, "a result comes from a run of its own shard", job.name, shard)
