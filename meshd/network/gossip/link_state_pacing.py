"""Pacing of link-state gossip: the more urgent a change, the sooner each hop relays it.

News of a lost link is relayed first. An update that only adds a link to an already connected node
waits longest, so that most such updates are superseded before they are sent while a large mesh
starts up.
"""

from collections import Counter
from enum import Enum
from typing import NamedTuple

from meshd.network.gossip.peer import ADDED_NS, CLOSED_NS, RELAY_NS
from protocols.record import Body, LinkState, PassReport, SuspicionReport
from protocols.tag import tag_of
from protocols.types import Duration, NodeId


class _Links(NamedTuple):
    """One node's published link state: its standing links that are up and planned links that are
    down.
    """

    peers: frozenset[int]
    down: tuple[int, ...]


_NO_LINKS = _Links(frozenset(), ())
"""The link state assumed for a node that has not published one."""


class LinkChange(Enum):
    """The effect of a link-state update on connectivity, which determines how soon it is
    relayed.
    """

    CLOSED = "a link is gone"
    OPENED = "a node without any link has one"
    ADDED = "a node has one more link, or the other end confirms one"


WAITS_NS = {LinkChange.CLOSED: CLOSED_NS, LinkChange.OPENED: RELAY_NS, LinkChange.ADDED: ADDED_NS}
"""Time that each kind of link-state change may wait at a hop before it is relayed."""


class LinkStatePacing:
    """Classifies link-state updates by urgency.

    To do so it tracks the links that each node has published, and how many nodes report a link to
    each node.
    """

    def __init__(self) -> None:
        self._links: dict[int, _Links] = {}
        self._references: Counter[int] = Counter()

    def delay_for(self, author: NodeId, body: Body) -> Duration:
        """Record a new statement and return how long it may wait to be batched with others."""
        if isinstance(body, LinkState):
            return WAITS_NS[self.change(author, body)]
        return CLOSED_NS if isinstance(body, SuspicionReport | PassReport) else RELAY_NS

    def change(self, author: NodeId, state: LinkState | None) -> LinkChange:
        """Replace the recorded link state of `author` and return what kind of change that is.

        A lost standing link counts as `CLOSED` only for the first of its two ends to report it.
        Routes enter a node only by the links that it lists itself, so a new link counts as `OPENED`
        if the node's previous link state has no link left that its other end does not deny.

        Args:
            state: The new link state, or None to forget the author's links.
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
        if came and old is not _NO_LINKS:
            opened = opened or all(self._denies(peer, author_tag) for peer in old.peers)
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

    def _denies(self, node: int, peer: int) -> bool:
        """Return whether the node with the tag `node` has a link state that lacks `peer`."""
        return node in self._links and peer not in self._links[node].peers
