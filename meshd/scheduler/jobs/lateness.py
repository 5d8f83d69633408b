"""The causes for which a job misses its deadline, and the rule that chooses exactly one."""

from collections.abc import Mapping
from enum import StrEnum

from protocols.types import Duration

JOB_LATE = "job-late"
"""The code of the note with which a coordinator names the cause of a missed deadline."""

RUN_SHARE_MAX = 0.95
"""The share of a job's time from which its work alone is taken to be too long for it."""

DELAY_SHARE_MIN = 0.25
"""The share of a job's slack that a delay must reach to be named as the cause."""


class LateCause(StrEnum):
    """The causes of a missed deadline. The values appear in the control API and in metrics."""

    NO_CONTACT = "no_contact"
    UPLINK = "uplink"
    LASERS = "lasers"
    SLOTS = "slots"
    GPUS = "gpus"
    POWER = "power"
    HEAT = "heat"
    DOWNLINK = "downlink"
    TOO_LONG = "too_long"
    OTHER = "other"


MEANINGS: Mapping[str, str] = {
    LateCause.NO_CONTACT: "waited for contact with a node that could run it, or with its sink",
    LateCause.UPLINK: "waited for its inputs to reach the node that was to run it",
    LateCause.LASERS: "waited for its inputs or results to cross a link between satellites",
    LateCause.SLOTS: "waited for a free slot",
    LateCause.GPUS: "waited for a free and healthy GPU",
    LateCause.POWER: "waited for a battery to charge",
    LateCause.HEAT: "was slowed or held up by a hot spacecraft",
    LateCause.DOWNLINK: "waited for its results to reach its sink",
    LateCause.TOO_LONG: "needs more run time than its deadline allows",
    LateCause.OTHER: "was held up by something else, such as a failure or the lack of a fit node",
}
"""The words that say what has happened to a job with each cause."""


def describe_cause(cause: str | None) -> str:
    """Return a sentence about a late job, or "" without a cause. A later release may add causes."""
    return f"it {MEANINGS.get(cause, 'was held up')} [{cause}]" if cause else ""


def main_cause(
    allowed_ns: Duration, work_ns: Duration, delays: Mapping[LateCause, float]
) -> LateCause:
    """Return the cause of the longest delay, unless the work is too long or no delay matters.

    Args:
        allowed_ns: The time from the job's start to its deadline.
        work_ns: The time that the job would take if it never had to wait.
        delays: The nanoseconds that the job has lost to each cause.
    """
    if work_ns >= RUN_SHARE_MAX * allowed_ns:
        return LateCause.TOO_LONG
    longest = max(LateCause, key=lambda cause: delays.get(cause, 0))
    matters = delays.get(longest, 0) >= DELAY_SHARE_MIN * (allowed_ns - work_ns)
    return longest if matters else LateCause.OTHER
