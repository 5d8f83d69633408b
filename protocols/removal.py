"""Messages that carry a user's cancellation or removal of a job to other nodes (port "job")."""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import Job_, Name, Nanoseconds, Node_
from protocols.files import FileName


class Requester(msgspec.Struct, frozen=True, array_like=True):
    """The party that has asked for a job to be cancelled or removed."""

    node: Node_
    """The node at which the request was made."""
    user: Name | None = None
    """The user's id, "" for the owner of that node's daemon, or None if it is unknown."""

    @property
    def log_fields(self) -> dict[str, str]:
        """The fields with which an event names the requester."""
        user = "unknown" if self.user is None else self.user or "owner"
        return {"node": self.node, "user": user}


class CancelRequest(LastFieldOptional, frozen=True, tag="cancel"):
    """A guardian's request that the job's leader cancel it, on behalf of a user.

    The leader cancels it if the sender is a guardian with the same operator as the job's home, and
    the others ignore the request. There is no reply, since the job's end is replicated. The sender
    repeats it every second for as long as the user's request lasts.
    """

    job: Job_
    ends_at: Nanoseconds
    """The job's deadline, which tells it apart from another job with the same id."""
    user: Name | None = None
    """The user who asks, as in `Requester`."""


REMOVED_AT_ONCE_MAX = 64
"""Maximum number of jobs in one `RemoveJobs`."""

RemovedJobs: TypeAlias = Annotated[tuple[Job_, ...], Meta(max_length=REMOVED_AT_ONCE_MAX)]
"""The identities of the first attempts at some jobs."""

OutputFolders: TypeAlias = Annotated[tuple[FileName, ...], Meta(max_length=REMOVED_AT_ONCE_MAX)]
"""The folders of the published outputs of some jobs, each of the form PREFIX/JOB."""


class RemoveJobs(LastFieldOptional, frozen=True, tag="remove"):
    """A request that a guardian or a sink delete some ended jobs, with attempts and results.

    The receiver deletes the records and results of all their attempts, if the sender is the job's
    home, or is a guardian of the home's operator and the record shows the end. A home passes the
    request on. The sender retransmits it with backoff for up to 90 days.
    """

    optional_items = 2

    jobs: RemovedJobs
    """The identities of the jobs' first attempts."""
    by: Annotated[tuple[Requester, ...], Meta(max_length=REMOVED_AT_ONCE_MAX)] | None = None
    """The requester of each removal, or None if the request names none."""
    outputs: OutputFolders | None = None
    """Folders `PREFIX/JOB` whose published outputs are to be removed, for a holder.

    It obeys a node of its own operator from which it accepts jobs, and passes the request on to the
    nodes of its other copies.
    """


class JobsRemoved(LastFieldOptional, frozen=True, tag="removed"):
    """The acknowledgement of a `RemoveJobs`, which is sent once the deletions are on disk.

    It is also sent for jobs that the receiver does not know or will not delete.
    """

    jobs: RemovedJobs
    """The jobs of the request."""
    outputs: OutputFolders | None = None
    """The folders of the request, unless the sender may not remove outputs."""
