"""Brings the results of a completed job to its origin, which was replaced as the job's sink.

The origin fetches each result from the new sink by the hash in the committed record. Nothing is
stored about the fetches, because a start finds the missing results in that record again.
"""

from collections.abc import Callable

from meshd.core import Effect
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.sink.result_retention import ResultRetention
from meshd.scheduler.jobs.sink.sink import NO_LEASE, Sink
from meshd.scheduler.jobs.states import JobStatus, JobView
from meshd.scheduler.jobs.timing import OUTCOME_BACKOFF, OUTCOME_TRIES_MAX
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.codecs import JOB
from protocols.job import JobMessage, ResultReady
from protocols.packet_labels import PacketLabel
from protocols.types import Instant, JobId

FETCHED_AT_ONCE = 256
"""Number of one job's results that are requested in one round."""


class RedirectedResults:
    """Fetches the results that were meant for this node, and went elsewhere in its absence."""

    def __init__(
        self,
        context: NodeContext,
        find: Callable[[JobId], JobView | None],
        sink: Sink,
        retention: ResultRetention,
    ) -> None:
        me = self._me = context.me
        self._router = context.router
        self._find = find
        self._sink = sink
        self._retention = retention
        # The queue only times the rounds, so the courier sends nothing.
        courier = Courier(me, PacketLabel.REDIRECTED, JOB_PORT, JOB, self._router, context.cluster)
        self.rounds: RetryQueue[JobId, JobMessage] = context.retry_queues.new(
            courier, OUTCOME_BACKOFF
        )
        self.progress: dict[JobId, tuple[int, int]] = {}
        """The number of each job's missing results, and of the tries since that has changed."""

    def on_ended(self, job: JobId, now: Instant) -> None:
        """Look for the missing results of an ended job whose sink was replaced."""
        if job not in self.progress:
            self.progress[job] = (0, 0)
            self.rounds.add(job, now)

    def is_fetching(self, view: JobView) -> bool:
        """Return whether this node lacks results of a job, and still tries to get them."""
        return view.job in self.progress and bool(self._missing(view))

    def has_all(self, view: JobView) -> bool:
        """Return whether a job has completed, and this node has the very results of its record."""
        stored = self._sink.results_of(first_id(view))
        return view.row.status is JobStatus.COMPLETED and all(
            shard in stored and stored[shard].output == view.rows[shard].output
            for shard in view.result_shards
        )

    def wake(self, now: Instant) -> list[Effect]:
        """Request further results of the jobs that are due. After a round in vain, only one."""
        effects: list[Effect] = []
        for job in self.rounds.due(now):
            view = self._find(job)
            missing = self._missing(view) if view else []
            before, tries = self.progress.pop(job, (0, 0))
            if len(missing) != before:
                tries = 0
                self.rounds.reset_backoff(job)
            if view is None or not missing or tries >= OUTCOME_TRIES_MAX:
                self.rounds.remove(job)
                continue
            is_busy = any((job, shard) in self._sink.expected for shard in missing)
            if not is_busy and self._router.round_trip(view.sink, now):
                for shard in missing[: 1 if tries else FETCHED_AT_ONCE]:
                    effects += self._sink.on_ready(self._me, _announcement(view, shard), now)
                tries += 1
            self.progress[job] = (len(missing), tries)
            self.rounds.send(job, [view.sink], None, now)
        return effects

    def _missing(self, view: JobView) -> list[int]:
        """Return the shards whose results this node should have as the job's origin, but lacks."""
        row = view.row
        is_redirected = row.home == (row.spec.sink or row.home) == self._me != view.sink
        if not is_redirected or row.status is not JobStatus.COMPLETED:
            return []
        if self._sink.is_managed(view.job) or self._retention.reason(first_id(view)):
            return []
        stored = self._sink.results_of(first_id(view))
        return [i for i in view.result_shards if i not in stored and view.rows[i].output]


def _announcement(view: JobView, shard: int) -> ResultReady:
    """Return the announcement of a delivered result, with the job's sink as its holder."""
    spec = view.row.spec
    row = view.rows[shard]
    assert row.output is not None
    return ResultReady(
        job=view.job,
        shard=shard,
        epoch=NO_LEASE,
        result=shard,
        name=spec.name,
        shards=view.results,
        output=row.output,
        holder=view.sink,
        kind="command" if spec.publish else spec.work(spec.shards[shard]).kind,
        out_files=row.out_files,
        priority=spec.priority,
        user=view.row.user,
    )
