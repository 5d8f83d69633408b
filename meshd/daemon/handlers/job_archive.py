"""Reads archived jobs for the guard and the handlers, which look at the node's state directly."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

import msgspec

from meshd.core import JobsWanted, RowsRead
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_filter import JobFilter
from meshd.node.requests.job_archive import READ_S, unread_error
from meshd.node.requests.job_lookup import whole_id
from meshd.node.requests.job_submission import named_jobs
from meshd.scheduler.jobs.archive import stored_view
from meshd.scheduler.jobs.job_ids import parse_id, untagged
from meshd.scheduler.jobs.states import JobView
from protocols.jobspec import OutputsOf
from protocols.types import Instant, JobId

ROWS_AT_ONCE = 256
"""Number of rows from which a listing adds no further job to one read of the store."""


class _References(msgspec.Struct):
    """The keys of a submitted job that name other jobs."""

    reuse: str | None = None
    outputs_of: OutputsOf | None = None


def jobs_in(context: DaemonContext, arguments: Mapping[str, object]) -> list[JobId]:
    """Return the whole ids of the jobs that the arguments of a handler name."""
    ids: list[JobId] = []
    for key, value in arguments.items():
        if key == "job" and isinstance(value, str):
            ids.append(whole_id(context, value))
        elif isinstance(value, SubmitJobRequest):
            with suppress(msgspec.ValidationError):  # The handler reports it.
                keys = msgspec.convert(value.spec, _References)
                ids += named_jobs(context, value.id, keys.reuse, keys.outputs_of)
    return ids


async def await_records(context: DaemonContext, ids: Sequence[JobId]) -> None:
    """Have the jobs with these whole ids in memory. Unlike a request, this awaits no commit.

    Raises:
        MeshError: "store-unavailable" if the store does not return a record in time.
    """
    archive = context.node.scheduler.archive
    driver = context.driver
    wanted = JobsWanted(tuple(ids))

    def is_done() -> bool:
        return wanted not in driver.unhandled and not archive.is_loading(ids)

    is_ready = archive.is_at_hand(ids)
    while not is_ready:
        driver.post(wanted)
        if not await driver.wait_until(is_done, READ_S):
            raise unread_error(ids)
        is_ready = not archive.lacks(ids)


async def keep_record(context: DaemonContext, job: JobId) -> None:
    """Read a job's record again if it was archived while a stream about it had to wait."""
    if context.node.scheduler.archive.lacks([job]):
        await await_records(context, [job])


def archived_matches(
    context: DaemonContext, wanted: JobFilter, since: Instant
) -> Iterator[tuple[JobId, Instant]]:
    """Yield the caller's archived jobs from `since` on that may pass a filter, newest first.

    Each is given as its latest attempt, with the time at which that was submitted.
    """
    stubs = context.node.scheduler.archive.stubs.by_name
    recent = [(name, stub) for name, stub in stubs.items() if stub.submitted_at >= since]
    visible = filter(context.caller.sees, {stub.user for _, stub in recent})
    users = {user for user in visible if wanted.admits_user(user, context.owners.name_of(user))}
    own = [(name, stub) for name, stub in recent if stub.user in users]
    seen: set[JobId] = set()
    for name, stub in sorted(own, key=lambda each: -each[1].submitted_at):
        first = parse_id(name).first
        if first not in seen and wanted.may_admit(stub, stub.long_id or untagged(first)):
            yield name, stub.submitted_at
        seen.add(first)


async def read_archived(
    context: DaemonContext, names: Iterator[JobId], count_max: int
) -> dict[JobId, JobView | None]:
    """Read the next few attempts together, without displacing other jobs from the node's memory.

    Returns:
        Up to `count_max` attempts in order, with None for one that is gone.
    """
    scheduler = context.node.scheduler
    archive = scheduler.archive
    keys: dict[JobId, tuple[str, ...]] = {}
    wanted: list[str] = []
    for name in islice(names, count_max):
        keys[name] = archive.keys_of(name) if name in archive.stubs.by_name else ()
        wanted += keys[name]
        if len(wanted) >= ROWS_AT_ONCE:
            break
    in_memory = {name: scheduler.catalogue.find(name) for name in keys if not keys[name]}
    rows = iter((await context.driver.read_rows(tuple(wanted))).rows if wanted else ())
    return {
        name: stored_view(name, RowsRead(tuple(islice(rows, len(own)))), context.me)
        if own
        else in_memory[name]
        for name, own in keys.items()
    }
