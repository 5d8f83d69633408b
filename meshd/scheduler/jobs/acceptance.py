"""The durability of a job, and strict submissions, which wait until a job is durable.

An ordinary submission is accepted after a few seconds at most, with the guardians that it has by
then, and `Durability` tells the submitter what they are worth. A strict submission runs no shard
until the job is durable, and is withdrawn if that takes too long.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass

from protocols.types import Instant, JobId


@dataclass(frozen=True, slots=True)
class Durability:
    """How many disks hold a job, and whether it survives the loss of a minority of them."""

    disks: int
    """Number of guardians that are known to hold the job's record and its files."""
    wanted: int
    """Number of guardians that the job should have."""
    is_settled: bool = True
    """Whether the membership of the job's Raft group is committed, and every member has the job.

    A member that never received the job loses its vote when it restarts, so a majority of disks
    alone does not guarantee that a majority of voters survives.
    """

    @property
    def has_majority(self) -> bool:
        """Whether a majority of the guardians that the job should have hold it."""
        return 2 * self.disks > self.wanted

    @property
    def is_safe(self) -> bool:
        """Whether the job survives the permanent loss of any minority of its guardians."""
        return self.has_majority and self.is_settled


class StrictSubmissions:
    """The jobs that wait to become durable before they are accepted.

    They are not persisted. After a restart such a job runs like any other, and its submitter, who
    got no answer, does not know the outcome.

    Args:
        running: The ids of the jobs whose end has not been proposed.
    """

    def __init__(self, running: Container[JobId]) -> None:
        self._running = running
        self._withdraw_at: dict[JobId, Instant] = {}

    def __contains__(self, job: JobId) -> bool:
        return job in self._withdraw_at

    def add(self, job: JobId, withdraw_at: Instant) -> None:
        self._withdraw_at[job] = withdraw_at

    def remove(self, job: JobId) -> bool:
        """Stop waiting for a job, and return whether its submitter was still waiting."""
        return self._withdraw_at.pop(job, None) is not None

    def take_durable(self, is_durable: Callable[[JobId], bool]) -> list[JobId]:
        """Remove and return the jobs that can be accepted."""
        jobs = [job for job in self._withdraw_at if job in self._running and is_durable(job)]
        for job in jobs:
            del self._withdraw_at[job]
        return jobs

    def overdue(self, now: Instant) -> list[JobId]:
        """Return the jobs that must be withdrawn. They stay here until that is committed."""
        return [job for job, at in self._withdraw_at.items() if at <= now and job in self._running]

    def next_deadline(self) -> Instant | None:
        times = (at for job, at in self._withdraw_at.items() if job in self._running)
        return min(times, default=None)
