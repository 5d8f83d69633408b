"""The invariant of silences on any kind of link: they do not discard a running shard."""

from dataclasses import dataclass

from meshd.core import ReportJob, RunShard, ShardFinished, StopShard
from meshd.scheduler.jobs.holder.held_shard import HeldShard, RunState
from meshd.scheduler.jobs.states import Phase
from protocols.types import Instant, JobId, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


@dataclass(frozen=True)
class OrphanedRun:
    """A run whose lease has expired, and whose shard has had no result since."""

    coordinator: Host
    job: JobId
    shard: int
    held: HeldShard


class SurvivingRuns(Invariant):
    """Checks that a run whose lease has expired goes on for as long as its shard lacks a result.

    Votes, backup copies, changed inputs and the holder's own needs may end a run as well. The check
    leaves those out, and ends when the job's leader changes.
    """

    triggers = (ReportJob, RunShard, StopShard, ShardFinished)

    def __post_init__(self) -> None:
        self._workers: dict[NodeId, Host] = {}
        self._orphans: dict[tuple[NodeId, str], OrphanedRun] = {}
        """The watched runs, by their holder and their id."""

    def after_event(self, host: Host, step: Step) -> None:
        self._workers[host.id] = host
        if isinstance(step.event, ShardFinished):
            orphan = self._orphans.pop((host.id, step.event.run), None)
            self.reached["a run outlasted the silence of its holder"] += orphan is not None
        for effect in step.effects:
            if isinstance(effect, ReportJob):
                self._on_report(host, effect)
        for effect in step.effects if self._orphans else ():
            if isinstance(effect, StopShard):
                orphan = self._orphans.pop((host.id, effect.run), None)
                is_wasted = orphan is not None and _is_needed(orphan, host, step.local_time)
                require(not is_wasted, "a silence discards no running shard", host.name, effect.run)

    def on_killed(self, host: Host) -> None:
        self._orphans = {
            key: orphan
            for key, orphan in self._orphans.items()
            if key[0] != host.id and orphan.coordinator is not host
        }

    def _on_report(self, host: Host, report: ReportJob) -> None:
        if report.what == "replaced" and report.code == "lease-expired":
            self._on_expired(host, report)
        elif report.what in ("finished", "taken-over") or report.code == "overtaken":
            self._orphans = {
                key: orphan
                for key, orphan in self._orphans.items()
                if orphan.job != report.job or report.shard not in (None, orphan.shard)
            }

    def _on_expired(self, host: Host, report: ReportJob) -> None:
        holder = self._workers.get(report.node) if report.node else None
        job = host.running.scheduler.coordinator.store.running.get(report.job)
        if holder is None or holder.node is None or job is None or report.shard is None:
            return
        if job.split or job.row.spec.piped or job.spec_of(report.shard).takes:
            return
        epoch = job.shards[report.shard].epoch
        for expired in (epoch - 1, epoch):  # The same event may have leased the shard again.
            held = holder.node.scheduler.runner.held.get((job.name, report.shard, expired))
            if held is not None and held.state is RunState.RUNNING:
                self._orphans[holder.id, held.run] = OrphanedRun(host, job.name, report.shard, held)


def _is_needed(orphan: OrphanedRun, holder: Host, now: Instant) -> bool:
    """Return whether a run that has just been stopped could still have given the first result."""
    runner = holder.running.scheduler.runner
    is_returned = orphan.held.lease in runner.handed_back or runner.admission.is_draining
    if is_returned or now >= orphan.held.offer.ends_at:
        return False
    if holder.running.trust.is_revoked(orphan.coordinator.id):
        return False
    job = orphan.coordinator.running.scheduler.coordinator.store.running.get(orphan.job)
    if job is None or job.row.copies or orphan.shard in job.abandoned:
        return False
    return job.shards[orphan.shard].phase not in (Phase.FINISHED, Phase.DELIVERED)
