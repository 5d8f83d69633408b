"""The cost of transferring shard inputs: their sizes and the backlog of the outgoing links."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from meshd.routing.route_cache import NOWHERE
from meshd.routing.router import Router
from meshd.scheduler.placement.candidates import CandidateTable
from protocols.types import Cid, Instant, NodeId

SIZES_MAX = 65_536
"""Maximum number of blob sizes remembered. The oldest is evicted, and then counts as size 0."""


class TransferCosts:
    """Estimates how long it takes to send a shard's inputs from this node to each candidate.

    Each link sends its transfers one after another. This class covers only the first hop. The
    backlog of remote links is learned from the bids of probed nodes.
    """

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._sizes: dict[Cid, int] = {}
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
