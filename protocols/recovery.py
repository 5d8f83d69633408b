"""The messages with which a restored node learns what has become of its jobs.

They travel on the port "node.recovery". A guardian reports a job only to its origin, its guardians
and the nodes of its operator. If the job has a `placement.operator`, the restored node accepts its
state only from nodes of that operator or of the job's own.
"""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import Count, Job_, Nanoseconds
from protocols.guard import Members, Row

RECOVERY_PORT = "node.recovery"
"""The packet port of these messages."""

SOUGHT_AT_ONCE_MAX = 64
"""Maximum number of jobs in one `FindJobs`."""

PAGE_ROWS_MAX = 1_024
"""Maximum number of rows in one `RecordPage`."""

SoughtJobs: TypeAlias = Annotated[tuple[Job_, ...], Meta(max_length=SOUGHT_AT_ONCE_MAX)]
"""The identities of the first attempts at some jobs."""

RecordState: TypeAlias = Literal["none", "guarded", "led", "ended"]
"""The state of a node's record of a job: missing, a follower's, the leader's, or ended."""


class FindJobs(msgspec.Struct, frozen=True, array_like=True, tag="find-jobs"):
    """A restored node's question which of its jobs the receiver knows.

    It is retransmitted until it is answered.
    """

    jobs: SoughtJobs
    """The identities of the jobs' first attempts."""


class FoundAttempt(msgspec.Struct, frozen=True, array_like=True):
    """The latest attempt at a job of which a node has the record or a result."""

    job: Job_
    """The identity of the job's first attempt."""
    attempt: Job_
    """The identity of the latest attempt."""
    ends_at: Nanoseconds
    """The attempt's deadline, or 0 if the node has only results."""


class JobsFound(msgspec.Struct, frozen=True, array_like=True, tag="jobs-found"):
    """The answer to `FindJobs`."""

    jobs: SoughtJobs
    """The jobs of the question."""
    found: Annotated[tuple[FoundAttempt, ...], Meta(max_length=SOUGHT_AT_ONCE_MAX)]
    """One entry for each job of which the sender has a record or a result."""


class ReadRecord(msgspec.Struct, frozen=True, array_like=True, tag="read-record"):
    """A restored node's request for the state of an attempt, and for its rows if it has ended.

    It is repeated until the attempt has ended. The leader of a following job asks about its
    predecessor in the same way, and the coordinator of a publishing job without guardians answers
    once that has ended.
    """

    job: Job_
    """The attempt's identity."""
    ends_at: Nanoseconds
    """The attempt's deadline, which tells it from another job with the same id."""
    first: Count
    """Number of rows, in the order of their keys, that the sender already has."""


class RecordPage(msgspec.Struct, frozen=True, array_like=True, tag="record-page"):
    """The answer to `ReadRecord`. Only a record whose end is committed is sent."""

    job: Job_
    """The attempt's identity."""
    first: Count
    """The `first` of the request."""
    state: RecordState
    """The sender's knowledge of the attempt.

    It has no record ("none"), follows ("guarded"), leads ("led"), or knows that the end is
    committed ("ended").
    """
    guardians: Members = ()
    """The members of the attempt's Raft group."""
    rows: Annotated[tuple[Row, ...], Meta(max_length=PAGE_ROWS_MAX)] = ()
    """The next rows in the order of their keys, if the end is committed."""
    is_last: bool = True
    """Whether no further rows follow."""


RecoveryMessage: TypeAlias = FindJobs | JobsFound | ReadRecord | RecordPage
"""Any message on the port `RECOVERY_PORT`."""
