"""The history of shard runs that a daemon's dashboard draws as a timeline."""

from meshd.core import ReportJob, RunShard, ShardFinished
from meshd.daemon.context import DaemonContext
from meshd.daemon.node_ports import WorkStep
from meshd.node.requests.job_lookup import visible_id
from meshd.node.requests.job_waits import JobWaits
from meshd.queries.scene.shard_history import ShardHistory
from protocols.receipt import read_receipt
from protocols.types import SECOND


class WorkLog:
    """A record of the shards of the jobs that this node coordinates and of the shards that it runs.

    The driver calls `on_step` directly, because a subscription would drop steps of a large job.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._scheduler = context.node.scheduler
        self._history = ShardHistory()
        self._guests: set[str] = set()
        """Ids of the runs in progress on this node whose jobs another node coordinates."""
        self._is_restored = False

    def on_step(self, step: WorkStep) -> None:
        """Add a job report, or the start or end of a local shard run, to the history."""
        history = self._history
        now_s = self._context.clock.now() / SECOND
        led = self._scheduler.catalogue.led
        if isinstance(step, ReportJob):
            shown = visible_id(self._context, step.job)
            bar = history.on_step(now_s, shown, step.what, step.shard, step.node or "", step.code)
            if bar is not None and bar.started_s is None and step.job in led:
                rows = led[step.job].shards[bar.shard : bar.shard + 1]
                ran_s = sum(row.wall_ns for row in rows) / SECOND
                bar.started_s = max(now_s - ran_s, self._context.started_at / SECOND)
            return
        job, shard, _ = step.run.rsplit("/", 2)
        shown = visible_id(self._context, job)
        if isinstance(step, RunShard):
            if job not in led:
                self._guests.add(step.run)
            bar = history.begin(
                now_s, shown, int(shard), self._context.me, "accepted" if job in led else "guest"
            )
            bar.started_s = now_s
        elif step.run in self._guests:
            self._guests.remove(step.run)
            history.end(
                now_s,
                shown,
                int(shard),
                step.code if isinstance(step, ShardFinished) else "stopped",
            )

    def waits(self) -> dict[int, str]:
        """Return what each held shard that does not run waits for, by the number of its bar.

        A job of another node may have the same visible id, so its bars are left out.
        """
        waits = JobWaits(self._context)
        return {
            bar.number: wait.message
            for job in self._scheduler.catalogue.running
            for bar in self._history.unfinished(visible_id(self._context, job))
            if bar.origin == "accepted" and (wait := waits.of_shard(job, bar.shard))
        }

    def history(self) -> ShardHistory:
        """Return the shard history. The first call adds runs from before startup, using
        receipts.
        """
        for view in () if self._is_restored else self._scheduler.catalogue.jobs():
            if view.row.submitted_at >= self._context.started_at:
                continue
            shown = visible_id(self._context, view.job)
            for shard, row in enumerate(view.rows):
                receipt = read_receipt(row.receipt) if row.receipt else None
                if receipt is not None and receipt.ended_at < self._context.started_at:
                    began_s = (receipt.ended_at - row.wall_ns) / SECOND
                    self._history.begin(began_s, shown, shard, row.holder or "", "accepted")
                    self._history.end(receipt.ended_at / SECOND, shown, shard, "ok")
        self._is_restored = True
        return self._history
