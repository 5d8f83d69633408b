"""Referral of requesters to peers, so that a large blob crosses a slow link only once.

The server arranges the nodes that ask for a blob in a distribution tree, as a BitTorrent tracker
introduces peers. Its own children fetch from it, and every other node fetches from its parent.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from meshd.routing.blob_traffic import is_in_orbit
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import bottleneck_bps
from meshd.routing.router import Router
from meshd.routing.tolerances import PROMPT
from protocols.blob import FetchState
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.certificate import decode_certificate
from protocols.errors import ProtocolError
from protocols.types import MILLISECOND, Cid, Instant, NodeId

REFERRED_NS = 50 * MILLISECOND
"""Transmission time from which a blob is worth the round trip that a referral costs."""

SPEEDUP_MIN = 2
"""Factor by which a holder's route to the requester must be faster than the server's own."""

FANOUT = 32
"""Number of requesters that are referred to one holder before the next holder is used."""

HOLDERS_TESTED_MAX = 16
"""Maximum number of holders whose route is predicted for one request."""

TREES_MAX = 16_384
"""Maximum number of blobs whose distribution tree is remembered. The oldest is evicted."""

FETCHERS_MAX = 1_024
"""Maximum number of nodes in one tree. Further ones are referred, but get no children."""


@dataclass(slots=True)
class _Fetcher:
    """A node's place in the distribution tree of a blob."""

    parent: NodeId | None = None
    """The holder to which the node was referred, or None if it fetches from the server."""
    children: int = 0
    is_settled: bool = False
    """Whether the server has decided to serve the node, knowing the size of the blob."""


class Referrals:
    """Decides which requesters of a blob are served, and which are sent to another holder."""

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._trees: dict[Cid, dict[NodeId, _Fetcher]] = {}
        """The fetchers of each blob. Those that the server serves are in order of seniority."""

    def holder_for(
        self, peer: NodeId, cid: Cid, size: int | None, state: FetchState, now: Instant
    ) -> NodeId | None:
        """Record a request for a stored blob, and return the holder to refer it to, if any.

        Args:
            size: The size of the blob, or None if neither end knows it yet.
        """
        if size is not None and size <= PUSHED_BYTES_MAX:
            return None
        tree = self._tree_of(cid)
        fetcher = tree.get(peer) or _Fetcher()
        if fetcher.is_settled and state.size is not None:
            return None
        holder = None
        if size is not None and state.shunned is not None:
            holder = self._choose(tree, peer, size, state.shunned, now)
        if holder is not None and holder != fetcher.parent:
            tree[holder].children += 1
        if holder is None and fetcher.parent is not None:
            del tree[peer]  # It returns as the most junior of the served nodes.
        fetcher.parent = holder
        fetcher.is_settled = holder is None and size is not None
        if len(tree) < FETCHERS_MAX:
            tree[peer] = fetcher
        return holder

    def _tree_of(self, cid: Cid) -> dict[NodeId, _Fetcher]:
        if cid not in self._trees and len(self._trees) >= TREES_MAX:
            del self._trees[next(iter(self._trees))]
        return self._trees.setdefault(cid, {})

    def _choose(
        self,
        tree: dict[NodeId, _Fetcher],
        peer: NodeId,
        size: int,
        shunned: tuple[NodeId, ...],
        now: Instant,
    ) -> NodeId | None:
        router = self._router
        if tree.keys() <= {peer} or (not router.has_lasers and is_in_orbit(router.directory, peer)):
            return None
        own = router.predict(self._me, peer, now)
        own_bps = math.inf if own is None else bottleneck_bps(router, own)
        if transmission_ns(size, own_bps) < REFERRED_NS:
            return None
        unsuitable = {peer, *shunned}
        for holder in islice(self._holders(tree, peer, unsuitable), HOLDERS_TESTED_MAX):
            if self._is_better(holder, peer, own_bps, now):
                return holder
            unsuitable.add(holder)
        return None

    def _holders(
        self, tree: dict[NodeId, _Fetcher], peer: NodeId, unsuitable: set[NodeId]
    ) -> Iterator[NodeId]:
        """Yield the holders that have room, nearest to the root first, and then the full ones.

        A holder is skipped if it or an ancestor is suspected or in `unsuitable`, which may grow
        meanwhile. A node that is being served is referred only into the trees of its seniors, so
        two nodes are never referred to each other.
        """
        roots = [node for node, fetcher in tree.items() if fetcher.parent is None]
        seniors = roots[: roots.index(peer)] if peer in roots else roots
        recency = {root: -place for place, root in enumerate(seniors)}
        lines = [line for node in tree if (line := _line_of(tree, node))[-1] in recency]
        lines.sort(
            key=lambda line: (tree[line[0]].children // FANOUT, len(line), recency[line[-1]])
        )
        suspects = self._router.directory.suspects
        for line in lines:
            if not any(node in unsuitable or node in suspects for node in line):
                yield line[0]

    def _is_better(self, holder: NodeId, peer: NodeId, own_bps: float, now: Instant) -> bool:
        router = self._router
        operator = self._operator_of(peer)
        is_unknown = operator is None and self._operator_of(self._me) is not None
        if is_unknown or self._operator_of(holder) != operator:
            return False
        route = router.predict(holder, peer, now)
        if route is None or PROMPT.is_gap(route.wait_ns):
            return False
        return bottleneck_bps(router, route) >= SPEEDUP_MIN * own_bps

    def _operator_of(self, node: NodeId) -> str | None:
        """Return the operator in a node's certificate, or None if no certificate is known."""
        member = self._router.directory.members.get(node)
        if member is not None and member.presence.certificate is not None:
            with suppress(ProtocolError):
                return decode_certificate(member.presence.certificate).operator
        return None


def _line_of(tree: dict[NodeId, _Fetcher], node: NodeId) -> list[NodeId]:
    """Return a node and its ancestors, ending with the one that fetches from the server."""
    line = [node]
    while (parent := tree[line[-1]].parent) is not None:
        line.append(parent)
    return line
