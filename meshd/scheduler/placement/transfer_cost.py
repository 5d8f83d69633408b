"""The cost of transferring shard inputs: their sizes and the backlog of the outgoing links."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from meshd.routing.route_cache import NOWHERE
from meshd.routing.router import Router
from meshd.scheduler.placement.candidates import CandidateTable
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.forecast import ASSUMED_RATE_BPS
from protocols.jobspec import Image, image_cids
from protocols.platforms import image_for
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

SIZES_MAX = 65_536
"""Maximum number of blob sizes remembered. The oldest is evicted, and then counts as size 0."""

HELD_LAYERS_MAX = 16_384
"""Maximum number of pairs of a node and an image layer that it is known to have."""


class TransferCosts:
    """Estimates how long it takes to send a shard's inputs from this node to each candidate.

    Each link sends its transfers one after another. This class covers only the first hop. The
    backlog of remote links is learned from the bids of probed nodes.
    """

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._sizes: dict[Cid, int] = {}
        self._held_layers: dict[tuple[NodeId, Cid], None] = {}
        """The image layers that nodes have used for this node's shards, least recent first."""
        self._delays = NOWHERE
        self._first_hops: dict[NodeId, NodeId | None] = {}
        """Cache of the next hop towards each node, valid until the router's delay table changes."""

    def set_size(self, cid: Cid, size_bytes: int) -> None:
        """Record the size of a blob that is stored on this node. A size of 0 is ignored."""
        if size_bytes:
            self._sizes.pop(cid, None)
            self._sizes[cid] = size_bytes
            if len(self._sizes) > SIZES_MAX:
                del self._sizes[next(iter(self._sizes))]

    def size_bytes(self, cids: Iterable[Cid | None]) -> int:
        """Return the total size of the given blobs. None and unknown blobs count as 0."""
        return sum(self._sizes.get(cid, 0) for cid in cids if cid is not None)

    def learn_layers(self, node: NodeId, image: Image) -> None:
        """Record that a node has run an image, and so has the layers for its platform."""
        for cid in image_cids(image_for(image, advertised_by(self._router, node))):
            self._held_layers.pop((node, cid), None)
            self._held_layers[node, cid] = None
            if len(self._held_layers) > HELD_LAYERS_MAX:
                del self._held_layers[next(iter(self._held_layers))]

    def lacking_bytes(self, node: NodeId, image: Image) -> int:
        """Return the size of the layers that a node must fetch from this one to run an image."""
        if node == self._me or not image:
            return 0
        cids = dict.fromkeys(image_cids(image_for(image, advertised_by(self._router, node))))
        return self.size_bytes(cid for cid in cids if (node, cid) not in self._held_layers)

    def layers_ns(self, node: NodeId, image: Image, now: Instant) -> Duration:
        """Return the time that the first hop needs to send the layers that a node lacks."""
        size_bytes = self.lacking_bytes(node, image)
        link = self._router.first_hop_to(node, now) if size_bytes else None
        ns_a_byte = 0.0 if link is None else self._router.link_load.byte_time_ns(link, now)
        return round(size_bytes * (ns_a_byte or 8 * SECOND / ASSUMED_RATE_BPS))

    def with_layers(self, table: CandidateTable, image: Image, now: Instant) -> CandidateTable:
        """Return the table with each candidate's start delayed by the layers that it lacks.

        A node fetches a layer once, so the delay does not grow with the number of its shards.
        """
        delays = np.array([self.layers_ns(node, image, now) for node in table.nodes], np.int64)
        spread_ns = int(np.ptp(delays)) if len(delays) else 0
        return table._replace(ready_ns=table.ready_ns + delays, layers_spread_ns=spread_ns)

    def with_link_costs(self, table: CandidateTable, now: Instant) -> CandidateTable:
        """Return the table with each candidate's outgoing link and its backlog and rate added."""
        first_hops = self._current_first_hops(now)
        for node in table.nodes:
            if node not in first_hops:
                first_hops[node] = self._router.first_hop_to(node, now)
        exits = [first_hops[node] for node in table.nodes]
        links = sorted({link for link in exits if link is not None})
        number: dict[NodeId | None, int] = {None: -1, **{link: i for i, link in enumerate(links)}}
        over = np.array([number[link] for link in exits], np.int64)
        load = self._router.link_load
        queues = [load.queue_ns(link, now) for link in links]
        byte_times = [load.byte_time_ns(link, now) for link in links]
        # Nodes that need no link have index -1, which selects the appended zero.
        return table._replace(
            over=over,
            queue_ns=np.array([*queues, 0], np.int64)[over],
            ns_a_byte=np.array([*byte_times, 0.0], np.float64)[over],
        )

    def _current_first_hops(self, now: Instant) -> dict[NodeId, NodeId | None]:
        delays = self._router.delays_from(self._me, now)
        if delays is not self._delays:  # the router creates a new table every second
            self._delays = delays
            self._first_hops = {}
        return self._first_hops
