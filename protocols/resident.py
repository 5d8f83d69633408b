"""Messages that start, update and stop resident programs, and report on them.

A program is identified by its name and its origin, the node that has started it. Each command of a
user gives a `ResidentOrder` with a higher stamp, and a member follows the highest that it has seen.
"""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import Code, Count, Nanoseconds
from protocols.jobspec import JobSpec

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


class ResidentOrder(msgspec.Struct, frozen=True, array_like=True, tag="reside"):
    """An origin's request to run, stop or remove a program. The answer is a `ResidentReport`."""

    name: ResidentName
    stamp: Nanoseconds = 0
    """The hybrid logical time of the user's command, or 0 to ask only for a report."""
    goal: Goal = "run"
    version: Count = 0
    """The number by which users know `spec`."""
    spec: JobSpec | None = None
    """The job to run, whose blobs the origin has, or None if nothing is to be started."""


class ResidentReport(msgspec.Struct, frozen=True, array_like=True, tag="residing"):
    """A member's account of a program, which it retransmits until `ResidentReportSeen` arrives."""

    name: ResidentName
    booted_at: Nanoseconds
    """The time of the member's start. Only reports with the same value can be put in order."""
    sent_at: Nanoseconds
    """The time of the report, which increases strictly until the member restarts."""
    state: Code
    stamp: Nanoseconds
    """The stamp of the order that the member follows, or that it refuses."""
    goal: Goal | None = None
    """The goal of that order, or None if the member has not accepted it."""
    ordered: Count = 0
    """The version in that order."""
    version: Count = 0
    """The version that runs or has last run, or 0 if there is none."""
    restarts: Count = 0
    error: Annotated[str, Meta(max_length=ERROR_CHARS_MAX)] = ""
    log: Annotated[str, Meta(max_length=LOG_CHARS_MAX)] = ""


class ResidentReportSeen(msgspec.Struct, frozen=True, array_like=True, tag="residing-seen"):
    """An origin's acknowledgement of the report with the time `sent_at`."""

    name: ResidentName
    sent_at: Nanoseconds


ResidentMessage: TypeAlias = ResidentOrder | ResidentReport | ResidentReportSeen
"""Any message on the packet port "node.resident"."""
