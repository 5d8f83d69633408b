"""The contact that each planned link serves, which decides how long the link may stay open.

A link ends with its contact. The exception is a pass, which may last longer than predicted: its
link stays open if it answers a heartbeat that was sent after the predicted end.
"""

from collections.abc import Iterable, Mapping

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import Effect, SendFrame
from meshd.network.forwarding.clock_offsets import LinkClocks
from meshd.network.forwarding.handshake import Neighbour
from meshd.network.forwarding.passes import Passes
from meshd.routing.router import Router
from protocols.link import Heartbeat
from protocols.types import SECOND, Instant, LinkId, NodeId

EDGE_NS = 2 * SECOND
"""Tolerated clock skew between the two ends of a link at the start and end of a contact.

A link that goes down within this time of the contact's end is not treated as a failure.
"""


class LinkContacts:
    """Tracks whether each link serves a contact, is being probed, or has outlasted its contact."""

    def __init__(
        self, router: Router, cluster: Cluster, passes: Passes, clocks: LinkClocks
    ) -> None:
        self._router = router
        self._cluster = cluster
        self._passes = passes
        self._clocks = clocks
        self._contact_ends: dict[LinkId, Instant] = {}
        """The end of the contact that each link served when it was last looked at."""
        self._probed_at: dict[LinkId, Instant] = {}
        """The time at which a heartbeat asked whether a link still works after its contact."""

    def is_probed(self, link: LinkId) -> bool:
        """Return whether a link has yet to show that it outlasts its contact."""
        return link in self._probed_at

    def deadlines(self, links: Mapping[LinkId, Neighbour]) -> list[Instant]:
        """Return the times by which the probed links must have answered."""
        return [self._probe_due(links[link]) for link in self._probed_at]

    def begin(self, link: Neighbour, now: Instant) -> Instant | None:
        """Record that a link is ready, and return the end of its contact if it has one."""
        # A hello that was in flight when its contact ended does not show that the link outlasts it.
        opening_end = self._router.contact_end(link.node, link.opened_at)
        if contact_end := self._router.contact_end(link.node, now) or opening_end:
            self._contact_ends[link.link] = contact_end
        return contact_end

    def end(self, link: Neighbour, now: Instant) -> Instant:
        """Forget a link that is down, and return the end of its contact, or else `now`."""
        if self._probed_at.pop(link.link, None) is not None:
            self._passes.on_over(link.node, now)
        return self._contact_ends.pop(link.link, now)

    def on_new_sky(self, link: Neighbour, now: Instant) -> None:
        """Forget the contact of a link whose pass has only moved."""
        if link.link not in self._probed_at and self._passes.is_near(link.node, now):
            self._contact_ends.pop(link.link, None)

    def on_heartbeat_reply(self, link: LinkId, asked_at: Instant) -> bool:
        """Record a reply, and return whether it proves that the link outlasts its contact."""
        if link not in self._probed_at or asked_at < self._probed_at[link]:
            return False
        del self._probed_at[link], self._contact_ends[link]
        return True

    def probe(self, link: Neighbour, now: Instant) -> list[Effect]:
        """Ask whether the link of a pass still works, if its contact has just ended."""
        ended_at = self._contact_ends.get(link.link)
        if ended_at is None or ended_at > now or link.link in self._probed_at:
            return []
        margin = self._passes.margin(link.node, now)
        if margin is None or margin.is_early or margin.begin != ended_at:
            return []
        if not self._passes.bridges_gap(link.node, margin):
            return []
        self._probed_at[link.link] = now
        return [SendFrame(link.link, protocols.LINK.encode(Heartbeat(now)))]

    def is_covered(self, link: Neighbour, now: Instant) -> bool:
        """Return whether a link falls within a planned contact and should stay open.

        A link in a margin of its contact also counts if it has worked there, or is being probed.
        So does one that opened up to `EDGE_NS` before its contact, because the dialling node's
        clock may be ahead of ours, and a link to a node whose outage is about to begin, which
        routes avoid already, because that node may still have packets to pass on. The link of an
        earlier contact does not count, which a node still has if it stalled during the gap.
        """
        if link.link in self._probed_at:
            return now < self._probe_due(link) and not self._planned(link.node, now)
        if self._cluster.outages.is_closing(link.node, now) or self._clocks.defers_to_peer(link):
            return True
        if (contact := self._router.contact(link.node, now)) is not None:
            if contact.begin > self._contact_ends.get(link.link, now):
                return False
            self._contact_ends[link.link] = contact.finish
            return True
        if self._passes.margin(link.node, now) is not None:
            return link.link not in self._contact_ends
        early = link.opened_at + EDGE_NS > now and not self._planned(link.node, link.opened_at)
        return early and self._planned(link.node, now + EDGE_NS)

    def is_due(self, node: NodeId, since: Instant, now: Instant) -> bool:
        """Return whether the lack of a planned link to a node is a failure.

        It is if one contact has been open `since`, is not about to end, and is not a pass.
        """
        contact = self._router.contact(node, now)
        if contact is None or contact.finish - now <= self._cluster.pace.stretch(EDGE_NS):
            return False
        return contact.begin <= since and not self._passes.is_pass(node, now)

    def review_passes(
        self, open_sites: Iterable[int], ready: Mapping[NodeId, Neighbour], now: Instant
    ) -> list[Effect]:
        """Tell `Passes` which open contacts lack a link, and which ready links lack a contact."""
        sites = open_sites if self._router.own_contacts() else ()
        missing = []
        for node in map(self._cluster.directory.node_at, sites):
            if node is not None and node not in ready and self._router.contact(node, now):
                missing.append(node)
        extra = {}
        for node, link in ready.items():
            is_extra = link.link not in self._contact_ends and not link.standing
            if is_extra and (margin := self._passes.margin(node, now)) is not None:
                extra[node] = margin
        return self._passes.review(missing, extra, now)

    def _probe_due(self, link: Neighbour) -> Instant:
        return self._probed_at[link.link] + self._cluster.pace.stretch(EDGE_NS) + 2 * link.delay_ns

    def _planned(self, node: NodeId, now: Instant) -> bool:
        return self._router.contact_end(node, now) is not None
