"""Messages with which a coordinator asks about a job's runs on behalf of a user (port "job")."""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import Epoch, Job_, Nanoseconds, Node_, ShardIndex
from protocols.fixed_texts import tail_headings

REPORTED_RUNS_MAX = 256
"""Maximum number of runs, and of further holders, in one `RunsReport`."""

TAIL_BYTES_MAX = 12_288
"""Maximum size of the tail of one run, which has room for the ends of both of its streams."""

TAIL_HEADINGS_MAX = 8
"""Maximum number of headings that are reported for the tail of one run."""

TailHeadings: TypeAlias = Annotated[
    tuple[Annotated[int, Meta(ge=0, le=TAIL_BYTES_MAX)], ...], Meta(max_length=TAIL_HEADINGS_MAX)
]
"""The byte offsets in a tail of the lines that each introduce the end of one stream."""

RunActivity: TypeAlias = Literal["fetching", "queued", "running", "done", "stopped"]
"""The state of a run on its holder."""


class AskRuns(msgspec.Struct, frozen=True, array_like=True, tag="ask-runs"):
    """A coordinator's question about a holder's runs of a job, answered with `RunsReport`.

    The reply covers only the sender's own leases.
    """

    job: Job_
    shard: ShardIndex | None
    """The only shard of interest, or None for all."""
    tails: bool
    """Whether to include the end of each run's output."""
    holder: Node_ | None = None
    """The node to which the host of a child job relays the question, or None for the receiver."""


class ReportedRun(msgspec.Struct, frozen=True, array_like=True):
    """One entry of a `RunsReport`."""

    shard: ShardIndex
    epoch: Epoch
    state: RunActivity
    """The run's state."""
    ran_ns: Nanoseconds
    """Duration of the run so far."""
    tail: Annotated[bytes, Meta(max_length=TAIL_BYTES_MAX)] = b""
    """The end of the output that no `LogOutput` has carried, in UTF-8."""


class RunsReport(LastFieldOptional, frozen=True, tag="runs"):
    """The reply to `AskRuns`, whose fields it repeats."""

    optional_items = 2

    job: Job_
    """The `job` of the request."""
    shard: ShardIndex | None
    """The `shard` of the request."""
    tails: bool
    """The `tails` of the request."""
    holder: Node_ | None
    """The `holder` of the request."""
    runs: Annotated[tuple[ReportedRun, ...], Meta(max_length=REPORTED_RUNS_MAX)]
    """The runs, longest first."""
    is_cut: bool = False
    """Whether runs or tails were left out for lack of room."""
    others: Annotated[tuple[Node_, ...], Meta(max_length=REPORTED_RUNS_MAX)] = ()
    """The other holders of a child job, if the sender is its host."""
    outdated: Annotated[tuple[Node_, ...], Meta(max_length=REPORTED_RUNS_MAX)] | None = None
    """Unused. It keeps the later fields in their places."""
    headings: Annotated[tuple[TailHeadings, ...], Meta(max_length=REPORTED_RUNS_MAX)] | None = None
    """The headings in the tail of each of `runs`, or None if no tail has any.

    Release 0.11.0 marks them only by their wording.
    """

    @property
    def entries(self) -> list[tuple[ReportedRun, tuple[int, ...]]]:
        """Each run with the offsets of the headings in its tail."""
        headings = dict(enumerate(self.headings or ()))
        return [
            (run, headings[index] if index in headings else tail_headings(run.tail))
            for index, run in enumerate(self.runs)
        ]

    @property
    def question(self) -> AskRuns:
        return AskRuns(self.job, self.shard, self.tails, self.holder)
