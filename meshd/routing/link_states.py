"""The links that differ from their prediction: standing links, and planned links that are down.

Each node gossips its own as a `LinkState`. A node trusts what it has seen of its own links over any
statement about them, because gossip may still carry one from before its restart.

A node that loses its last link cannot withdraw its report of it. As in OSPF's two-way check
(RFC 2328, section 16.1), a standing link therefore counts only while neither end denies it.
"""

from collections.abc import Callable

from msgspec.structs import replace

from meshd.core import LinkLost, LinkReady, Publish
from protocols.bounds import STANDING_MAX
from protocols.record import LinkState, StandingLink
from protocols.tag import tag_of
from protocols.types import HOUR, Instant, LinkId, NodeId

LINK_STATE_TTL_NS = 24 * HOUR
"""Lifetime of the gossiped statement that lists a node's standing and failed links."""


class LinkStates:
    """The link states of all nodes, as one node knows them.

    A planned link counts as down from its unexpected loss until it returns or its contact ends.

    Args:
        contact_end: Returns when the contact with a neighbour that is open at a given time ends.
    """

    def __init__(
        self, me: NodeId, contact_end: Callable[[NodeId, Instant], Instant | None]
    ) -> None:
        self._me = me
        self._contact_end = contact_end
        self.reported: dict[NodeId, LinkState] = {}
        """The latest link state that each node has published."""
        self.standing: dict[NodeId, StandingLink] = {}
        """This node's standing (unplanned) links, by neighbour."""
        self._link_ids: dict[NodeId, LinkId] = {}
        self.down: dict[NodeId, Instant] = {}
        """Neighbours whose planned link has failed, each with the end of its current contact."""

    @property
    def own(self) -> LinkState:
        """The link state of this node."""
        standing = tuple(self.standing[node] for node in sorted(self.standing))
        down = tuple(tag_of(node) for node in sorted(self.down)[:STANDING_MAX])
        return LinkState(standing[:STANDING_MAX], down)

    def by_node(self) -> dict[NodeId, LinkState]:
        """Return the link state of every node that has one, including this node."""
        return {**self.reported, self._me: self.own}

    def undenied(self) -> dict[NodeId, tuple[StandingLink, ...]]:
        """Return the standing links that routes may use, for each node that has any.

        A peer denies a link if its link state lacks it. A peer denies nothing if its link state is
        unknown, or is so long that it may have been truncated. This node's own links always count.
        """
        states = self.by_node()
        listed = {
            tag_of(node): {link.peer for link in state.standing}
            for node, state in states.items()
            if len(state.standing) < STANDING_MAX
        }
        listed[tag_of(self._me)] = {link.peer for link in self.standing.values()}

        def counts(node: NodeId, link: StandingLink) -> bool:
            return node == self._me or link.peer not in listed or tag_of(node) in listed[link.peer]

        return {
            node: links
            for node, state in states.items()
            if (links := tuple(link for link in state.standing if counts(node, link)))
        }

    def of(self, node: NodeId) -> LinkState | None:
        """Return the link state of one node, or None if it has reported none."""
        return self.own if node == self._me else self.reported.get(node)

    def mentions(self, node: NodeId) -> bool:
        """Return whether any node reports a standing or a failed link to `node`."""
        tag = tag_of(node)
        return any(
            tag in state.down or any(link.peer == tag for link in state.standing)
            for state in self.reported.values()
        )

    def publish(self) -> Publish:
        """Return the effect that gossips this node's link state."""
        return Publish(self.own, LINK_STATE_TTL_NS)

    def on_link(self, event: LinkReady | LinkLost, now: Instant) -> bool:
        """Record that a link came up or went down, and return whether that is news to others."""
        node = event.node
        before = (self.standing.get(node), self.down.get(node))
        was_standing = (node, event.link) in self._link_ids.items()
        if isinstance(event, LinkReady):
            self.down.pop(node, None)
            if not event.planned:
                self._link_ids[node] = event.link
                self.standing[node] = StandingLink(tag_of(node), event.delay_ns, event.thin_bps)
            elif node in self.standing:  # A planned link takes over, or a new sky has a contact.
                del self._link_ids[node], self.standing[node]
        else:
            if event.expected and was_standing:
                self._withdraw_link_from(node)
            self._link_ids.pop(node, None)
            self.standing.pop(node, None)
            if not event.expected and (end := self._contact_end(node, now)) is not None:
                self.down[node] = end
        return before != (self.standing.get(node), self.down.get(node))

    def _withdraw_link_from(self, node: NodeId) -> None:
        """Drop a neighbour's end of an unforeseen pass, which it cannot withdraw across the gap."""
        if (state := self.reported.get(node)) is not None:
            others = tuple(link for link in state.standing if link.peer != tag_of(self._me))
            self.reported[node] = replace(state, standing=others)

    def on_new_sky(self, now: Instant) -> None:
        """Look up the contacts of the failed links again."""
        self.down = {node: self._contact_end(node, now) or now for node in self.down}

    def forget_ended(self, now: Instant) -> bool:
        """Forget the failed links whose contacts have ended, and return whether there were any."""
        ended = [node for node, until in self.down.items() if until <= now]
        for node in ended:
            del self.down[node]
        return bool(ended)
