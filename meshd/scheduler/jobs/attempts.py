"""Retries of whole jobs: the ids of their attempts, and the results that an attempt inherits.

A job's end is final, because it is a write-once row of its Raft group. A retry is therefore a new
job to the nodes, called an attempt, with its own id and Raft group. It starts with the results of
the previous attempt marked as delivered. Users keep the job's first id, which the API resolves to
the latest attempt.
"""

import hashlib
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from meshd.scheduler.jobs.job_ids import retry_id
from meshd.scheduler.jobs.replicated_rows import without_backups
from meshd.scheduler.jobs.states import FILES_UNPASSED, JobRow, JobStatus, JobView, Phase, ShardRow
from protocols.types import Instant, JobId, NodeId

ATTEMPTS_MAX = 32
"""Maximum number of attempts at one job, including the first."""

RETRYABLE = (JobStatus.FAILED, JobStatus.CANCELLED)
"""The statuses in which a job can be retried."""

_STEM_MAX = 37
"""Maximum length of an attempt's id without its suffix, so that the whole id has 40 characters."""


def attempt_ids(job: JobId) -> Iterator[JobId]:
    """Yield the ids of all possible attempts at a job in order: "ID", "ID~2", "ID~3" and so on."""
    yield job
    stem: str = job
    if len(job) > _STEM_MAX:
        stem = job[: _STEM_MAX - 16] + hashlib.blake2b(job.encode(), digest_size=8).hexdigest()
    for number in range(2, ATTEMPTS_MAX + 1):
        yield retry_id(stem, number)


def first_id(view: JobView) -> JobId:
    """Return the identity of the first attempt at the job of which `view` is any attempt."""
    return view.row.retry_of or view.job


def attempt_number(view: JobView) -> int:
    """Return which attempt at its job `view` is, counted from 1."""
    if view.row.retry_of is None:
        return 1
    numbers = {name: number for number, name in enumerate(attempt_ids(view.row.retry_of), 1)}
    return numbers.get(view.job, ATTEMPTS_MAX)


def later_attempt_ids(view: JobView) -> list[JobId]:
    """Return the ids of all possible attempts after `view`, in order."""
    return list(attempt_ids(first_id(view)))[attempt_number(view) :]


def next_attempt_id(view: JobView) -> JobId | None:
    """Return the id of the attempt that follows `view`, or None after `ATTEMPTS_MAX` attempts."""
    later = later_attempt_ids(view)
    return later[0] if later else None


def next_attempt(
    view: JobView, home: NodeId, now: Instant, damaged: Collection[int] = ()
) -> tuple[JobRow, list[ShardRow]]:
    """Return the job row and the shard rows with which a retry of `view` starts.

    The attempt delivers to the sink that has the earlier results, and its deadline starts anew.

    Args:
        damaged: The shards whose delivered results are damaged or lost. They run again, and so
            do the earlier shards whose outputs they take.
    """
    again = set(damaged)
    for index in reversed(range(view.size) if again else ()):
        again.update(view.row.spec.shards[index].takes if index in again else ())
    earlier, rows = without_backups(view.row, view.rows)
    row = JobRow(
        spec=view.row.spec,
        submitted_at=now,
        copies=earlier.copies,
        home=home,
        sinks=() if view.sink == (view.row.spec.sink or home) else (view.sink,),
        input_names=view.row.input_names,
        retry_of=first_id(view),
        long_id=view.row.long_id,
        user=view.row.user,
        owner=view.row.owner,
        warnings=view.row.warnings,
        following=view.row.following,
    )
    shards = [
        replace(shard, epoch=0, replaced=0, failures=0, code="", message="")
        if shard.phase is Phase.DELIVERED and index not in again
        else ShardRow()
        for index, shard in zip((*range(view.size), *earlier.copies), rows, strict=True)
    ]
    unpassed = (view.row.run_warnings or {}).get(FILES_UNPASSED)
    if unpassed and any(shard.phase is Phase.DELIVERED for shard in shards):
        row = replace(row, run_warnings={FILES_UNPASSED: unpassed})
    return row, shards


def output_folder(job: JobId, row: JobRow) -> str:
    """Return the folder of the outputs of all attempts at a job, or "" if it publishes none."""
    return f"{row.spec.publish}/{row.retry_of or job}" if row.spec.publish else ""


def shard_folder(job: JobId, row: JobRow, shard: int) -> str:
    """Return the name under which every attempt at a publishing job publishes a shard's files."""
    return f"{output_folder(job, row)}/shard-{shard:04d}"
