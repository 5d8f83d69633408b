"""Messages that start, update and stop resident programs, and report on them.

A program is identified by its name and its origin, the node that has started it. Each command of a
user gives a `ResidentOrder` with a higher stamp, and a member follows the highest that it has seen.
"""

from enum import StrEnum
from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import Code, Count, Nanoseconds, Text
from protocols.jobspec import JobSpec
from protocols.resident_metrics import ResidentMetrics

RESIDENT_PORT = "node.resident"
"""The packet port of all messages about resident programs."""

RESIDENT_NAME = r"\A[A-Za-z0-9][A-Za-z0-9_-]{0,27}\Z"
"""Pattern of a program's name, which becomes part of the names of its folder and its user."""

LOG_CHARS_MAX = 4_000
"""Number of characters at the end of a program's output that its node keeps and reports."""

ERROR_CHARS_MAX = 400
"""Maximum length of the description of a program's last failure."""

ResidentName: TypeAlias = Annotated[str, Meta(min_length=1, max_length=28, pattern=RESIDENT_NAME)]

Goal: TypeAlias = Literal["run", "stop", "remove"]
"""The state that an order asks for. Only "remove" deletes the program's folder."""


class ResidentState(StrEnum):
    """The state of a resident program on one node.

    Messages and views hold a state as a string, because an error code or a state of a later release
    may stand in its place. Compare such a string with a member, or classify it with `parse`.
    """

    HELD = "held"
    """The origin holds back the latest version until the canaries have proven it."""
    ORDERED = "ordered"
    """The latest version was ordered, and the node has not confirmed it or switched to it yet."""
    FETCHING = "fetching"
    """The node is downloading the program's files."""
    WAITING = "waiting"
    """The program waits for its GPUs. The report's `error` says why."""
    PROVING = "proving"
    """The version runs, but has not yet run long enough to count as healthy."""
    RUNNING = "running"
    """The ordered version runs and is proven."""
    BACKOFF = "backoff"
    """The program is down and will be restarted."""
    ROLLED_BACK = "rolled-back"
    """The ordered version kept failing, so the node runs its last proven version."""
    STOPPING = "stopping"
    """A stop was ordered, but the process may still run."""
    STOPPED = "stopped"
    """The program has ended on its origin's order, and its folder remains."""
    STOPPED_LOCALLY = "stopped-locally"
    """A user of the node itself has stopped the program, which no update overrides."""
    REMOVING = "removing"
    """A removal was ordered, and the node has not confirmed it yet."""
    REMOVED = "removed"
    """The node has deleted the program and its folder. Only reports have this state."""
    MISSING = "missing"
    """The node has lost the program, and its origin has not sent it again."""
    TAKEN_OVER = "taken-over"
    """Another origin has taken the program over on the node, so this one has no say there."""
    OTHER = "other"
    """The result of `parse` for an error code or an unknown state. It is never sent or shown."""

    @classmethod
    def parse(cls, text: str) -> ResidentState:
        """Return the state with a name, or `OTHER` if this release has none."""
        try:
            return cls(text)
        except ValueError:
            return cls.OTHER

    @property
    def is_rolling_out(self) -> bool:
        """Whether the node is on its way to running the latest version."""
        return self in (self.HELD, self.ORDERED, self.FETCHING, self.WAITING, self.PROVING)

    @property
    def is_on_trial(self) -> bool:
        """Whether a canary has taken its order, and has neither proven nor rejected it."""
        return self in (self.FETCHING, self.WAITING, self.PROVING, self.BACKOFF)

    @property
    def runs_proven_version(self) -> bool:
        """Whether the node runs a version to which it can roll back."""
        return self in (self.RUNNING, self.ROLLED_BACK)

    @property
    def is_failing(self) -> bool:
        """Whether the program is down, or its latest version has been rejected."""
        return self in (self.BACKOFF, self.ROLLED_BACK)

    @property
    def is_down(self) -> bool:
        """Whether the program waits for a restart, or the node has answered with an error code."""
        return self in (self.BACKOFF, self.OTHER)

    @property
    def is_stopped(self) -> bool:
        """Whether the node has confirmed a stop."""
        return self in (self.STOPPED, self.STOPPED_LOCALLY)

    @property
    def may_have_files(self) -> bool:
        """Whether the node is worth asking for the files of a version that the origin has lost."""
        return self in (self.HELD, self.PROVING, self.RUNNING, self.ROLLED_BACK, self.BACKOFF)

    @property
    def counts_towards_limit(self) -> bool:
        """Whether a program that its origin wants to run counts towards its node's maximum."""
        return self not in (self.STOPPED_LOCALLY, self.REMOVING)

    def shows_rollback(self, *, is_behind: bool) -> bool:
        """Return whether the node has rolled back, even if its earlier version is down too.

        Args:
            is_behind: Whether the node's version is older than the one that was ordered.
        """
        return self == self.ROLLED_BACK or (self == self.BACKOFF and is_behind)


class ResidentOrder(LastFieldOptional, frozen=True, array_like=True, tag="reside"):
    """An origin's request to run, stop or remove a program. The answer is a `ResidentReport`.

    It is retransmitted until a report has at least its stamp, and repeated every 6 h and after a
    new presence of the member.
    """

    name: ResidentName
    """The program's name."""
    stamp: Nanoseconds = 0
    """The hybrid logical time of the user's command, or 0 to ask only for a report.

    A member answers any stamp but the highest with a report alone.
    """
    goal: Goal = "run"
    """The state to reach. A removal also deletes the program's folder."""
    version: Count = 0
    """The number by which users know `spec`."""
    spec: JobSpec | None = None
    """One command with the key `resident`, whose blobs the member fetches from the origin.

    None starts nothing.
    """
    takeover: Nanoseconds = 0
    """The stamp of the command with which the origin has taken the program over, or 0.

    A member moves another origin's copy to the sender if this is the highest that it has accepted
    for the name. The higher node id breaks a tie.
    """
    is_left_out: bool = False
    """Whether this member alone must end its process and keep its folder.

    Such an order has the goal "run" and no `spec`.
    """
    project: Text | None = None
    """The name of the project whose table has last described `spec`, if there is one."""


class ResidentReport(msgspec.Struct, frozen=True, array_like=True, tag="residing"):
    """A member's account of a program, which it retransmits until `ResidentReportSeen` arrives.

    It follows each order, each change and each new presence of the origin. A report whose `goal`
    is None is not retransmitted.
    """

    name: ResidentName
    """The program's name."""
    booted_at: Nanoseconds
    """The time of the member's start. Only reports with the same value can be put in order."""
    sent_at: Nanoseconds
    """The time of the report, which increases strictly until the member restarts."""
    state: Code
    """A `ResidentState`, a state of a later release, or the error code of a refusal.

    Only "running" proves a version.
    """
    stamp: Nanoseconds
    """The stamp of the order that the member follows, or that it refuses."""
    goal: Goal | None = None
    """The goal of that order, or None if the member has not accepted it."""
    ordered: Count = 0
    """The version in that order."""
    version: Count = 0
    """The version that runs or has last run, or 0 if there is none."""
    restarts: Count = 0
    """Number of failures of all versions."""
    error: Annotated[str, Meta(max_length=ERROR_CHARS_MAX)] = ""
    """The last failure, or the reason why the program waits for GPUs."""
    log: Annotated[str, Meta(max_length=LOG_CHARS_MAX)] = ""
    """The end of the program's output."""
    takeover: Nanoseconds = 0
    """The stamp of the takeover that has won if the state is `taken-over`, and otherwise 0."""
    metrics: ResidentMetrics = {}
    """The finite numbers that the running process has set. They end with that process.

    A name consists of ASCII letters, digits and `_`, and does not begin with a digit.
    """
    rollback: Annotated[str, Meta(max_length=LOG_CHARS_MAX)] = ""
    """The output of the ordered version's last run if that version is rolled back, or else ""."""


class ResidentReportSeen(msgspec.Struct, frozen=True, array_like=True, tag="residing-seen"):
    """An origin's acknowledgement of the report with the time `sent_at`.

    If it is not the latest, a member with no report in flight sends another.
    """

    name: ResidentName
    """The program's name."""
    sent_at: Nanoseconds
    """The `sent_at` of the report."""


ResidentMessage: TypeAlias = ResidentOrder | ResidentReport | ResidentReportSeen
"""Any message on the packet port "node.resident"."""
