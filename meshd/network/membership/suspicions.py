"""The table of which nodes suspect which, built from each node's latest `SuspicionReport`."""

from collections.abc import Mapping

from protocols.record import Suspicion, SuspicionReport
from protocols.types import HOUR, Instant, NodeId

SUSPICIONS_TTL_NS = 24 * HOUR
"""Time to live of a suspicion report. Its suspicions no longer count after that."""


class Suspicions:
    """The suspicions that all nodes have published, indexed by author and by the suspect's tag.

    A tag is a short hash of a node id. Each suspicion names an epoch, the counterpart of SWIM's
    incarnation number: the issue time of the suspect's latest presence known to the author. A newer
    presence refutes the suspicion.
    """

    def __init__(self) -> None:
        self._by_author: dict[NodeId, Mapping[int, Suspicion]] = {}
        self._by_suspect: dict[int, dict[NodeId, tuple[Suspicion, Instant]]] = {}
        """Each suspicion and its report's issue time, by the suspect's tag and then by author."""

    def update(self, author: NodeId, report: SuspicionReport, issued_at: Instant) -> list[int]:
        """Replace an author's suspicion report, and return the tags in either the old or the new
        one.
        """
        old = self._by_author.pop(author, {})
        new = {suspicion.peer: suspicion for suspicion in report.peers}
        for tag in old:
            if tag not in new:
                del self._by_suspect[tag][author]
                if not self._by_suspect[tag]:
                    del self._by_suspect[tag]
        for tag, suspicion in new.items():
            self._by_suspect.setdefault(tag, {})[author] = (suspicion, issued_at)
        if new:
            self._by_author[author] = new
        return sorted(old.keys() | new.keys())

    def of(self, tag: int, epoch: Instant | None, now: Instant) -> frozenset[NodeId]:
        """Return the authors whose unexpired reports suspect the node with this tag at `epoch`."""
        return frozenset(self.missed_passes(tag, epoch, now))

    def missed_passes(self, tag: int, epoch: Instant | None, now: Instant) -> dict[NodeId, int]:
        """Return the authors that `of` does, each with the number of passes that it has counted."""
        return {
            author: suspicion.passes
            for author, (suspicion, issued_at) in self._by_suspect.get(tag, {}).items()
            if suspicion.epoch == epoch and now - issued_at < SUSPICIONS_TTL_NS
        }

    def expiry(self, tag: int, author: NodeId) -> Instant:
        """Return the time at which an author's suspicion of the node with this tag expires."""
        return self._by_suspect[tag][author][1] + SUSPICIONS_TTL_NS

    def epochs(self, tag: int) -> frozenset[Instant]:
        """Return all epochs at which any author suspects the node with this tag."""
        return frozenset(each.epoch for each, _ in self._by_suspect.get(tag, {}).values())


def report_of(suspicions: Mapping[int, Suspicion]) -> SuspicionReport:
    """Build a `SuspicionReport`, sorted by tag, from the suspicions by their suspects' tags."""
    return SuspicionReport(tuple(suspicions[tag] for tag in sorted(suspicions)))
