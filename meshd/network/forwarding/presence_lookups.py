"""Lookups of the presences that a source needs in order to choose how to protect its packets.

A node in a lattice knows only its neighbourhood. It looks up a far node or a site address with an
empty ping, whose reply carries the presence of the node that answers.
"""

from dataclasses import dataclass, field, replace

from meshd.cluster.cluster import Cluster
from meshd.core import PayloadOffered
from meshd.network.forwarding.echo import PING_PORT
from meshd.routing.peer_lookups import LOOKUP_LIFETIME_NS
from protocols.forward import PacketIds, addressed_site
from protocols.packet_labels import PacketLabel
from protocols.types import SECOND, Instant, NodeId

REPLY_WAIT_NS = SECOND
"""Time for which an unknown node may introduce itself by its own reply before it is looked up.

It is also the shortest interval between two lookups of one address.
"""

UNKNOWN_NODES_MAX = 1_024
"""Maximum number of unknown nodes whose lookups are pending. Others wait for a later packet."""

WAITING_MAX = 1_024
"""Maximum number of payloads that wait for the node at their site address to become known."""

WAITING_BYTES_MAX = 32 << 20
"""Maximum total size of the payloads that wait for the node at a site address."""


@dataclass(slots=True)
class _SiteLookup:
    """The payloads that wait for one site address, each with the time at which it was offered."""

    repeat_at: Instant = 0
    """Time from which a further payload causes another ping."""
    offers: list[tuple[Instant, PayloadOffered]] = field(default_factory=list)


class PresenceLookups:
    """Pings unknown destinations, and holds payloads for site addresses until those answer."""

    def __init__(self, me: NodeId, cluster: Cluster) -> None:
        self._cluster = cluster
        self._ids = PacketIds(me, PacketLabel.PRESENCE_LOOKUPS)
        self._patience_ns = cluster.pace.stretch(LOOKUP_LIFETIME_NS)
        self._unknown: dict[NodeId, Instant] = {}
        """The time at which each unknown node is looked up, in ascending order."""
        self._sites: dict[NodeId, _SiteLookup] = {}

    def next_deadline(self) -> Instant | None:
        if not self._unknown and not self._sites:
            return None
        times = [lookup.offers[0][0] + self._patience_ns for lookup in self._sites.values()]
        return min([*times, *self._unknown.values()])

    # --- unknown nodes ----------------------------------------------------------------------------

    def expect(self, node: NodeId, now: Instant) -> None:
        """Look up a node soon, unless its presence has arrived by then."""
        if len(self._unknown) < UNKNOWN_NODES_MAX:
            self._unknown.setdefault(node, now + self._cluster.pace.stretch(REPLY_WAIT_NS))

    def pings_due(self, now: Instant) -> list[PayloadOffered]:
        """Return a lookup of each expected node that is still unknown."""
        due = [node for node, at in self._unknown.items() if at <= now]
        for node in due:
            del self._unknown[node]
        return [
            self._ping(node, now) for node in due if node not in self._cluster.directory.members
        ]

    def _ping(self, address: NodeId, now: Instant) -> PayloadOffered:
        return PayloadOffered(self._ids.next(now), address, PING_PORT, b"", self._patience_ns)

    # --- site addresses ---------------------------------------------------------------------------

    def hold(self, offer: PayloadOffered, now: Instant) -> list[PayloadOffered] | None:
        """Keep a payload for a site address until the node at that site is known.

        Returns:
            What to send now, or None if there is no room. That is the payload with its new
                destination if the node is known already, and otherwise any lookup that is due.
        """
        if (node := self._node_at(offer.destination)) is not None:
            return [replace(offer, destination=node)]
        sizes = [len(each.payload) for one in self._sites.values() for _, each in one.offers]
        if len(sizes) >= WAITING_MAX or sum(sizes) + len(offer.payload) > WAITING_BYTES_MAX:
            return None
        lookup = self._sites.setdefault(offer.destination, _SiteLookup())
        lookup.offers.append((now, offer))
        if now < lookup.repeat_at:
            return []
        lookup.repeat_at = now + self._cluster.pace.stretch(REPLY_WAIT_NS)
        return [self._ping(offer.destination, now)]

    def release(self, now: Instant) -> list[PayloadOffered]:
        """Remove the payloads whose sites have answered, and address each to the node there."""
        nodes = {address: self._node_at(address) for address in self._sites}
        return [
            replace(offer, destination=node, lifetime_ns=max(0, at + offer.lifetime_ns - now))
            for address, node in nodes.items()
            if node is not None
            for at, offer in self._sites.pop(address).offers
        ]

    def abandon(self, now: Instant) -> list[PayloadOffered]:
        """Remove and return the payloads whose sites have not answered in time."""
        abandoned: list[PayloadOffered] = []
        for address, lookup in list(self._sites.items()):
            while lookup.offers and lookup.offers[0][0] + self._patience_ns <= now:
                abandoned.append(lookup.offers.pop(0)[1])
            if not lookup.offers:
                del self._sites[address]
        return abandoned

    def _node_at(self, address: NodeId) -> NodeId | None:
        site = addressed_site(address)
        return None if site is None else self._cluster.directory.node_at(site)
