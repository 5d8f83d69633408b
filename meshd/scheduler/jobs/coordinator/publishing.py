"""The coordinator's requests that holders publish the outputs of accepted runs.

The holder's side is in `publications`.
"""

from __future__ import annotations

from meshd.base.waits import Pace
from meshd.core import Effect
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.placement.messenger import ANSWER_GAP_NS, MESSAGE_LIFETIME_NS, Messenger
from protocols.codecs import FILE
from protocols.files import FILE_PORT, FileMessage, PublishOutputs
from protocols.packet_labels import PacketLabel
from protocols.types import Instant, JobId, NodeId

PUBLISHING_MAX = 65_536
"""Maximum number of runs whose requests are remembered. An evicted one is simply asked again."""


class Publishing:
    """Tracks which finished runs have been asked to publish their files, and which have done so."""

    def __init__(self, me: NodeId, pace: Pace) -> None:
        lifetime_ns = pace.stretch(MESSAGE_LIFETIME_NS)
        self._messenger: Messenger[FileMessage] = Messenger(
            me, PacketLabel.PUBLISH_REQUESTS, FILE_PORT, FILE, lifetime_ns
        )
        self._gap_ns = pace.stretch(ANSWER_GAP_NS)
        self._asked_at: dict[tuple[JobId, int, int], Instant | None] = {}
        """The time of the latest request for each lease, or None once its files are published."""

    def is_due(self, job: ActiveJob, number: int) -> bool:
        """Return whether a row has a final output that must be published before its delivery."""
        if not job.row.spec.publish or job.consumers[job.shard_of(number)]:
            return False
        return self._asked_at.get(_lease(job, number), 0) is not None

    def request(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Ask a row's holder to publish its files, unless a request may still be on its way."""
        lease = _lease(job, number)
        holder = job.shards[number].holder
        asked_at = self._asked_at.get(lease)
        if holder is None or (asked_at is not None and now < asked_at + self._gap_ns):
            return []
        self._asked_at[lease] = now
        if len(self._asked_at) > PUBLISHING_MAX:
            del self._asked_at[next(iter(self._asked_at))]
        copies = job.row.spec.publish_copies or 1
        lost_sinks = len(job.row.sinks) or None
        request = PublishOutputs(*lease, job.shard_of(number), copies, job.row.owner, lost_sinks)
        return [self._messenger.send(holder, request, now)]

    def on_published(self, job: ActiveJob, number: int) -> None:
        self._asked_at[_lease(job, number)] = None

    def forget(self, job: ActiveJob, number: int) -> None:
        """Forget a row's lease, which has ended."""
        if self._asked_at:
            self._asked_at.pop(_lease(job, number), None)


def _lease(job: ActiveJob, number: int) -> tuple[JobId, int, int]:
    return job.name, number, job.shards[number].epoch
