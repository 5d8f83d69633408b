"""Which node suspects which other one, by the latest `SuspicionReport` of each."""

from __future__ import annotations

from collections.abc import Mapping

from protocols.record import Suspicion, SuspicionReport
from protocols.types import HOUR, Instant, NodeId

SUSPICIONS_TTL_NS = 24 * HOUR


class Suspicions:
    """The suspicions of every author, by the tag of the suspect.

    A suspicion is about an epoch: the instant at which the suspect issued the presence that the
    author knew. A newer presence refutes it.
    """

    def __init__(self) -> None:
        self._by_author: dict[NodeId, Mapping[int, Instant]] = {}
        self._by_suspect: dict[int, dict[NodeId, tuple[Instant, Instant]]] = {}
        """For each suspect: (epoch, instant of the report), by author."""

    def update(self, author: NodeId, report: SuspicionReport, issued_at: Instant) -> list[int]:
        """Replace the report of an author; returns the tags in the new one and the old one."""
        old = self._by_author.pop(author, {})
        new = {d.peer: d.epoch for d in report.peers}
        for tag in old:
            if tag not in new:
                del self._by_suspect[tag][author]
                if not self._by_suspect[tag]:
                    del self._by_suspect[tag]
        for tag, epoch in new.items():
            self._by_suspect.setdefault(tag, {})[author] = (epoch, issued_at)
        if new:
            self._by_author[author] = new
        return sorted(old.keys() | new.keys())

    def of(self, tag: int, epoch: Instant | None, now: Instant) -> frozenset[NodeId]:
        """The authors that suspect a node at this epoch, in reports that have not expired."""
        return frozenset(
            author
            for author, (at, issued_at) in self._by_suspect.get(tag, {}).items()
            if at == epoch and now - issued_at < SUSPICIONS_TTL_NS
        )

    def epochs(self, tag: int) -> frozenset[Instant]:
        """The epochs at which any author suspects a node."""
        return frozenset(epoch for epoch, _ in self._by_suspect.get(tag, {}).values())


def report_of(epochs: Mapping[int, Instant]) -> SuspicionReport:
    """The report with these epochs by tag, in order of tags."""
    return SuspicionReport(tuple(Suspicion(tag, epoch) for tag, epoch in sorted(epochs.items())))
