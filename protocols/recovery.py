"""The messages with which a restored node learns what has become of its jobs."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import Count, Job_, Nanoseconds
from protocols.guard import Members, Row

RECOVERY_PORT = "node.recovery"
"""The packet port of these messages. Only nodes with the feature "v6" are asked."""

SOUGHT_AT_ONCE_MAX = 64
"""Maximum number of jobs in one `FindJobs`."""

PAGE_ROWS_MAX = 1_024
"""Maximum number of rows in one `RecordPage`."""

SoughtJobs: TypeAlias = Annotated[tuple[Job_, ...], Meta(max_length=SOUGHT_AT_ONCE_MAX)]
"""The identities of the first attempts at some jobs."""

RecordState: TypeAlias = Literal["none", "guarded", "led", "ended"]
"""The state of a node's record of a job: missing, a follower's, the leader's, or ended."""


class FindJobs(msgspec.Struct, frozen=True, array_like=True, tag="find-jobs"):
    """A restored node's question which of its jobs the receiver knows."""

    jobs: SoughtJobs


class FoundAttempt(msgspec.Struct, frozen=True, array_like=True):
    """The latest attempt at a job of which a node has the record or a result."""

    job: Job_
    """The identity of the job's first attempt."""
    attempt: Job_
    ends_at: Nanoseconds
    """The attempt's deadline, or 0 if the node has only results."""


class JobsFound(msgspec.Struct, frozen=True, array_like=True, tag="jobs-found"):
    """The answer to `FindJobs`."""

    jobs: SoughtJobs
    """The jobs of the question."""
    found: Annotated[tuple[FoundAttempt, ...], Meta(max_length=SOUGHT_AT_ONCE_MAX)]


class ReadRecord(msgspec.Struct, frozen=True, array_like=True, tag="read-record"):
    """A restored node's request for the state of an attempt, and for its rows if it has ended."""

    job: Job_
    ends_at: Nanoseconds
    """The attempt's deadline, which tells it from another job with the same id."""
    first: Count
    """Number of rows, in the order of their keys, that the sender already has."""


class RecordPage(msgspec.Struct, frozen=True, array_like=True, tag="record-page"):
    """The answer to `ReadRecord`. Only a record whose end is committed is sent."""

    job: Job_
    first: Count
    state: RecordState
    guardians: Members = ()
    rows: Annotated[tuple[Row, ...], Meta(max_length=PAGE_ROWS_MAX)] = ()
    is_last: bool = True


RecoveryMessage: TypeAlias = FindJobs | JobsFound | ReadRecord | RecordPage
"""Any message on the port `RECOVERY_PORT`."""
