"""How large the inputs of shards are, and how busy the links that they leave this node by."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from meshd.placement.candidates import CandidateTable
from meshd.routing.route_cache import NOWHERE
from meshd.routing.router import Router
from protocols.types import Cid, Instant, NodeId

SIZES_MAX = 65_536
"""Blobs whose sizes are remembered; the oldest are forgotten, and count nothing."""


class TransferCosts:
    """Inputs are fetched from this node, and a link carries one after the other. Links beyond those
    of this node are known from the bids of probed nodes.
    """

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._sizes: dict[Cid, int] = {}
        self._delays = NOWHERE
        self._first_hops: dict[NodeId, NodeId | None] = {}
        """By node, the neighbour on the way there, for as long as these delays hold."""

    def set_size(self, cid: Cid, size_bytes: int) -> None:
        """A blob has come here, and is so large."""
        if size_bytes:
            self._sizes.pop(cid, None)
            self._sizes[cid] = size_bytes
            if len(self._sizes) > SIZES_MAX:
                del self._sizes[next(iter(self._sizes))]

    def size_bytes(self, cids: Iterable[Cid | None]) -> int:
        """Of all these blobs, as far as their sizes are known."""
        return sum(self._sizes.get(cid, 0) for cid in cids if cid is not None)

    def with_link_costs(self, table: CandidateTable, now: Instant) -> CandidateTable:
        """The same candidates, with the links that their inputs leave by."""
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
        # The last entry is that of nodes without a link: their number is -1.
        return table._replace(
            over=over,
            queue_ns=np.array([*queues, 0], np.int64)[over],
            ns_a_byte=np.array([*byte_times, 0.0], np.float64)[over],
        )

    def _current_first_hops(self, now: Instant) -> dict[NodeId, NodeId | None]:
        delays = self._router.delays_from(self._me, now)
        if delays is not self._delays:  # a router makes new ones each second
            self._delays = delays
            self._first_hops = {}
        return self._first_hops
