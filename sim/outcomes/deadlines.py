"""Counts the jobs that have met their deadlines, and the others by the cause of their miss."""

from collections import Counter
from dataclasses import dataclass
from math import floor, nan

from meshd.scheduler.jobs.lateness import LateCause
from protocols.types import Instant
from sim.outcomes.outcome import JobOutcome, Outcome

ON_TIME = "on_time"
"""The verdict on a job that has completed by its deadline, and the name of their share."""

UNDECIDED = "undecided"
"""The verdict on a job that has not ended, and whose deadline lies beyond the end of the run."""


QUEUE = "queue"
"""The cause of a late request that has waited in a busy server."""

NO_REPLICA = "no_replica"
"""The cause of a late request whose client could reach computers, but no healthy replica."""

REQUEST_MEANINGS = {
    QUEUE: "waited in a server that was busy with other requests",
    NO_REPLICA: "waited for a replica of its model to become ready within reach",
}
"""The words that say what has happened to a request with a cause that no job can have."""


def timed_verdicts(outcome: Outcome) -> list[tuple[Instant, str]]:
    """Return the arrival time and the verdict of each job, and of each request with a deadline."""
    jobs = [(job.submitted_at, verdict_of(job, outcome.finish)) for job in outcome.jobs]
    return jobs + [(each.sent_at, each.verdict) for each in outcome.requests if each.verdict]


def verdict_of(job: JobOutcome, finish: Instant) -> str:
    """Return `ON_TIME`, `UNDECIDED` or the cause of a job's miss, for a run that ends at `finish`.

    A job that was refused or cancelled, or has failed before its deadline, has the cause "other".
    """
    if job.status == "completed":
        # A coordinator counts the deadline from the submission that it accepts. That may be a
        # repetition, if its node had not yet heard of one that can run the job.
        is_late = job.deadline and job.ended_at and job.ended_at > job.deadline
        return LateCause.NO_CONTACT.value if is_late else ON_TIME
    if job.late_cause:
        return job.late_cause
    is_due = job.deadline is not None and job.deadline <= finish
    return LateCause.OTHER.value if is_due or job.ended_at is not None else UNDECIDED


@dataclass(frozen=True, slots=True)
class Verdicts:
    """The number of a run's jobs and requests with each verdict of `timed_verdicts`."""

    counts: Counter[str]

    @classmethod
    def of(cls, outcome: Outcome) -> Verdicts:
        return cls(Counter(verdict for _, verdict in timed_verdicts(outcome)))

    @property
    def on_time_share(self) -> float:
        """The share of all jobs that were on time, or NaN if there is none."""
        return self.counts[ON_TIME] / total if (total := self.counts.total()) else nan

    @property
    def late(self) -> dict[str, int]:
        """The number of misses with each cause that has occurred, the most frequent first."""
        counts = self.counts.most_common()
        return {cause: count for cause, count in counts if cause not in (ON_TIME, UNDECIDED)}

    @property
    def summary(self) -> str:
        """The share and the causes in words, or "" if every job was on time."""
        total = self.counts.total()
        if self.counts[ON_TIME] == total:
            return ""
        percent = floor(1_000 * self.counts[ON_TIME] / total) / 10
        text = f"{percent:g}% ({self.counts[ON_TIME]:,} of {total:,})"
        if self.late:
            text += f"; late: {', '.join(f'{n:,} {cause}' for cause, n in self.late.items())}"
        if undecided := self.counts[UNDECIDED]:
            text += f"; {undecided:,} undecided, whose deadline is after the run's end"
        return text
