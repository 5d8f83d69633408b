"""Loads the archived jobs that a request names, so that its checks find them like others."""

from collections.abc import Iterable

from meshd.core import JobsWanted
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_lookup import whole_id
from meshd.node.requests.procedure import Procedure, WaitUntil
from protocols.errors import MeshError
from protocols.types import JobId

READ_S = 15.0
"""Time for which a request waits for the store to return a record."""


def load_jobs(context: RequestContext, ids: Iterable[JobId]) -> Procedure[None]:
    """Have the jobs with these whole ids in memory, or raise "store-unavailable"."""
    archive = context.node.scheduler.archive
    wanted = JobsWanted(tuple(ids))
    is_ready = archive.is_at_hand(wanted.jobs)
    while not is_ready:
        yield wanted
        if not (yield WaitUntil(lambda: not archive.is_loading(wanted.jobs), READ_S)):
            raise unread_error(wanted.jobs)
        is_ready = not archive.lacks(wanted.jobs)


def load_job(context: RequestContext, name: str) -> Procedure[None]:
    """Have the job in memory that a user means by an id, a prefix of an id, or an identity."""
    return load_jobs(context, [whole_id(context, name)])


def unread_error(ids: Iterable[JobId]) -> MeshError:
    """Return the error of a request whose records the store has not returned within `READ_S`."""
    message = f"the store has not returned the archived records for {', '.join(ids)}"
    return MeshError("store-unavailable", f"{message}; check the node's disk, and try again")
