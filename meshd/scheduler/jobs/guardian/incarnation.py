"""The proof with which a guardian that has no record of a job may vote in its elections.

Such a guardian may only have missed the job. It may also have acknowledged results, and lost them
with a wiped disk, a restored backup or an eviction. Its vote could then elect a leader that lacks
committed rows. The disk cannot tell these cases apart, but a running process can: it remembers
every job that it has stored or deleted since it started.

Guardians therefore report an incarnation, which identifies their process. The founder of a Raft
group replicates the incarnations that it heard before the job existed, and a candidate quotes them.
"""

from copy import copy
from random import Random

from protocols.guard import Incarnation, RequestVote
from protocols.types import JobId

EVICTIONS_MAX = 16_384
"""Maximum number of evicted jobs that one incarnation remembers. A new incarnation then begins."""


class GuardianMemory:
    """This node's incarnation, and the jobs whose records it has evicted during it."""

    def __init__(self, incarnation: Incarnation) -> None:
        self.incarnation = incarnation
        self._evicted: dict[JobId, Incarnation] = {}
        self._last = incarnation

    @classmethod
    def from_random(cls, rng: Random) -> GuardianMemory:
        """Begin a random incarnation, without advancing `rng`, whose seed differs at each start."""
        return cls(1 + copy(rng).getrandbits(61))

    def incarnation_for(self, job: JobId) -> Incarnation:
        """Return the incarnation that a job's leader must admit. Each eviction changes it."""
        return self._evicted.get(job, self.incarnation)

    def on_evicted(self, job: JobId) -> None:
        """Remember that a job's whole record, including this node's vote, has been deleted."""
        if len(self._evicted) >= EVICTIONS_MAX:
            self._last += 1
            self.incarnation = self._last
            self._evicted = {}
        self._last += 1
        self._evicted[job] = self._last

    def proves_absence(self, request: RequestVote) -> bool:
        """Return whether any acknowledgement or vote of this node would still be in its record."""
        return request.incarnation == self.incarnation and request.job not in self._evicted
