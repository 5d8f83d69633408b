"""The state of a standing job on one of its members, in memory and in the store."""

from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import islice

import msgspec
from msgspec import msgpack

from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.jobs.job_ids import task_id
from protocols.files import PublishedFile
from protocols.standing import OUTCOMES_MAX, FileOutcome, StandingOrder
from protocols.types import Cid, Instant, JobId, NodeId


class OrderRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of a standing job on one of its members."""

    origin: NodeId
    order: StandingOrder
    """The order whose program runs."""
    stopped: bool = False
    skipped: int = 0
    """Number of files that an earlier release has left out, because the backlog was full."""
    successor: StandingOrder | None = None
    """A later order, which takes over once all blobs of its program have arrived."""
    accepted_at: Instant = 0
    """The time at which this node took the job on, or 0 if an earlier release wrote the row."""


ORDER_ROW = RowKind("standing-order/", packed(OrderRow), RowPolicy.DATA)
"""An `OrderRow`. The origin and the job's identity follow the prefix."""


class TaskRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of one file of a standing job, until its result is collected."""

    origin: NodeId
    job: JobId
    outcome: FileOutcome
    starts: int = 0
    """Number of jobs that had been submitted for the task when the row was written."""


TASK_ROW = RowKind("standing-task/", packed(TaskRow), RowPolicy.REPEATED)
"""A `TaskRow`. The task's id follows the prefix."""


@dataclass(slots=True)
class Repair:
    """A task that waits for its file to be stored again."""

    failure: FileOutcome
    """The task's outcome if the file does not return."""
    until: Instant


@dataclass(slots=True)
class Duty:
    """The in-memory state of a standing job on one of its members."""

    row: OrderRow
    heard_at: Instant
    """Steady time of the origin's latest message, or of this node's start."""
    remind_at: Instant
    """Steady time at which the job is reported, in case its origin has lost it."""
    is_orphaned: bool = False
    """Whether the origin has been silent for so long that the job takes no further files."""
    sizes: dict[JobId, int] = field(default_factory=dict)
    """The disk space that each task holds, for its file or for its result."""
    size_bytes: int = 0
    """The sum of `sizes`."""
    published: dict[JobId, Instant] = field(default_factory=dict)
    """The time of each task's file, oldest first, until the origin has collected its result."""
    queued: OrderedDict[JobId, FileOutcome] = field(default_factory=OrderedDict)
    running: dict[JobId, FileOutcome] = field(default_factory=dict)
    """The tasks that are running, by the ids of their jobs."""
    repairing: dict[JobId, Repair] = field(default_factory=dict)
    urgent: dict[JobId, FileOutcome] = field(default_factory=dict)
    """The urgent results that the origin has not collected, oldest first."""
    routine: dict[JobId, FileOutcome] = field(default_factory=dict)
    """The other results that the origin has not collected, oldest first."""
    starts: Counter[JobId] = field(default_factory=Counter)
    """Number of jobs that have been submitted for each task."""
    damages: Counter[JobId] = field(default_factory=Counter)
    """Number of times that damage has cost each task a run or its result."""
    announced: set[JobId] = field(default_factory=set)
    """The results that have been announced since the last timeout or new link."""
    pushed: set[JobId] = field(default_factory=set)
    """The uncollected results that have been offered to the origin unrequested."""
    announce_at: Instant | None = None
    """Time at which the report follows the results that have been pushed ahead of it."""
    missing: set[Cid] = field(default_factory=set)
    """The blobs of the programs that have not arrived, or were damaged."""
    fetch_code: str = ""
    """The reason why a fetch of a missing blob has last failed, or "" if none has."""
    fetch_failures: int = 0
    room_code: str = ""
    """The reason why the latest run could not store its result, or "" if it could."""
    room_failures: int = 0
    """Number of consecutive runs that could not store their results."""
    start_at: Instant | None = None

    @property
    def key(self) -> tuple[NodeId, JobId]:
        return self.row.origin, self.row.order.job

    @property
    def priority(self) -> int:
        return self.row.order.spec.priority

    @property
    def latest_order(self) -> StandingOrder:
        return self.row.successor or self.row.order

    @property
    def program(self) -> tuple[Cid, ...]:
        """The blobs of any successor, and of the program that runs."""
        return tuple(dict.fromkeys((*self.latest_order.spec.cids, *self.row.order.spec.cids)))

    @property
    def problem(self) -> str:
        """The error code of what keeps files or a new program from running, or ""."""
        return self.room_code or (self.fetch_code if self.missing else "")

    @property
    def waiting(self) -> int:
        return len(self.queued) + len(self.running) + len(self.repairing)

    @property
    def uncollected(self) -> int:
        return len(self.urgent) + len(self.routine)

    @property
    def results(self) -> tuple[FileOutcome, ...]:
        return *self.urgent.values(), *self.routine.values()

    @property
    def tasks(self) -> tuple[FileOutcome, ...]:
        """All files whose results the origin has not collected, whether or not they have run."""
        repairing = (each.failure for each in self.repairing.values())
        return *self.queued.values(), *self.running.values(), *repairing, *self.results

    @property
    def is_over(self) -> bool:
        """Whether the job has been stopped, and its origin has all of its outcomes."""
        return self.row.stopped and not self.published

    def task_id(self, me: NodeId, file: PublishedFile) -> JobId:
        """Return the id of this job's task for a file of the node `me`."""
        identity = msgpack.encode((*self.key, me, file.name, file.cid, file.published_at))
        return task_id(blake2b(identity, digest_size=12).digest())

    def is_unfinished(self, task: JobId) -> bool:
        return task in self.published and task not in self.urgent and task not in self.routine

    def add_task(self, task: FileOutcome) -> None:
        is_late = task.published_at < next(reversed(self.published.values()), 0)
        self.published[task.task] = task.published_at
        if is_late:  # The output of a job is taken only when it is settled.
            self.published = dict(sorted(self.published.items(), key=lambda each: each[1]))

    def set_size(self, task: JobId, size_bytes: int) -> None:
        self.size_bytes += size_bytes - self.sizes.pop(task, 0)
        if size_bytes:
            self.sizes[task] = size_bytes

    def add_result(self, outcome: FileOutcome) -> None:
        (self.urgent if outcome.urgent else self.routine)[outcome.task] = outcome

    def take_result(self, task: JobId) -> FileOutcome | None:
        """Remove and return a task's result, or return None if it has none."""
        self.announced.discard(task)
        self.pushed.discard(task)
        return self.urgent.pop(task, None) or self.routine.pop(task, None)

    def forget(self, task: JobId) -> Persist:
        """Forget a task whose result has been taken, and return the deletion of its row."""
        del self.published[task], self.starts[task], self.damages[task]
        return Persist(TASK_ROW.prefix + task, None)

    def unannounced(self) -> tuple[FileOutcome, ...]:
        """Return the results to announce next. Each class of result has its own sliding window."""
        windows = (islice(each.values(), OUTCOMES_MAX // 2) for each in (self.urgent, self.routine))
        return tuple(
            each for window in windows for each in window if each.task not in self.announced
        )

    @property
    def row_key(self) -> str:
        return ORDER_ROW.prefix + "/".join(self.key)

    def persist(self) -> Persist:
        return Persist(self.row_key, msgpack.encode(self.row))

    def persist_task(self, task: FileOutcome) -> Persist:
        row = TaskRow(*self.key, task, self.starts[task.task])
        return Persist(TASK_ROW.prefix + task.task, msgpack.encode(row))
