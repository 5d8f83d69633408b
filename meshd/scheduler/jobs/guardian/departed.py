"""The jobs that were submitted at this node, but that only other guardians hold any more.

An origin that is cut off for long is replaced as a guardian, and deletes its copy of the job. It
still keeps the job's id, so that submitting the job again cannot start it a second time. It
gets the record back when the job has ended (see `outcome_queries`).
"""

import msgspec

from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_time
from meshd.scheduler.jobs.identity import IdentityIndex
from protocols.types import Instant, JobId

DEPARTED_ROW = RowKind("departed/", decode_time, RowPolicy.FACT)
"""The time at which a job left its origin. Its identity follows."""

DEPARTED_MAX = 16_384
"""Maximum number of departed jobs that a node remembers. The oldest is forgotten first."""


class DepartedJobs:
    """The identities of this node's jobs of which it has been dismissed as a guardian."""

    def __init__(self) -> None:
        self.jobs: dict[JobId, Instant] = {}
        """The time at which each job departed, oldest first."""
        self.identities = IdentityIndex()

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        stored = {
            JobId(key.removeprefix(DEPARTED_ROW.prefix)): DEPARTED_ROW.decode(value)
            for key, value in rows
            if key.startswith(DEPARTED_ROW.prefix)
        }
        self.jobs = dict(sorted(stored.items(), key=lambda item: (item[1], item[0])))
        for job in self.jobs:
            self.identities.add(job)

    def add(self, job: JobId, now: Instant) -> list[Effect]:
        """Remember a job, and return the effects that persist the change."""
        self.jobs[job] = now
        self.identities.add(job)
        effects: list[Effect] = [Persist(DEPARTED_ROW.prefix + job, msgspec.json.encode(now))]
        if len(self.jobs) > DEPARTED_MAX:
            effects += self.discard(next(iter(self.jobs)))
        return effects

    def discard(self, job: JobId) -> list[Effect]:
        """Forget a job if it has departed, and return the effects that persist the change."""
        if self.jobs.pop(job, None) is None:
            return []
        self.identities.discard(job)
        return [Persist(DEPARTED_ROW.prefix + job, None)]
