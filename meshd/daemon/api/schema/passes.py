"""The request and response records of `/v1/passes`, which reads a daemon's record of passes."""

from typing import Literal, TypeAlias

import msgspec

from meshd.daemon.api.schema.base import Request

PassOutcome: TypeAlias = Literal[
    "as-predicted",
    "late",
    "early",
    "interrupted",
    "missed",
    "in-progress",
    "no-node",
    "outage",
    "not-running",
]
"""The outcome of a pass, as `PassRow.outcome` explains it."""


class PassesRequest(Request, frozen=True):
    """Query for the recent passes of a daemon's own node."""

    peer: str | None = None
    """Name, site or id of a node, or a site without one. If null, all peers are selected."""
    span: str | None = msgspec.field(default=None, name="for")
    """Length of the period before now, such as `24h`. If null, the period is the whole record."""
    all: Literal["yes", "no"] = "no"
    """`yes` lists all selected passes. `no` lists those in progress and the latest 20 others, and
    leaves out sites without a node unless `peer` names one.
    """


class PassRow(msgspec.Struct):
    """One pass, as it was predicted and as it happened. Times are in UTC, by the daemon's clock."""

    peer: str
    """The satellite or station at the other end."""
    node: str | None
    """Id of the node there, or null if none was known."""
    predicted_start: str | None
    """Predicted start, or null if the pass had begun when the daemon first knew of it."""
    predicted_end: str | None
    """Predicted end, or null if that is beyond the daemon's plan."""
    actual_start: str | None
    """Time at which the link first came up, or null if it has not."""
    actual_end: str | None
    """Time at which the link was last lost, or null if it is up or never was."""
    start_offset_s: float | None
    """Actual minus predicted start, or null if one is unknown. It is positive if late."""
    end_offset_s: float | None
    """Actual minus predicted end, or null if one is unknown. It is negative if early."""
    interruptions: int
    """Number of times that the link was lost and came back, in the predicted time."""
    interrupted_s: float
    """Total length of the interruptions."""
    standing: bool
    """Whether the latest link was a standing link, which is dialled regardless of the plan."""
    outcome: PassOutcome
    """`as-predicted` if the link covered the predicted time. Otherwise it was `interrupted`, began
    `late`, ended `early` or was `missed`, unless the site had `no-node`, an `outage` was announced
    or this daemon was `not-running`.
    """
    message: str
    """The outcome in words, with its figures."""


class PassSummary(msgspec.Struct):
    """Statistics of the selected passes, including those that are not listed."""

    outcomes: dict[PassOutcome, int]
    """Number of passes with each outcome that occurs."""
    measured: int
    """Number of passes in the medians: the latest 20 or fewer whose link shows their true times."""
    start_offset_s: float | None
    """Median of their `start_offset_s`, or null if there are none."""
    end_offset_s: float | None
    """Median of their `end_offset_s`, or null if there are none."""
    trend: Literal["late", "early", "short"] | None
    """Whether at least three passes are systematically `late` or `early` as a whole, or `short`.
    It is null if they are not.
    """
    message: str
    """The medians in words, and the likely cause of a trend. It is empty if none was measured."""


class RecentPasses(msgspec.Struct):
    """The recent passes of a daemon's own node."""

    site: str
    """The node's satellite or station."""
    since: str
    """Start of the period, which is no earlier than that of the record."""
    now: str
    """The daemon's mission time, at which the period ends."""
    passes: list[PassRow]
    """The passes in order of their predicted start, with those in progress last."""
    unlisted: int
    """Number of selected passes that only `all=yes` lists."""
    summary: PassSummary
    """Counts by outcome, and whether the passes are systematically late or early."""
    warnings: list[str]
    """Notices of passes that the record lacks, and of a failure to save it."""
