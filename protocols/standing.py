"""Messages that start and stop standing jobs, and collect their results.

A standing job runs one program on each file that a node publishes under a matching name. The job's
origin sends a `StandingOrder` to each node that is to run it, called a member. A member announces
its results with `StandingReport`, and keeps each until the origin has fetched it and has replied
with `ResultsCollected`. All messages are idempotent, and are retransmitted until they are answered.

An origin that has lost its record of a job, or of a member, takes it back with `StandingRecall`.
"""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import Cid_, Code, Count, Job_, Nanoseconds
from protocols.files import FileName
from protocols.job import OutFiles
from protocols.jobspec import JobSpec
from protocols.types import Cid, JobId

ORDER_PORT = "standing.order"
"""The packet port on which a member receives the messages of a standing job's origin."""

OUTCOME_PORT = "standing.outcome"
"""The packet port on which the origin of a standing job receives the reports of its members."""

OUTCOMES_MAX = 64
"""Maximum number of results in one `StandingReport`, which lets it fit in one packet."""

MESSAGE_CHARS_MAX = 255
"""Maximum length of the error message in a `FileOutcome`."""


class StandingOrder(LastFieldOptional, frozen=True, array_like=True, tag="stand"):
    """An origin's request to run a program on each matching file that the receiver publishes.

    It is answered with `StandingReport`, retransmitted until the state is neither unknown nor
    "fetching", and repeated every 6 h and after a new presence of the member.
    """

    optional_items = 2

    job: Job_
    """The job's identity, which differs between two jobs that had the same name."""
    pattern: FileName
    """The pattern of the files' names."""
    since: Nanoseconds
    """Mission time from which published files count, even if the order arrives later."""
    spec: JobSpec
    """The program: one shard without an input, stages, verification or placement.

    The member fetches its blobs from the origin.
    """
    version: Count = 1
    """The number of the program, by default 1.

    A member replaces its program by one with a higher number, once that has arrived, and keeps its
    `pattern` and `since`.
    """
    removes_files: bool = False
    """Whether the member removes each file that has a result and that no other job needs."""
    issued_at: Nanoseconds | None = None
    """The time at which a user asked for this program, or None for the job's first.

    It tells apart two programs to which an origin that was restored has given the same version.
    """
    collected_through: Nanoseconds | None = None
    """The latest `published_at` of the receiver's results whose records the origin has dropped.

    The origin cannot deduplicate these, so a member whose job has expired must not repeat them.
    """


class StandingStop(msgspec.Struct, frozen=True, array_like=True, tag="halt"):
    """An origin's request to cancel the runs of a standing job, and to take no further files.

    Files without a result get the code "cancelled". The request is retransmitted until the state is
    "stopped".
    """

    job: Job_
    """The standing job's identity."""
    discard: bool = False
    """Whether the member deletes its results too, and does not answer.

    This is the reply to a report on a job that a user has removed.
    """


class FileOutcome(msgspec.Struct, frozen=True, array_like=True):
    """The result of a standing job's program for one file, or the reason why there is none."""

    task: Job_
    """The id of the job that ran on the member. It is a hash of the standing job and the file."""
    file: FileName
    """The file's name."""
    input: Cid_
    """The CID of the file, which stays on the member."""
    published_at: Nanoseconds
    """The time of the file's publication on the member's steady clock."""
    finished_at: Nanoseconds = 0
    """Time at which the run ended."""
    code: Code = ""
    """The code "ok" or an error code. It is "" only in the member's store, before the run ends."""
    message: Annotated[str, Meta(max_length=MESSAGE_CHARS_MAX)] = ""
    """The end of the failure's explanation."""
    output: Cid_ | None = None
    """CID of the output, which the origin fetches from the member; None for a failure."""
    out_files: OutFiles = ()
    """The program's other files, as in `Finished`."""
    urgent: bool = False
    """Whether the program has marked the result as urgent."""
    version: Count = 0
    """The version of the program that made the outcome, or 0 if release 0.4.0 stored it."""
    dated_at: Nanoseconds = 0
    """The mission time of the file's publication, or 0 if that is `published_at`."""

    @property
    def cids(self) -> tuple[Cid, ...]:
        """The blobs that make up the result: the output, and the archive of any other files."""
        return tuple(dict.fromkeys(cid for cid in (self.output, *self.out_files) if cid))


class StandingReport(LastFieldOptional, frozen=True, array_like=True, tag="outcomes"):
    """A member's answer to an order or a stop, and its announcement of results.

    It is retransmitted in every contact while results are uncollected. It is also sent if no order
    follows a new presence of the origin, and after each 13 h without a message from it.
    """

    optional_items = 2

    job: Job_
    """The standing job's identity."""
    state: Code
    """One of "fetching", "running", "stopping" and "stopped", or the code of a refusal or a wait.

    An example of such a code is "store-full".
    """
    waiting: Count = 0
    """Number of files whose runs have not ended."""
    uncollected: Count = 0
    """Number of results that the member holds for the origin, including those in `outcomes`."""
    skipped: Count = 0
    """Number of files that an earlier release has left out, because the backlog was full."""
    outcomes: Annotated[tuple[FileOutcome, ...], Meta(max_length=OUTCOMES_MAX)] = ()
    """Some of the 32 oldest urgent results and of the 32 oldest others."""
    ordered: Count = 1
    """The version of the latest order that the member has received."""
    version: Count = 0
    """The version of the program that runs, or 0 if the member has none or does not say."""
    oldest_at: Nanoseconds = 0
    """The earliest `published_at` of any outcome that the member may still announce, or 0.

    The origin needs no record of earlier ones.
    """
    issued_at: Nanoseconds | None = None
    """The `issued_at` of the order that `ordered` names, and omitted like it.

    If that order is not the origin's, has at least its version, and predates a user's latest
    replacement, the origin sends its program again with a higher version.
    """
    incarnation: Nanoseconds | None = None
    """A number that changes when the member accepts the job anew, or is restored from a backup.

    The origin then reports `standing-reset`. It is omitted if the member does not have the job.
    """


class ResultsCollected(msgspec.Struct, frozen=True, array_like=True, tag="collected"):
    """An origin's confirmation that results are on its disk, so the member may delete them."""

    job: Job_
    """The standing job's identity."""
    tasks: Annotated[tuple[Job_, ...], Meta(max_length=OUTCOMES_MAX)]
    """The `task` of each result."""


class StandingRecall(msgspec.Struct, frozen=True, array_like=True, tag="recall"):
    """An origin's reply to a report on a job of which it has no record for that member.

    A member that has the job answers with `RecalledOrder`. Release 0.11.0 drops this message.
    """

    job: Job_
    """The standing job's identity."""


class RecalledOrder(msgspec.Struct, frozen=True, array_like=True, tag="recalled"):
    """A member's copy of a standing job, from which its origin restores the job."""

    order: StandingOrder
    """The order whose program the member runs."""
    stopped: bool
    """Whether the member has been told to stop the job."""

    @property
    def job(self) -> JobId:
        return self.order.job


StandingMessage: TypeAlias = (
    StandingOrder
    | StandingStop
    | StandingReport
    | ResultsCollected
    | StandingRecall
    | RecalledOrder
)
"""Any message on the packet ports "standing.order" and "standing.outcome"."""
