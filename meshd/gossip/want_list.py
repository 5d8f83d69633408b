"""The statements that neighbours have announced and we lack, and which neighbour each is asked
of.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from protocols.types import MILLISECOND, Duration, Instant, NodeId

WANTED_MAX = 65_536
REQUESTED_MAX = 256
"""From one neighbour at a time: as many as a frame of records holds."""

RESPONSE_NS = 300 * MILLISECOND
"""A neighbour that sends nothing within this time and a round trip is asked last from then on."""

TRIES_MAX = 4
"""After these the next digest has to find it."""


@dataclass(slots=True)
class WantedStatement:
    sequence: int
    sources: list[NodeId]
    """The neighbours that hold it; the first is asked first."""
    asked: NodeId | None = None
    tries: int = 0


@dataclass(slots=True)
class AnnouncingPeer:
    """A neighbour: the tags asked of it and not sent yet, and those that it can be asked for."""

    delay_ns: Duration
    asked: dict[int, None] = field(default_factory=dict)
    ready: dict[int, None] = field(default_factory=dict)
    """May contain tags that have come, or were asked of another neighbour; these are skipped."""
    deadline: Instant = 0


class WantList:
    """Each statement is asked of one neighbour at a time, however many announce it."""

    def __init__(self) -> None:
        self._wanted: dict[int, WantedStatement] = {}
        self._sources: dict[NodeId, AnnouncingPeer] = {}

    def __len__(self) -> int:
        return len(self._wanted)

    def add_peer(self, node: NodeId, delay_ns: Duration) -> None:
        self._sources[node] = AnnouncingPeer(delay_ns)

    def remove_peer(self, node: NodeId) -> None:
        """Its link is gone: ask other neighbours for what it was asked."""
        self._sources.pop(node, None)
        for tag, wanted in list(self._wanted.items()):
            is_source = node in wanted.sources
            if is_source:
                wanted.sources.remove(node)
            if wanted.asked == node or (is_source and wanted.asked is None):
                self._offer_to_first(tag, wanted)

    def announced(self, tag: int, sequence: int, node: NodeId) -> None:
        """A neighbour announces a statement that we lack."""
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
        """A statement has come from a neighbour; returns the neighbours known to hold it.

        A neighbour that sends has more time for the rest.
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
        return min((s.deadline for s in self._sources.values() if s.asked), default=None)

    def ask(self, now: Instant) -> dict[NodeId, list[int]]:
        """The tags to ask for now, by neighbour."""
        for source in self._sources.values():
            if source.asked and source.deadline <= now:
                late = source.asked
                source.asked = {}
                for tag in late:
                    self._retry_later(tag, self._wanted[tag])
        requests = {
            node: self._requests_for(node, source) for node, source in self._sources.items()
        }
        for node, tags in requests.items():
            if tags:
                self._extend_deadline(self._sources[node], now)
        return {node: tags for node, tags in requests.items() if tags}

    def _requests_for(self, node: NodeId, source: AnnouncingPeer) -> list[int]:
        """Tags that this neighbour holds and no other was asked for, up to the bound."""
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
        source.deadline = now + RESPONSE_NS + 2 * source.delay_ns

    def _retry_later(self, tag: int, wanted: WantedStatement) -> None:
        """The neighbour did not send it: ask others, or the same one again later."""
        wanted.tries += 1
        if wanted.tries > TRIES_MAX:
            self._remove(tag, wanted)
            return
        if wanted.asked in wanted.sources:
            wanted.sources.remove(wanted.asked)
            wanted.sources.append(wanted.asked)
        self._offer_to_first(tag, wanted)

    def _offer_to_first(self, tag: int, wanted: WantedStatement) -> None:
        """Nothing is asked for it now: its first source may be."""
        wanted.asked = None
        if wanted.sources:
            self._sources[wanted.sources[0]].ready[tag] = None
        else:
            self._remove(tag, wanted)

    def _remove(self, tag: int, wanted: WantedStatement) -> None:
        del self._wanted[tag]
        if wanted.asked in self._sources:
            self._sources[wanted.asked].asked.pop(tag, None)
