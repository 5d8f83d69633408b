"""The removal of ended jobs from all nodes that hold their records or their results.

The node at which a user removes a job deletes its own part at once. In the same commit it stores
the requests to the guardians and the sink (a transactional outbox), and retransmits them with
backoff until they are acknowledged. A removal thus survives gaps in contact and restarts.

The same outbox carries the removal of a job's published outputs, under the name of their folder.
Each holder passes that on to the nodes of its second copies, which the job's home may not know.
"""

from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice
from typing import NamedTuple, Protocol

import msgspec

from meshd.base.waits import Backoff
from meshd.core import Effect, FilesWanted, Persist
from meshd.core.commits import WRITE_BARRIER
from meshd.core.rows import RowKind, RowPolicy, decode_time
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.attempts import attempt_ids, first_id, output_folder
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.store import persist_first
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.recovery_state import RecoveryState
from meshd.scheduler.jobs.removal_log import RemovalLog, RemovedAttempt
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import JobStatus, JobView, ResultRow
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.codecs import JOB
from protocols.guard import AppendRows, RaftMessage, RequestVote
from protocols.job import JobMessage
from protocols.packet_labels import PacketLabel
from protocols.removal import REMOVED_AT_ONCE_MAX, JobsRemoved, RemoveJobs, Requester
from protocols.types import HOUR, MINUTE, SECOND, Instant, JobId, NodeId

REMOVAL_ROW = RowKind("removal/", decode_time, RowPolicy.REPEATED)
"""An unacknowledged removal. The job and the node follow, and its value is a time."""

OUTPUT_REMOVAL_ROW = RowKind("output-removal/", decode_time, RowPolicy.REPEATED)
"""An unacknowledged removal of outputs. Their folder and the node follow."""

REMOVALS_MAX = 16_384
"""Maximum number of unacknowledged removals for one node. The oldest is given up first."""

REMOVAL_NS = 90 * 24 * HOUR
"""Time after which a node that has not acknowledged a removal is taken to be lost for good."""

REMOVAL_BACKOFF = Backoff(5 * SECOND, 6 * HOUR)
"""Delay before an unacknowledged removal is retransmitted."""

RECENT_MAX = 1_024
"""Number of removed attempts that a node remembers, so that late messages do not restore them."""

PUBLISHERS_MAX = 256
"""Maximum number of removed jobs about whose published outputs a node can still answer."""

PUBLISHER_ROWS_MAX = 50_000
"""Maximum total number of shard rows that a node keeps in memory for removed jobs."""

LATE_NS = 10 * MINUTE
"""Time for which a sink ignores a removed job's results. Later ones are a new job's with its id."""


class OutputsIn(NamedTuple):
    """The published outputs in a job's folder, as the subject of a removal."""

    folder: str


Removable = JobId | OutputsIn
"""The subject of a removal."""


class RemovableOutputs(Protocol):
    """The published outputs of jobs, as far as their removal needs to know them."""

    def holders(self, view: JobView) -> set[NodeId]:
        """Return the nodes that may hold outputs of an attempt."""

    def folders_of(self, job: JobId) -> dict[str, set[NodeId]]:
        """Return the folders in which outputs of a job are listed, each with their holders."""

    def may_remove(self, node: NodeId) -> bool:
        """Return whether a node may have outputs removed here."""

    def remove(self, folder: str) -> tuple[list[Effect], set[NodeId]]:
        """Remove a job's outputs here, and return the effects and the nodes of the other copies."""


class JobRemovals:
    """Deletes ended jobs with all of their attempts, here and on the other nodes that hold them."""

    def __init__(
        self,
        context: NodeContext,
        coordinator: JobCoordinator,
        replicator: JobReplicator,
        sink: Sink,
        ownership: Ownership,
        recovery: RecoveryState,
    ) -> None:
        me = self._me = context.me
        self._cluster = context.cluster
        router = context.router
        self._coordinator = coordinator
        self._replicator = replicator
        self._sink = sink
        self._ownership = ownership
        self._recovery = recovery
        self.log = RemovalLog()
        self.outputs: RemovableOutputs | None = None
        self._courier = Courier(
            me, PacketLabel.JOB_REMOVALS, JOB_PORT, JOB, router, context.cluster
        )
        self._pending: dict[NodeId, dict[Removable, Instant]] = {}
        """The steady time of each removal that a node has yet to acknowledge, oldest first."""
        self.retries: RetryQueue[NodeId, JobMessage] = context.retry_queues.new(
            self._courier, REMOVAL_BACKOFF
        )
        self._recent: OrderedDict[JobId, RemovedAttempt] = OrderedDict()
        self.publishers: dict[JobId, JobView] = {}
        """The final records of removed jobs with `publish`, for the nodes that are in doubt."""
        replicator.answer_if_removed = self._answer_guardian
        replicator.was_record_removed = self._was_record_removed

    def awaited(self, job: Removable) -> list[NodeId]:
        """Return the nodes that have not confirmed the removal of a job or of a folder yet."""
        return sorted(node for node, jobs in self._pending.items() if job in jobs)

    def removed_folders(self, node: NodeId) -> list[str]:
        """Return the folders whose outputs a user has removed, but which a node may still list."""
        return [each.folder for each in self._pending.get(node, ()) if isinstance(each, OutputsIn)]

    def was_removed(self, job: JobId, home: NodeId) -> bool:
        """Return whether an attempt at a job from this home has been removed recently."""
        return job in self._recent and self._recent[job].home == home

    def _was_record_removed(self, job: JobId) -> bool:
        """Return whether this node has recently removed an attempt's record, not just results."""
        return job in self._recent and self._recent[job].deadline is not None

    def is_late(self, job: JobId, home: NodeId, now: Instant) -> bool:
        """Return whether the announcement of a result is a straggler of a removed job."""
        if not self.was_removed(job, home):
            return False
        return self._cluster.steady.read(now) < self._recent[job].at + LATE_NS

    def _answer_guardian(
        self, source: NodeId, message: RaftMessage, now: Instant
    ) -> list[Effect] | None:
        """Answer a guardian that campaigns for a removed job, or return None for another message.

        Such a guardian was not known at the removal, or its disk has been rolled back. The job's
        home repeats the removal, or else the guardian would hold its blobs until the deadline.
        Any other guardian dismisses it, since the home may have lost the removal with its disk.
        """
        removed = self._recent.get(message.job)
        if removed is None or not isinstance(message, AppendRows | RequestVote):
            return None
        if removed.deadline is None or removed.deadline != message.ends_at:
            return None
        if removed.home not in (self._me, source) and isinstance(message, RequestVote):
            return [self._replicator.dismiss(source, message, now)]
        job = parse_id(message.job).first
        if removed.home != self._me or source in self.awaited(job) or self._views(job):
            return []
        return self._tell(source, job, now)

    def is_in_charge(self, job: JobId) -> bool:
        """Return whether this node may remove a job everywhere, as its home or its coordinator."""
        led = self._coordinator.names()
        views = self._views(job)
        is_responsible = any(view.row.home == self._me or view.job in led for view in views)
        return is_responsible and self._has_say(self._me, views)

    def _has_say(self, node: NodeId, views: list[JobView]) -> bool:
        """Judge a node by a job's earliest attempt, since a retry's home may be any leader."""
        return self._ownership.has_say(node, views[0].row.home, views[0].row.owner)

    def results(self, job: JobId) -> list[ResultRow]:
        """Return the results that a removal of a job on this node would delete here."""
        return self._sink.rows_of(job, self._homes(job, self._views(job)))

    def may_be_running(self, job: JobId, now: Instant) -> bool:
        """Return whether this node has no proof that a job has ended.

        A sink that does not guard a job is not told of its end, so it goes by the results. A home
        drops the record of a running job only if the job has moved to other guardians.
        """
        names = set(attempt_ids(job))
        is_unknown = not self._views(job)
        if is_unknown and any(name in names for name, _ in self._sink.expected):
            return True
        if is_unknown and names.isdisjoint(self._replicator.departed.jobs):
            is_own = all(row.scheduler == self._me for row in self._sink.rows_of(job))
            return not (is_own or self._sink.has_ended(job, now))
        return not self._sink.has_ended(job, now)

    def next_deadline(self) -> Instant | None:
        return self.retries.next_deadline()

    def restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> None:
        self._recent.update(self.log.restore(rows)[-RECENT_MAX:])
        own = (
            row
            for row in rows
            if row[0].startswith((REMOVAL_ROW.prefix, OUTPUT_REMOVAL_ROW.prefix))
        )
        for at, key in sorted((REMOVAL_ROW.decode(value), key) for key, value in own):
            job, _, node = key.partition("/")[2].rpartition("/")
            subject = JobId(job) if key.startswith(REMOVAL_ROW.prefix) else OutputsIn(job)
            self._pending.setdefault(NodeId(node), {})[subject] = at
            self.retries.add(NodeId(node), now + REMOVAL_BACKOFF.first_ns)

    def remove(
        self, job: JobId, now: Instant, user: str | None = None, *, outputs: bool = False
    ) -> list[Effect]:
        """Delete a job unless it is running. A node that is not in charge deletes only results.

        If this node has no record of the latest attempt, the results are deleted regardless. The
        caller must therefore check `may_be_running`, unless the user insists.

        Args:
            job: The identity of the job's first attempt.
            user: The user who asks, as in `Requester`.
            outputs: Whether to remove the job's published outputs too, if this node is in charge
                or has no record of the job.
        """
        views = self._views(job)
        if views and views[-1].row.status is JobStatus.RUNNING:
            return []
        if self.is_in_charge(job):
            effects = []
            if outputs and (folder := output_folder(job, views[0].row)):
                effects += self._remove_outputs(folder, self.output_holders(job), self._me, now)
            effects += [*self._tell_others(job, views, now), *self._delete(job, views, now)]
        else:
            effects = self._sink.forget_attempts(job, self._homes(job, views))
            for folder, holders in self.unrecorded_outputs(job).items() if outputs else ():
                effects += self._remove_outputs(folder, holders, self._me, now)
        logged = self._record(job, Requester(self._me, user)) if effects else []
        return persist_first([*effects, *logged])

    def unrecorded_outputs(self, job: JobId) -> dict[str, set[NodeId]]:
        """Return the holders of a job's outputs by folder, if this node has no record of it."""
        return self.outputs.folders_of(job) if self.outputs and not self._views(job) else {}

    def output_holders(self, job: JobId) -> set[NodeId]:
        """Return the nodes that may hold published outputs of any attempt at a job."""
        if self.outputs is None:
            return set()
        views = (view for view in self._views(job) if view.row.spec.publish)
        return {node for view in views for node in self.outputs.holders(view)}

    def _remove_outputs(
        self, folder: str, holders: set[NodeId], source: NodeId, now: Instant
    ) -> list[Effect]:
        """Remove a folder's outputs here, and tell this operator's other holders but `source`."""
        assert self.outputs is not None
        effects, partners = self.outputs.remove(folder)
        for node in sorted((holders | partners) - {self._me, source}):
            if not self._ownership.is_stranger(node, self._me):
                effects += self._tell(node, OutputsIn(folder), now)
        return effects

    def on_request(self, source: NodeId, request: RemoveJobs, now: Instant) -> list[Effect]:
        """Delete the jobs that their home or a guardian has removed, and acknowledge all."""
        effects: list[Effect] = []
        requesters = dict(zip(request.jobs, request.by or (), strict=False))
        for job in request.jobs:
            if deleted := self._remove_for(source, job, now):
                effects += [*deleted, *self._record(job, requesters.get(job, Requester(source)))]
        folders = request.outputs if self.outputs and self.outputs.may_remove(source) else None
        for folder in folders or ():
            effects += self._remove_outputs(folder, set(), source, now)
        answer = self._courier.send(source, JobsRemoved(request.jobs, folders), now)
        # A retransmitted request deletes nothing, but the first deletions may still be pending.
        return persist_first([*effects, WRITE_BARRIER, answer])

    def _record(self, job: JobId, by: Requester) -> list[Effect]:
        """Log a removal with its tombstones, so that they survive a restart."""
        attempts = {name: self._recent[name] for name in attempt_ids(job) if name in self._recent}
        return self.log.add(job, by, attempts)

    def _remove_for(self, source: NodeId, job: JobId, now: Instant) -> list[Effect]:
        """Delete as much of a job as another node may ask for."""
        effects: list[Effect] = []
        views = self._views(job)
        if not views or self._is_namesake(job, source, views):
            effects += self._forget_results(job, {source}, now)  # Other homes may use the same id.
        if not views or not self._may_remove(source, views):
            return effects
        if any(view.row.home == self._me for view in views):  # The sink heeds only the home.
            effects += self._tell_others(job, views, now)
        return [*effects, *self._delete(job, views, now)]

    def on_removed(self, source: NodeId, removed: JobsRemoved, now: Instant) -> list[Effect]:
        """Forget the removals that a node has acknowledged, and send it the next ones."""
        effects = self._end(source, (*removed.jobs, *map(OutputsIn, removed.outputs or ())))
        if effects and source in self._pending:
            self.retries.add(source, now)
        if effects and removed.outputs:
            effects.append(FilesWanted((source,), follow=False))
        return effects

    def wake(self, now: Instant) -> list[Effect]:
        """Send the removals that are due, once they are on disk.

        After a crash, this node could otherwise list a job whose results the sink has deleted.
        """
        effects: list[Effect] = []
        for node in self.retries.due(now):
            since = self._cluster.steady.read(now) - REMOVAL_NS
            effects += self._end(
                node, [job for job, at in self._pending[node].items() if at < since]
            )
            if node in self._pending:
                effects += self._send(node, now)
        return [WRITE_BARRIER, *effects] if effects else []

    def _send(self, node: NodeId, now: Instant) -> list[Effect]:
        """Send a node its oldest removals."""
        pending = self._pending[node]
        jobs = tuple(islice((j for j in pending if isinstance(j, str)), REMOVED_AT_ONCE_MAX))
        outputs = (j.folder for j in pending if isinstance(j, OutputsIn))
        folders = tuple(islice(outputs, REMOVED_AT_ONCE_MAX))
        if not jobs and not folders:
            return self.retries.send(node, [node], None, now)
        by = tuple(self.log.by_job.get(job, Requester(self._me)) for job in jobs)
        return self.retries.send(node, [node], RemoveJobs(jobs, by, folders or None), now)

    def _views(self, job: JobId) -> list[JobView]:
        """Return the attempts at a job of which this node has a record, the latest last."""
        views = (self._coordinator.find(n) or self._replicator.find(n) for n in attempt_ids(job))
        return [view for view in views if view is not None]

    def _homes(self, job: JobId, views: list[JobView]) -> set[NodeId] | None:
        """Return the homes whose results belong to the recorded attempts, or None if all do.

        Other homes may have jobs with the same id, unless it has a tag. A retry's home is the node
        that started it, so one job can have several.
        """
        if not views or parse_id(job).tag:
            return None
        return {view.row.home or self._me for view in views}

    def _is_namesake(self, job: JobId, source: NodeId, views: list[JobView]) -> bool:
        """Return whether any results from `source` belong to another job than the recorded one."""
        homes = self._homes(job, views)
        return homes is not None and views[0].job == job and source not in homes

    def _may_remove(self, source: NodeId, views: list[JobView]) -> bool:
        """Return whether a node may have a job deleted here. Only the home knows better than a
        record that has no end, not even one whose commit this node has yet to hear of.
        """
        if not self._has_say(source, views):
            return False
        latest = views[-1]
        if latest.row.status is JobStatus.RUNNING and not self._replicator.proposed_end(latest.job):
            return source == latest.row.home
        return any(source in (view.row.home, *self._guardians(view)) for view in views)

    def _guardians(self, view: JobView) -> tuple[NodeId, ...]:
        """Return an attempt's other guardians, and the job's holders that a restore has found."""
        replica = self._replicator.replicas.get(view.job)
        members = replica.raft.others if replica else ()
        return (*members, *self._recovery.holders.get(first_id(view), ()))

    def _tell_others(self, job: JobId, views: list[JobView], now: Instant) -> list[Effect]:
        nodes: set[NodeId | None] = set()
        for view in views:
            nodes |= {view.row.home, view.row.spec.sink, *view.row.sinks, *self._guardians(view)}
        others = sorted(node for node in nodes if node is not None and node != self._me)
        return [effect for node in others for effect in self._tell(node, job, now)]

    def _tell(self, node: NodeId, job: Removable, now: Instant) -> list[Effect]:
        pending = self._pending.setdefault(node, {})
        pending[job] = steady = self._cluster.steady.read(now)
        given_up = self._end(node, list(islice(pending, max(0, len(pending) - REMOVALS_MAX))))
        if len(pending) <= REMOVED_AT_ONCE_MAX:  # The rest follows an acknowledgement.
            self.retries.add(node, now)
        return [Persist(_key(job, node), msgspec.json.encode(steady)), *given_up]

    def _end(self, node: NodeId, jobs: Iterable[Removable]) -> list[Effect]:
        pending = self._pending.get(node, {})
        ended = [job for job in jobs if pending.pop(job, None) is not None]
        if not pending:
            self._pending.pop(node, None)
            self.retries.remove(node)
        return [Persist(_key(job, node), None) for job in ended]

    def _delete(self, job: JobId, views: list[JobView], now: Instant) -> list[Effect]:
        results = self._forget_results(job, self._homes(job, views), now)
        effects = self._recovery.forget_holders(job)
        self._keep_publishers(views)
        for view in views:
            self._remember(view.job, view.row.home, view.row.deadline, now)
            effects += [*self._coordinator.forget(view.job), *self._replicator.discard(view.job)]
        return [*effects, *results]

    def _keep_publishers(self, views: list[JobView]) -> None:
        """Keep the final records of a job's attempts if it has `publish`, and evict the oldest.

        An unfinished attempt will never end now. If a retry has completed in its place, the retry's
        record says which runs were delivered.
        """
        kept = self.publishers
        for view in views:
            kept.pop(view.job, None)
        if not any(view.row.spec.publish for view in views):
            return
        for view in views:
            if self._is_final(view):
                kept[view.job] = view
            elif views[-1].row.status is JobStatus.COMPLETED and self._is_final(views[-1]):
                kept[view.job] = views[-1]
        rows = sum(len(each.rows) for each in kept.values())
        while len(kept) > PUBLISHERS_MAX or rows > PUBLISHER_ROWS_MAX:
            rows -= len(kept.pop(next(iter(kept))).rows)

    def _is_final(self, view: JobView) -> bool:
        """Return whether an attempt has ended, and this node knows its record to be committed."""
        if view.row.is_restored or view.row.status is JobStatus.RUNNING:
            return False
        replica = self._replicator.replicas.get(view.job)
        is_led = view.job in self._coordinator.store.jobs
        return is_led or (replica is not None and replica.raft.is_committed)

    def _forget_results(self, job: JobId, homes: set[NodeId] | None, now: Instant) -> list[Effect]:
        """Delete a job's results from these homes, or from all, and remember their attempts."""
        for name in attempt_ids(job):
            found = (row.scheduler for row in self._sink.by_job.get(name, {}).values())
            if home := next((each for each in found if homes is None or each in homes), None):
                self._remember(name, home, None, now)
        return self._sink.forget_attempts(job, homes)

    def _remember(
        self, attempt: JobId, home: NodeId | None, deadline: Instant | None, now: Instant
    ) -> None:
        self._recent[attempt] = RemovedAttempt(home, deadline, self._cluster.steady.read(now))
        if len(self._recent) > RECENT_MAX:
            self._recent.popitem(last=False)


def _key(job: Removable, node: NodeId) -> str:
    if isinstance(job, OutputsIn):
        return f"{OUTPUT_REMOVAL_ROW.prefix}{job.folder}/{node}"
    return f"{REMOVAL_ROW.prefix}{job}/{node}"
