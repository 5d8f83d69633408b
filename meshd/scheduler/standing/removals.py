"""Removes the published files that a standing job has processed, once no other job needs them."""

from collections.abc import Callable, Iterable

from meshd.core import Effect, FileRemoved, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_time
from meshd.network.files.published import PublishedFiles
from meshd.scheduler.jobs.job_ids import is_task
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.standing.duty import Duty
from protocols.files import PublishedFile
from protocols.standing import FileOutcome
from protocols.types import Cid, Instant, JobId, NodeId

PROCESSED_ROW = RowKind("standing-processed/", decode_time, RowPolicy.REPEATED)
"""The rows of files whose removal waits. The file's name follows the prefix."""


class Removals:
    """The processed files that stay published because another job on this node has yet to run.

    Args:
        duties: Returns the standing jobs that this node runs.
    """

    def __init__(
        self,
        me: NodeId,
        files: PublishedFiles,
        scheduler: Scheduler,
        duties: Callable[[], Iterable[Duty]],
    ) -> None:
        self._me = me
        self._files = files
        self._scheduler = scheduler
        self._duties = duties
        self._waiting: dict[str, Instant] = {}
        """The time of publication of each such file, which tells it from a later namesake."""
        self._inputs: dict[JobId, frozenset[Cid | None]] = {}
        """A cache of the inputs that each running ordinary job takes from this node's files."""

    def restore(self, rows: Iterable[tuple[str, bytes]]) -> None:
        for key, value in rows:
            if key.startswith(PROCESSED_ROW.prefix):
                self._waiting[key.removeprefix(PROCESSED_ROW.prefix)] = PROCESSED_ROW.decode(value)

    def request(self, task: FileOutcome) -> list[Effect]:
        """Remove the file of a task that has its result, now or when no job needs it."""
        file = self._file(task.file, task.published_at)
        if file is not None and self._is_needed(file):
            self._waiting[file.name] = file.published_at
            return [Persist(PROCESSED_ROW.prefix + file.name, b"%d" % file.published_at)]
        if file is None or self._waiting.get(file.name) == file.published_at:
            return self.review(task.file)
        return [FileRemoved(file.name)]

    def review(self, name: str) -> list[Effect]:
        """Remove a file if its removal has waited for a job that no longer needs it."""
        if name not in self._waiting:
            return []
        file = self._file(name, self._waiting[name])
        if file is not None and self._is_needed(file):
            return []
        del self._waiting[name]
        return [Persist(PROCESSED_ROW.prefix + name, None), *([FileRemoved(name)] if file else [])]

    def review_all(self) -> list[Effect]:
        return [effect for name in list(self._waiting) for effect in self.review(name)]

    def _file(self, name: str, published_at: Instant) -> PublishedFile | None:
        file = self._files.get(name)
        return file if file is not None and file.published_at == published_at else None

    def _is_needed(self, file: PublishedFile) -> bool:
        if any(duty.is_unfinished(duty.task_id(self._me, file)) for duty in self._duties()):
            return True
        running = self._scheduler.catalogue.running
        names = (name for name in running if not is_task(name))
        self._inputs = {name: self._inputs_of(name) for name in names}
        return any(file.cid in inputs for inputs in self._inputs.values())

    def _inputs_of(self, job: JobId) -> frozenset[Cid | None]:
        if job in self._inputs:
            return self._inputs[job]
        shards = self._scheduler.catalogue.running[job].row.spec.shards
        return frozenset(shard.input for shard in shards if shard.held_by == self._me)
