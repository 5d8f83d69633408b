"""The kernel of a simulated host that runs short of memory or tasks."""

from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from meshd.core import shortage
from meshd.core.shortage import KernelCounts

Resource: TypeAlias = Literal["memory", "tasks"]
"""A resource of which a host can run short."""


@dataclass(slots=True)
class Kernel:
    """The resources that a host lacks, and the counters by which its workers notice that."""

    lacking: set[Resource] = field(default_factory=set)
    counts: KernelCounts = field(default_factory=KernelCounts)

    def harm(self) -> str:
        """Kill or refuse one process of a run, and return the shortage that its worker reports.

        A worker that notices nothing returns "", and then trusts the run's exit status.
        """
        before = self.counts
        if "memory" in self.lacking:
            self.counts = before._replace(kills=before.kills + 1)
        else:
            self.counts = before._replace(refusals=before.refusals + 1)
        return shortage.shortage_between(before, self.counts)
