"""The durability of a job, on which its acceptance depends.

An ordinary submission is accepted after a few seconds at most, with the guardians that it has by
then, and `Durability` tells the submitter what they are worth. A strict submission runs no shard
until the job is durable, and is withdrawn if that takes too long. That wait is not persisted: after
a restart the job runs like any other, and its submitter does not know the outcome.
"""

from dataclasses import dataclass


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
