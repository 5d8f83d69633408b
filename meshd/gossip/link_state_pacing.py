"""How long link states may wait at each hop: news of a lost path goes on first.

A link state that only adds a path to a node that has one already waits longest. That keeps most of
them out of the frames while a large mesh starts.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import NamedTuple

from meshd.gossip.peer import ADDED_NS, CLOSED_NS, RELAY_NS
from protocols.record import Body, LinkState, SuspicionReport
from protocols.tag import tag_of
from protocols.types import Duration, NodeId


class _Links(NamedTuple):
    peers: frozenset[int]
    down: tuple[int, ...]


_NO_LINKS = _Links(frozenset(), ())


class LinkChange(Enum):
    """What a link state changes for distant nodes."""

    CLOSED = "a link is gone"
    OPENED = "a node without any link has one"
    ADDED = "a node has one more link, or the other end confirms one"


WAITS_NS = {LinkChange.CLOSED: CLOSED_NS, LinkChange.OPENED: RELAY_NS, LinkChange.ADDED: ADDED_NS}


class LinkStatePacing:
    """The published links of every node, by tag, and how many nodes have a link to each."""

    def __init__(self) -> None:
        self._links: dict[int, _Links] = {}
        self._references: Counter[int] = Counter()

    def delay_for(self, author: NodeId, body: Body) -> Duration:
        """Take a new statement; returns how long it may wait for others to share a frame."""
        if isinstance(body, LinkState):
            return WAITS_NS[self.change(author, body)]
        return CLOSED_NS if isinstance(body, SuspicionReport) else RELAY_NS

    def change(self, author: NodeId, state: LinkState | None) -> LinkChange:
        """Replace the links of an author (None: unknown).

        A lost link counts as closed only at the first of its two ends to report it.
        """
        author_tag = tag_of(author)
        old = self._links.pop(author_tag, _NO_LINKS)
        new = _NO_LINKS
        if state is not None:
            new = self._links[author_tag] = _Links(
                frozenset(e.peer for e in state.standing), state.down
            )
        came = new.peers - old.peers
        gone = old.peers - new.peers
        opened = any(peer not in self._references for peer in came)
        self._references.update(came)
        for peer in sorted(gone):
            self._references[peer] -= 1
            if not self._references[peer]:
                del self._references[peer]
        if any(author_tag in self._links.get(peer, _NO_LINKS).peers for peer in gone) or any(
            peer not in old.down for peer in new.down
        ):
            return LinkChange.CLOSED
        return LinkChange.OPENED if opened or old.down != new.down else LinkChange.ADDED
