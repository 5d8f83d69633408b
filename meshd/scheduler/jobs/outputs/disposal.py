"""Removes published outputs: all of a removed job's, and those that a later run has superseded.

A shard that runs again uses the same names, but may make other content. The job's coordinator
therefore reconciles the lists of all holders with the job's results (anti-entropy). It names the
exact versions to discard, and only older ones than those that it keeps. A late request, or one
from a node with an outdated record of the job, thus never removes the newest files.
"""

from collections.abc import Iterator

from meshd.base.waits import Backoff
from meshd.core import Effect, FileRemoved, FilesWanted, Note
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.published import PublishedFiles
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.attempts import first_id, output_folder
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.outputs.census import (
    FilesByNode,
    OutputCensus,
    as_outputs,
    listed_among,
    shard_named,
)
from meshd.scheduler.jobs.outputs.unsettled import UnsettledPublications
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase, ShardRow
from protocols.features import FILES
from protocols.files import (
    CHANGES_MAX,
    FIRST_COPY,
    DiscardOutputs,
    FileChanges,
    FileMessage,
    PublishedFile,
)
from protocols.types import HOUR, SECOND, Instant, JobId, NodeId

DISCARDING = Backoff(SECOND, HOUR)
"""Delay before a request for a node's list, or to discard superseded outputs, is retried."""

FOLDERS_MAX = 256
"""Maximum number of reconciled jobs, and of removed folders, that a node remembers."""


class OutputDisposal:
    """Removes this node's outputs on request, and has other nodes discard superseded ones."""

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        files: PublishedFiles,
        census: OutputCensus,
        unsettled: UnsettledPublications,
        courier: Courier[FileMessage],
    ) -> None:
        self._me = context.me
        self._cluster = context.cluster
        self._scheduler = scheduler
        self._files = files
        self._census = census
        self._absences = context.absences
        self._unsettled = unsettled
        self._courier = courier
        self._started_at: Instant = 0
        self._reconciled: dict[JobId, str] = {}
        """The folder of each job whose shards may have been delivered more than once."""
        self._removed: dict[str, None] = {}
        """The folders of the removed jobs, in which this node accepts no further copies."""
        self.retries: RetryQueue[JobId, FileMessage] = context.retry_queues.new(courier, DISCARDING)
        self.list_retries: RetryQueue[NodeId, FileMessage] = context.retry_queues.new(
            courier, DISCARDING
        )
        """The nodes whose lists are awaited. `FileListings` retries only while it follows them."""

    # --- removed jobs ---------------------------------------------------------------------------

    def holders(self, view: JobView) -> set[NodeId]:
        """Return the nodes that have made an attempt's outputs, or are known to hold some."""
        rows = (view.rows[shard] for shard in view.result_shards)
        makers = filter(None, (row.maker or row.holder for row in rows))
        held = self._census.by_shard(output_folder(view.job, view.row))
        return {*makers, *(node for nodes in held.values() for node in nodes)}

    def folders_of(self, job: JobId) -> dict[str, set[NodeId]]:
        """Return the folders in which outputs of a job are listed, each with their holders."""
        return self._census.folders_of(job)

    def may_remove(self, node: NodeId) -> bool:
        """Return whether a node is of this operator, and is allowed to give this one work."""
        return self._scheduler.runner.admission.is_colleague(node)

    def remove(self, folder: str) -> tuple[list[Effect], set[NodeId]]:
        """Remove a job's outputs here, and return the effects and the nodes of the other copies."""
        self._removed[folder] = None
        if len(self._removed) > FOLDERS_MAX:
            del self._removed[next(iter(self._removed))]
        names = [file.name for file in self._census.own(folder)]
        others = set(filter(None, map(self._files.other_holder, names)))
        unstaged = self._unsettled.unstage(lambda name: shard_named(name, folder) is not None)
        note = [Note("outputs-removed", {"folder": folder, "files": len(names)})] if names else []
        return [*unstaged, *map(FileRemoved, names), *note], others

    def is_removed(self, name: str) -> bool:
        """Return whether a name belongs to a job whose outputs have been removed recently."""
        return any(shard_named(name, folder) is not None for folder in self._removed)

    # --- superseded runs ------------------------------------------------------------------------

    def restore(self, now: Instant) -> None:
        self._started_at = now
        for job in self._scheduler.catalogue.led.values():
            if job.row.spec.publish and job.row.retry_of and job.has_ended:
                self._watch(job, now)
        if self._reconciled:
            self._await_lists(now)

    def on_completing(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Reconcile a job's outputs from now on, unless this node has seen all of its runs."""
        row = job.row
        if not row.retry_of and row.home == self._me and row.submitted_at >= self._started_at:
            return []
        self._watch(job, now)
        self._await_lists(now)
        return [FilesWanted(follow=False)]

    def _watch(self, job: ActiveJob, now: Instant) -> None:
        self._reconciled[job.name] = output_folder(job.name, job.row)
        self.retries.add(job.name, now)
        if len(self._reconciled) > FOLDERS_MAX:
            self._forget(next(iter(self._reconciled)))

    def _forget(self, job: JobId) -> None:
        del self._reconciled[job]
        self.retries.remove(job)

    def _needs_list(self, node: NodeId) -> bool:
        if not self._reconciled or node == self._me:
            return False
        member = self._cluster.directory.members.get(node)
        return member is not None and FILES in member.presence.features

    def _await_lists(self, now: Instant) -> None:
        """Schedule a request to each node with files, which the arrival of its list cancels."""
        ask_at = now + self._cluster.pace.stretch(DISCARDING.first_ns)
        for node in sorted(filter(self._needs_list, self._cluster.directory.members)):
            self.list_retries.add(node, ask_at)

    def ask_for_list(self, node: NodeId, now: Instant) -> list[Effect]:
        """Ask for the list of a node that may have come back with superseded outputs."""
        if not self._needs_list(node):
            self.list_retries.remove(node)
            return []
        wanted = FilesWanted((node,), follow=False)
        return [*self.list_retries.send(node, [node], None, now), wanted]

    def on_listed(self, node: NodeId) -> None:
        """Stop asking a node whose complete list has arrived."""
        self.list_retries.remove(node)

    def on_changes(self, changes: FileChanges, now: Instant) -> None:
        """Reconcile the jobs in whose folders another node has added or removed files."""
        names = [*(file.name for file in changes.added), *changes.removed]
        for job, folder in self._reconciled.items():
            if any(name.startswith(folder) for name in names):
                self.retries.add(job, now + DISCARDING.first_ns // 10)

    def wake(self, now: Instant) -> list[Effect]:
        effects = [effect for job in self.retries.due(now) for effect in self._reconcile(job, now)]
        for node in self.list_retries.due(now):
            effects += self.ask_for_list(node, now)
        return effects

    def _reconcile(self, job: JobId, now: Instant) -> list[Effect]:
        """Ask each holder of superseded files to discard a page of them, and to send its list."""
        if self._scheduler.archive.lacks([job]):
            return [*self.retries.send(job, (), None, now), *self._scheduler.archive.load([job])]
        view = self._scheduler.catalogue.find(job)
        view = view and self._scheduler.catalogue.latest_attempt(first_id(view))
        if view is None or view.job != job:
            self._forget(job)
            return []
        if view.row.status is JobStatus.RUNNING:
            return self.retries.send(job, (), None, now)
        stale: FilesByNode = {}
        copies = view.row.spec.publish_copies or 1
        for shard, holders in self._census.by_shard(self._reconciled[job]).items():
            if shard < view.size and view.rows[shard].phase is Phase.DELIVERED:
                for node, file in self._superseded(view.rows[shard], holders, copies, now):
                    stale.setdefault(node, []).append(file)
        if not stale:
            self.retries.remove(job)
            return []
        effects = self.retries.send(job, sorted(stale), None, now)
        for node, files in sorted(stale.items()):
            is_known = self._cluster.directory.knows(node)
            if is_known and not self._absences.is_presumed_lost(node, now):
                request = DiscardOutputs(tuple(files[:CHANGES_MAX]))
                effects.append(self._courier.send(node, request, now))
                effects.append(FilesWanted((node,), follow=False))
        return effects

    def _superseded(
        self, row: ShardRow, holders: FilesByNode, copies: int, now: Instant
    ) -> Iterator[tuple[NodeId, PublishedFile]]:
        """Yield the files of a shard's earlier runs. One with the right content may be needed."""
        maker = row.maker or row.holder
        listed = {node: listed_among(files, row.output) for node, files in holders.items()}
        whole = {
            n
            for n, files in listed.items()
            if files and not self._absences.is_presumed_lost(n, now)
        }
        delivered = [file for files in listed.values() for file in files]
        made_at = max((file.date for file in delivered), default=0)
        right = set(as_outputs(delivered))
        for node, files in holders.items():
            is_spare = node != maker and maker in whole and len(whole - {node}) >= copies
            for file, output in zip(files, as_outputs(files), strict=True):
                is_needless = output not in right or (is_spare and file.copy == FIRST_COPY)
                if is_needless and file.date < made_at:
                    yield node, file

    def on_discard(self, source: NodeId, request: DiscardOutputs) -> list[Effect]:
        """Remove the named versions of outputs, if the sender may."""
        files = request.files if self.may_remove(source) else ()
        names = [file.name for file in files if file.copy and self._files.get(file.name) == file]
        note = Note("outputs-superseded", {"node": source, "files": len(names)})
        return [*map(FileRemoved, names), note] if names else []
