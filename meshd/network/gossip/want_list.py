"""The pull side of gossip: announced statements that this node lacks, and whom to ask for each."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from meshd.cluster.local_health import LocalHealth
from protocols.types import MILLISECOND, Duration, Instant, NodeId

WANTED_MAX = 65_536
"""Maximum number of missing statements that are tracked. Further announcements are ignored."""

REQUESTED_MAX = 256
"""Maximum number of statements requested from one neighbour at a time; one frame's worth."""

RESPONSE_NS = 300 * MILLISECOND
"""Time, beyond a round trip, that a neighbour has to send a requested statement.

After a timeout, that neighbour moves to the end of the statement's list of sources.
"""

TRIES_MAX = 4
"""Maximum number of retries for a missing statement, after which it is left to anti-entropy."""


@dataclass(slots=True)
class WantedStatement:
    """A statement that neighbours have announced and that this node has not received yet."""

    sequence: int
    sources: list[NodeId]
    """The neighbours that have announced the statement, in the order in which they are asked."""
    asked: NodeId | None = None
    """The neighbour with an outstanding request for the statement, or None."""
    tries: int = 0


@dataclass(slots=True)
class AnnouncingPeer:
    """The state of this node's statement requests to one neighbour."""

    delay_ns: Duration
    asked: dict[int, None] = field(default_factory=dict)
    """Tags that were requested from this neighbour and have not arrived yet."""
    ready: dict[int, None] = field(default_factory=dict)
    """Tags that can be requested from this neighbour.

    Entries that have since arrived or been requested elsewhere are skipped when dequeued.
    """
    deadline: Instant = 0


class WantList:
    """Schedules requests for missing statements, with timeouts and retries.

    Each statement is requested from only one neighbour at a time, however many announce it.
    """

    def __init__(self, local_health: LocalHealth | None = None) -> None:
        self._local_health = local_health or LocalHealth()
        self._wanted: dict[int, WantedStatement] = {}
        self._sources: dict[NodeId, AnnouncingPeer] = {}

    def __len__(self) -> int:
        return len(self._wanted)

    def add_peer(self, node: NodeId, delay_ns: Duration) -> None:
        self._sources[node] = AnnouncingPeer(delay_ns)

    def remove_peer(self, node: NodeId) -> None:
        """Forget a neighbour whose link is down, and reassign its requests to other neighbours."""
        self._sources.pop(node, None)
        for tag, wanted in list(self._wanted.items()):
            is_source = node in wanted.sources
            if is_source:
                wanted.sources.remove(node)
            if wanted.asked == node or (is_source and wanted.asked is None):
                self._offer_to_first(tag, wanted)

    def __contains__(self, tag: int) -> bool:
        return tag in self._wanted

    def announced(self, tag: int, sequence: int, node: NodeId) -> None:
        """Record that neighbour `node` has announced a statement that this node lacks."""
        source = self._sources.get(node)
        wanted = self._wanted.get(tag)
        if source is None or (wanted is None and len(self._wanted) >= WANTED_MAX):
            return
        if wanted is None:
            self._wanted[tag] = wanted = WantedStatement(sequence, [node])
        elif sequence > wanted.sequence:
            wanted.sequence = sequence
            wanted.sources = [node]
        elif sequence == wanted.sequence and node not in wanted.sources:
            wanted.sources.append(node)
        if wanted.asked is None:
            source.ready[tag] = None

    def received(self, tag: int, sequence: int, node: NodeId, now: Instant) -> Sequence[NodeId]:
        """Record that a statement has arrived from `node`; return the neighbours known to have it.

        If it answers a request, the deadline for that neighbour's other requests is extended.
        """
        wanted = self._wanted.get(tag)
        if wanted is None:
            return (node,)
        is_answer = wanted.asked == node
        if is_answer:
            source = self._sources[node]
            del source.asked[tag]
            self._extend_deadline(source, now)
        if sequence >= wanted.sequence:
            self._remove(tag, wanted)
        elif is_answer:
            self._retry_later(tag, wanted)
        return (node,) if sequence > wanted.sequence else (node, *wanted.sources)

    def next_deadline(self) -> Instant | None:
        if not self._wanted:
            return None
        return min((s.deadline for s in self._sources.values() if s.asked), default=None)

    def ask(self, now: Instant) -> dict[NodeId, list[int]]:
        """Return the tags to request now from each neighbour, including retries after timeouts."""
        for source in self._sources.values():
            if source.asked and source.deadline <= now:
                late = source.asked
                source.asked = {}
                for tag in late:
                    self._retry_later(tag, self._wanted[tag])
        requests = {}
        for node, source in self._sources.items():
            if source.ready and (tags := self._requests_for(node, source)):
                requests[node] = tags
                self._extend_deadline(source, now)
        return requests

    def _requests_for(self, node: NodeId, source: AnnouncingPeer) -> list[int]:
        """Assign unrequested tags to a neighbour that has them, up to `REQUESTED_MAX`
        outstanding.
        """
        tags: list[int] = []
        while source.ready and len(source.asked) < REQUESTED_MAX:
            tag = next(iter(source.ready))
            del source.ready[tag]
            wanted = self._wanted.get(tag)
            if wanted is not None and wanted.asked is None and node in wanted.sources:
                wanted.asked = node
                source.asked[tag] = None
                tags.append(tag)
        return tags

    def _extend_deadline(self, source: AnnouncingPeer, now: Instant) -> None:
        source.deadline = now + RESPONSE_NS * self._local_health.multiplier + 2 * source.delay_ns

    def _retry_later(self, tag: int, wanted: WantedStatement) -> None:
        """Retry a failed request with the next source, or give up after `TRIES_MAX` retries."""
        wanted.tries += 1
        if wanted.tries > TRIES_MAX:
            self._remove(tag, wanted)
            return
        if wanted.asked in wanted.sources:
            wanted.sources.remove(wanted.asked)
            wanted.sources.append(wanted.asked)
        self._offer_to_first(tag, wanted)

    def _offer_to_first(self, tag: int, wanted: WantedStatement) -> None:
        """Queue a statement to be requested from its first source, or drop it if it has
        none left.
        """
        wanted.asked = None
        if wanted.sources:
            self._sources[wanted.sources[0]].ready[tag] = None
        else:
            self._remove(tag, wanted)

    def _remove(self, tag: int, wanted: WantedStatement) -> None:
        del self._wanted[tag]
        if wanted.asked in self._sources:
            self._sources[wanted.asked].asked.pop(tag, None)
