"""The proof with which a guardian that has no record of a job may vote in its elections.

Such a guardian may only have missed the job. It may also have acknowledged results, and lost them
with a wiped disk, a restored backup or an eviction. Its vote could then elect a leader that lacks
committed rows. The disk cannot tell these cases apart, but a running process can: it remembers
every job that it has stored or deleted since it started.

Guardians therefore report an incarnation, which identifies their process. The founder of a Raft
group replicates the incarnations that it heard before the job existed, and a candidate quotes them.
"""

from __future__ import annotations

from protocols.guard import Incarnation, RequestVote
from protocols.types import Instant, JobId

EVICTIONS_MAX = 16_384
"""Maximum number of evicted jobs that one incarnation remembers. A new incarnation then begins."""


class GuardianMemory:
    """This node's incarnation, and the jobs whose records it has evicted during it."""

    def __init__(self, started_at: Instant) -> None:
        self.incarnation: Incarnation = started_at
        self._evicted: set[JobId] = set()

    def on_evicted(self, job: JobId) -> None:
        """Remember that a job's whole record, including this node's vote, has been deleted."""
        if len(self._evicted) >= EVICTIONS_MAX:
            self.incarnation += 1
            self._evicted = set()
        self._evicted.add(job)

    def proves_absence(self, request: RequestVote) -> bool:
        """Return whether any acknowledgement or vote of this node would still be in its record."""
        return request.incarnation == self.incarnation and request.job not in self._evicted
