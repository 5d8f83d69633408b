"""The report in which a node lists its problems for the ground."""

from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import Code, Count, Name, Nanoseconds
from protocols.types import HOUR

HEALTH_PORT = "lattice.health"
"""The packet port on which a node in a lattice sends its report beyond the reach of gossip."""

HEALTH_TTL_NS = 30 * 24 * HOUR
"""Time for which a report is shown if its author sends no other."""

PROBLEMS_MAX = 24
"""Maximum number of problems in one report."""

DETAIL_BYTES_MAX = 200
"""Maximum length of the description of one problem, in bytes of UTF-8."""


class ReportedProblem(msgspec.Struct, frozen=True, array_like=True):
    """One problem in a `HealthReport`. Its advice does not travel, because the code implies it."""

    code: Code
    """The kind of problem. A receiver shows a code that it does not know."""
    detail: Annotated[str, Meta(max_length=DETAIL_BYTES_MAX)]
    """A description of the problem, or of its latest occurrence."""
    since: Nanoseconds
    """Time at which the problem began or first occurred."""
    count: Count = 0
    """Number of times that a one-off event has occurred, or 0 for a lasting condition."""
    last_at: Nanoseconds = 0
    """Time of the latest occurrence or observation, or 0 if the problem lasts until the report."""
    about: Name = ""
    """The id of the neighbour in which the author has observed the problem, or "" for itself."""


class HealthReport(msgspec.Struct, frozen=True, array_like=True, tag="health"):
    """The gossip statement of a node's problems. An empty one says that they have ended.

    A node publishes none until it has a problem. In a lattice it has the hop limit of a presence.
    """

    problems: Annotated[tuple[ReportedProblem, ...], Meta(max_length=PROBLEMS_MAX)]
    """The author's own problems, then the wrong clocks that it has observed."""


class HealthNotice(msgspec.Struct, frozen=True, array_like=True, tag="health-notice"):
    """A report that a node in a lattice sends to the origins of its standing jobs.

    It is sent with every change, and repeated every hour for as long as the statement is.
    """

    sequence: Count
    """The sequence number of the gossip statement with the same report."""
    report: HealthReport
    """The sender's current problems."""
