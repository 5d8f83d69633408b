"""The promise that a following job takes exactly the outputs of its predecessor."""

from collections import Counter, defaultdict
from collections.abc import Sequence

from meshd.core import ReportJob, ShardFinished
from meshd.core.storage import DAMAGED
from meshd.scheduler.jobs.attempts import attempt_ids, attempt_number, first_id, shard_folder
from meshd.scheduler.jobs.coordinator.held_inputs import HOLDER_GONE
from meshd.scheduler.jobs.coordinator.stages import INPUT_ERRORS
from meshd.scheduler.jobs.following import (
    LISTING_LOST,
    PREDECESSOR_CANCELLED,
    PREDECESSOR_FAILED,
    taken_outputs,
)
from meshd.scheduler.jobs.outputs.census import listed_among
from meshd.scheduler.jobs.outputs.predecessors import is_taken
from meshd.scheduler.jobs.states import JobRow, JobStatus, JobView
from protocols.files import OutputFile
from protocols.types import Cid, JobId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class FollowedOutputs(Invariant):
    """Compares the inputs of each following job with the files that workers have made."""

    triggers = (ShardFinished, ReportJob)

    def __post_init__(self) -> None:
        self._listings: dict[Cid, tuple[OutputFile, ...]] = {}
        self._ended: defaultdict[JobId, list[JobView]] = defaultdict(list)
        """The final states of each publishing job. A restored node may end a job a second time."""

    def after_event(self, host: Host, step: Step) -> None:
        event = step.event
        if type(event) is ShardFinished and event.output and event.to_publish:
            self._listings[event.output] = event.to_publish
        jobs = host.running.scheduler.coordinator.store.jobs
        for report in step.effects:
            if type(report) is ReportJob and (job := jobs.get(report.job)):
                if job.row.spec.publish and job.has_ended and report.shard is None:
                    self._ended[job.name].append(job.view())
                if job.row.following:
                    self._check(job.row, report)

    def _check(self, row: JobRow, report: ReportJob) -> None:
        assert row.following and row.spec.outputs_of
        ends = self._ended[row.following.attempt]
        completed = [view for view in ends if view.row.status is JobStatus.COMPLETED]
        if report.what == "offered":
            require(not row.awaits_outputs, "a following job waits for its inputs", report.job)
        elif report.code in (PREDECESSOR_FAILED, PREDECESSOR_CANCELLED):
            is_true = len(completed) < len(ends)
            require(is_true, "a job blames only a predecessor without success", report.job)
            self.reached["a job failed with its predecessor"] += 1
        elif report.what in ("started", "completed"):
            files = (each for i in range(len(row.spec.shards)) for each in taken_outputs(row, i))
            taken = Counter((file.name, cid) for cid, file in files)
            pattern = row.spec.outputs_of.pattern
            is_exact = any(taken == self._outputs(view, pattern) for view in completed)
            # A retry whose predecessor was removed keeps inputs that have been checked before.
            is_exact = is_exact or not row.following.wait_ns
            require(is_exact, "a following job gets every output once", report.job, *taken)
            self.reached["a job took the outputs of another"] += 1

    def _outputs(self, view: JobView, pattern: str) -> Counter[tuple[str, Cid]]:
        listings = filter(None, (view.rows[shard].output for shard in view.result_shards))
        files = (file for cid in listings for file in self._listings.get(cid, ()))
        return Counter((f.name, f.cid) for f in files if is_taken(pattern, view, f.name))


def has_failed_with_predecessor(view: JobView) -> bool:
    """Return whether a job blames its predecessor. `FollowedOutputs` checks that it is right."""
    return view.row.code in (PREDECESSOR_FAILED, PREDECESSOR_CANCELLED)


def _is_listed(view: JobView, shard: int, hosts: Sequence[Host]) -> bool:
    """Return whether a shard's maker has all its files, from which its listing can be rebuilt."""
    row = view.rows[shard]
    folder = shard_folder(view.job, view.row, shard)
    makers = (host.node for host in hosts if host.node and host.id == (row.maker or row.holder))
    files = [file for node in makers for file in node.files.view() if file.name.startswith(folder)]
    return bool(listed_among(files, row.output))


def has_lost_outputs(view: JobView, hosts: Sequence[Host]) -> bool:
    """Return whether a job has failed for an output or a listing that none of these hosts keeps."""
    following = view.row.following
    codes = ("deadline", LISTING_LOST, HOLDER_GONE, DAMAGED, *INPUT_ERRORS)
    if following is None or view.row.code not in codes:
        return False
    nodes = [host.node for host in hosts if host.node]
    if not view.row.awaits_outputs:
        ended_at = view.row.ended_at  # A later retry may have made the files again.
        kept = {f.cid for node in nodes for f in node.files.view() if f.date <= ended_at}
        taken = (cid for shard in range(view.size) for cid, _ in taken_outputs(view.row, shard))
        return not kept.issuperset(taken)
    ends = filter(None, (node.scheduler.find(following.attempt) for node in nodes))
    end = next((each for each in ends if each.row.status is not JobStatus.UNKNOWN), None)
    if end is None or end.row.status is not JobStatus.COMPLETED:
        return end is None
    if all(_is_listed(end, shard, hosts) for shard in end.result_shards):
        return False
    sinks = [node.scheduler.sink for node in nodes if node.config.node == end.sink]
    attempts = list(attempt_ids(first_id(end)))[: attempt_number(end)]
    stored = {shard for sink in sinks for name in attempts for shard in sink.by_job.get(name, ())}
    return len(stored) < end.results or any(sink.damaged_shards(first_id(end)) for sink in sinks)
