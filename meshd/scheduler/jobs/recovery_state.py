"""The state of a restored node's inquiries about its unfinished jobs."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from meshd.scheduler.jobs.states import JobView
from protocols.recovery import RecordPage
from protocols.types import Cid, Instant, JobId, NodeId

SOURCES_MAX = 16
"""Maximum number of nodes that are polled about one job. The least recently named is dropped."""


@dataclass(slots=True)
class Inquiry:
    """The search for the state of one job, with all of its attempts."""

    job: JobId
    sources: dict[NodeId, None]
    """The nodes that may have the record of the latest attempt."""
    pages: list[RecordPage] = field(default_factory=list)
    """The first pages of the ended record, which is the same at every guardian."""
    pins: list[Cid] = field(default_factory=list)

    @property
    def row_count(self) -> int:
        return sum(len(page.rows) for page in self.pages)

    def add_sources(self, nodes: Iterable[NodeId]) -> None:
        for node in nodes:
            self.sources.pop(node, None)
            self.sources[node] = None
        self.sources = dict.fromkeys(list(self.sources)[-SOURCES_MAX:])


@dataclass(slots=True)
class RecoveryState:
    """The state that `JobRecovery` writes, and from which the scheduler answers queries."""

    inquiries: dict[JobId, Inquiry] = field(default_factory=dict)
    led_elsewhere: dict[JobId, tuple[JobView, NodeId]] = field(default_factory=dict)
    """The restored jobs that run without this node, each with its leader."""
    first_answers_at: Instant | None = None
    """The time by which nodes in contact have answered, or None once it has passed."""

    def is_inquiring(self, job: JobId) -> bool:
        """Return whether the first answers about a job may still be on their way."""
        return self.first_answers_at is not None and job in self.inquiries
