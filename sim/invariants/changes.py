"""Change detection for a node's large tables, so that a check does not read all of their entries.

Entries that come and go are found in the table itself, whatever the node reports about them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import compress, filterfalse, takewhile
from operator import attrgetter, ne
from typing import Any

from meshd.core import Effect, Persist, ReportJob
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobState
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JOB_ROW, SHARD_ROW, Phase
from protocols.types import JobId

SMALL_TABLE = 32
"""Number of entries up to which a table is compared as a whole, which is then the quicker way."""

ENDED_PER_EVENT = 4
"""Number of ended jobs, and of their replicas, that are reread in turn after each event."""


def key_changes[Key](table: dict[Key, Any], known: dict[Key, Any]) -> tuple[list[Key], list[Key]]:
    """Return the keys that have been added to a table, oldest first, and those that were removed.

    A dictionary keeps its keys in the order of insertion, so the new ones are at its end. Its
    length then tells how many are gone. They are searched from both ends, since tables mostly lose
    their oldest or their newest entries.

    Args:
        known: The table's earlier keys, in the order in which they were added.
    """
    if len(table) > SMALL_TABLE:
        added = list(takewhile(lambda key: key not in known, reversed(table)))[::-1]
        missing = len(known) + len(added) - len(table)
        if missing >= 0:  # Otherwise an old key has moved to the end, and hides new ones.
            return added, _missing_keys(table, known, missing)
    elif table.keys() == known.keys():
        return [], []
    return [*filterfalse(known.__contains__, table)], [*filterfalse(table.__contains__, known)]


def _missing_keys[Key](table: dict[Key, Any], known: dict[Key, Any], count: int) -> list[Key]:
    found: dict[Key, None] = {}
    for oldest, newest in zip(known, reversed(known), strict=True):
        if len(found) >= count:
            break
        if oldest not in table:
            found[oldest] = None
        if newest not in table:
            found[newest] = None
    return list(found)


class JobTable[Entry]:
    """Selects the entries of a table by job id that an event may have changed.

    Until an entry has been seen as ended, it is compared with a snapshot after every event, and is
    selected if it differs. From then on it is selected in turn, which finds a change that the node
    has not reported. Any entry is also selected when an effect names it.

    Args:
        has_ended: Returns whether an entry is final.
        read: Returns the fields of an entry that the checks read.
        snapshot: Returns a copy of those fields, or None to select the entry after the next event.
    """

    def __init__(
        self,
        has_ended: Callable[[Entry], bool],
        read: Callable[[Entry], object],
        snapshot: Callable[[Entry], object],
    ) -> None:
        self._has_ended = has_ended
        self._read = read
        self._snapshot = snapshot
        self.known: dict[JobId, None] = {}
        """The ids that were in the table after the last event, as an ordered set."""
        self._open: dict[JobId, object] = {}
        """The snapshot of each entry that has not been seen as ended."""
        self._turns: deque[JobId] = deque()
        """The ids that are still to be reread in this round."""

    def select(
        self, table: dict[JobId, Entry], named: Iterable[JobId]
    ) -> tuple[dict[JobId, Entry], list[JobId]]:
        """Return the entries to check, and the ids of those that have left the table."""
        added, removed = key_changes(table, self.known)
        for name in removed:
            del self.known[name]
            self._open.pop(name, None)
        self.known.update(dict.fromkeys(added))
        if len(table) <= ENDED_PER_EVENT:
            self._open = dict.fromkeys(table)
            return table, removed
        self._open.update(dict.fromkeys(added))
        names = (*self._changed(table), *named, *self._next_turns())
        selected = {name: table[name] for name in names if name in table}
        for name, entry in selected.items():
            if self._has_ended(entry):
                self._open.pop(name, None)
            else:
                self._open[name] = self._snapshot(entry)
        return selected, removed

    def _changed(self, table: dict[JobId, Entry]) -> Iterable[JobId]:
        """Return the open entries that differ from their snapshots, without a loop in Python."""
        fields = map(self._read, map(table.__getitem__, self._open))
        return compress(self._open, map(ne, fields, self._open.values()))

    def _next_turns(self) -> Iterable[JobId]:
        if len(self._turns) < ENDED_PER_EVENT and len(self.known) > len(self._open):
            self._turns.extend(filterfalse(self._open.__contains__, self.known))
        return [self._turns.popleft() for _ in range(min(len(self._turns), ENDED_PER_EVENT))]


_read_job = attrgetter("row", "state", "split", "shards", "failed")
"""Returns the fields of a job that the checks read."""

_read_replica = attrgetter("raft.hard_state", "raft.is_leader")
"""Returns the immutable fields of a replica whose change calls for a check."""


def _job_snapshot(job: ActiveJob) -> object:
    """Return a copy of what `_read_job` returns, or None if the job's checks need every event."""
    has_inputs = job.staged and any(row.phase is not Phase.WAITING for row in job.shards)
    is_confined = bool(job.row.spec.placement.operator)
    if has_inputs or is_confined or job.split is not None or job.state is JobState.ENDING:
        return None
    return job.row, job.state, job.split, list(job.shards), set(job.failed)


@dataclass(slots=True)
class Work:
    """The jobs of a node that an event may have changed."""

    jobs: dict[JobId, ActiveJob] = field(default_factory=dict)
    """The jobs to check among those that the node coordinates.

    A check that reads a further field of them must add it to `_read_job` and `_job_snapshot`.
    """
    dropped: list[JobId] = field(default_factory=list)
    """The jobs that the node has ceased to coordinate."""
    replicas: dict[JobId, ReplicatedJob] = field(default_factory=dict)


class WorkWatch:
    """Follows the tables of jobs and of replicas of one node, from its start to its crash."""

    def __init__(self) -> None:
        self._jobs = JobTable[ActiveJob](
            lambda job: job.has_ended and job.state is JobState.ENDED, _read_job, _job_snapshot
        )
        self._replicas = JobTable[ReplicatedJob](
            lambda replica: replica.raft.is_job_ended, _read_replica, _read_replica
        )

    def all_work(self, scheduler: Scheduler) -> Work:
        """Return every job and every replica of the node, whether it has ended or not."""
        jobs = scheduler.coordinator.store.jobs
        replicas = scheduler.replicator.replicas
        return Work(*self._jobs.select(jobs, jobs), self._replicas.select(replicas, replicas)[0])

    def after_event(self, scheduler: Scheduler, effects: Sequence[Effect]) -> Work | None:
        """Return what is to be checked after an event, or None if the node has no work at all."""
        jobs = scheduler.coordinator.store.jobs
        replicas = scheduler.replicator.replicas
        if not (jobs or replicas or scheduler.runner.held or self._jobs.known):
            return None
        named = _named_jobs(effects)
        return Work(*self._jobs.select(jobs, named), self._replicas.select(replicas, named)[0])


def _named_jobs(effects: Sequence[Effect]) -> list[JobId]:
    """Return the jobs about which some effects report, or of which they write a row."""
    named = []
    for effect in effects:
        if type(effect) is ReportJob:
            named.append(effect.job)
        elif type(effect) is Persist and effect.key.startswith(
            (JOB_ROW.prefix, SHARD_ROW.prefix, GUARD_ROW.prefix)
        ):
            named.append(JobId(effect.key.split("/", 2)[1]))
    return named
