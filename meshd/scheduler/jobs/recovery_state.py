"""The state of a restored node's inquiries about its unfinished jobs."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from msgspec import msgpack

from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.jobs.states import JobView
from protocols.bounds import Node_
from protocols.recovery import RecordPage
from protocols.types import Cid, Instant, JobId, NodeId

SOURCES_MAX = 16
"""Maximum number of nodes that are polled about one job. The least recently named is dropped."""

HOLDERS_ROW = RowKind("restored-holders/", packed(tuple[Node_, ...]), RowPolicy.SOFT_STATE)
"""The row that lists the nodes which may hold a restored job. Its first attempt's id follows."""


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
    holders: dict[JobId, tuple[NodeId, ...]] = field(default_factory=dict)
    """The nodes that may hold an attempt at each restored job, which its removal must reach.

    They stand in for the members in the deleted Raft state, and so outlast the job's inquiry.
    """

    def add_holders(self, job: JobId, nodes: Iterable[NodeId]) -> list[Effect]:
        """Remember the latest `SOURCES_MAX` holders of a job, and persist any change."""
        known = self.holders.get(job, ())
        named = dict.fromkeys(nodes)
        if named.keys() <= set(known):
            return []
        self.holders[job] = (*(node for node in known if node not in named), *named)[-SOURCES_MAX:]
        return [Persist(HOLDERS_ROW.prefix + job, msgpack.encode(self.holders[job]))]

    def forget_holders(self, job: JobId) -> list[Effect]:
        """Forget the holders of a job whose record is gone, and delete their row."""
        return (
            [] if self.holders.pop(job, None) is None else [Persist(HOLDERS_ROW.prefix + job, None)]
        )

    def is_inquiring(self, job: JobId) -> bool:
        """Return whether the first answers about a job may still be on their way."""
        return self.first_answers_at is not None and job in self.inquiries
