"""Strict-priority scheduling of the large transfers that share a slow link of their source.

A shard can start only when its input is whole, so blobs should arrive one after another, and not
all at the end. Transfers are ranked by priority, and then first come, first served. The scheduler
is work-conserving: a transfer gets whatever capacity those ahead of it leave unused.
"""

import math
from dataclasses import dataclass, field, replace
from itertools import count
from typing import NamedTuple, TypeAlias

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import MULTIPATH
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import REUSE_NS, THIN_BPS, bottleneck_bps
from meshd.routing.router import Router
from protocols.blob import FetchState, Want, WantRun
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import MILLISECOND, SECOND, Cid, Instant, NodeId

TURN_NS = 50 * MILLISECOND
"""Transmission time from which a blob waits for its turn. Smaller ones are sent at once."""

BACKLOG_NS = 50 * MILLISECOND
"""Queueing delay at which a link counts as full. It is below the target of a requester's window."""

TURNS_MAX = 4_096
"""Maximum number of transfers whose rank is remembered. The oldest idle one is evicted."""

HELD_MAX = 8_192
"""Maximum number of piece requests that wait for their turn, with the smallest budget.

Further ones are served at once.
"""

Rank: TypeAlias = tuple[int, int]
"""A transfer's negated priority and its order of arrival. The lowest rank is served first."""


class SharedLink(NamedTuple):
    """The first link of a route, if it is the route's bottleneck."""

    neighbour: NodeId
    pieces: int
    """Number of unacknowledged pieces that fill the link: its bandwidth-delay product and more."""


def shared_link(
    router: Router, cluster: Cluster, me: NodeId, peer: NodeId, size: int, now: Instant
) -> SharedLink | None:
    """Return the link on which a blob for a peer takes turns, or None if it is sent at once.

    The link must have a planned rate that is not thin, and no later link may be slower.
    """
    if size <= CHUNK_BYTES_MAX or not cluster.geometry.names:
        return None
    route = router.predict(me, peer, now)
    if route is None or not route.hops or route.is_estimate or MULTIPATH.is_gap(route.wait_ns):
        return None
    first = replace(route, hops=route.hops[:1])
    rate_bps = bottleneck_bps(router, first)
    if rate_bps < THIN_BPS or transmission_ns(size, rate_bps) < TURN_NS:
        return None
    if bottleneck_bps(router, route) < rate_bps:
        return None
    full_bytes = rate_bps / 8 * (2 * first.travel_ns + BACKLOG_NS) / SECOND
    return SharedLink(first.hops[0].node, math.ceil(full_bytes / CHUNK_BYTES_MAX))


@dataclass(slots=True, eq=False)
class _Turn:
    """The transfer of one blob to one peer."""

    peer: NodeId
    rank: Rank
    link: SharedLink | None = None
    link_until: Instant = 0
    sending: int = 0
    """Number of pieces that have been released, and that the first hop has not acknowledged."""
    held: dict[int, Want] = field(default_factory=dict)
    """The requests that wait, each for one piece or run, by offset."""

    @property
    def neighbour(self) -> NodeId | None:
        return None if self.link is None else self.link.neighbour

    @property
    def is_idle(self) -> bool:
        return not self.held and not self.sending


class Turns:
    """Holds the piece requests of a transfer while better-ranked transfers fill its link."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster) -> None:
        self._me = me
        self._cluster = cluster
        self._router = router
        self._turns: dict[tuple[NodeId, Cid], _Turn] = {}
        self._arrivals = count()
        self._waiting: dict[_Turn, None] = {}
        self._sending: dict[_Turn, None] = {}
        self._held = 0
        self._held_max = cluster.directory.budget_of(me).scale(HELD_MAX)
        self.progress = 0
        """Number of pieces of ranked transfers that have left."""

    def arrival_of(self, peer: NodeId, cid: Cid) -> int | None:
        """Return the order of arrival of a transfer, or None if it is not known."""
        turn = self._turns.get((peer, cid))
        return None if turn is None else turn.rank[1]

    def hold(self, peer: NodeId, want: Want, size: int, now: Instant) -> bool:
        """Queue a request until `release` returns it, or return False if it need not wait."""
        if want.state is None or size <= CHUNK_BYTES_MAX or self._held >= self._held_max:
            return False
        turn = self._turn_of(peer, want.cid, want.state)
        turn.rank = (-want.state.priority, turn.rank[1])
        if now >= turn.link_until:
            turn.link = shared_link(self._router, self._cluster, self._me, peer, size, now)
            turn.link_until = now + REUSE_NS
        if turn.link is None and not turn.held:
            return False
        end = want.offset + want.length
        step = want.length if isinstance(want, WantRun) else CHUNK_BYTES_MAX
        for offset in range(want.offset, end, step):
            self._held += offset not in turn.held
            turn.held[offset] = type(want)(want.cid, offset, min(step, end - offset), want.avoid)
        self._waiting[turn] = None
        return True

    def is_next(self, peer: NodeId, want: Want) -> bool:
        """Return whether a request is for the first of its transfer's waiting pieces."""
        turn = self._turns.get((peer, want.cid))
        return turn is not None and next(iter(turn.held), None) == want.offset

    def release(self) -> tuple[NodeId, Want] | None:
        """Remove and return a request whose turn has come, or return None if all must wait."""
        heads: dict[NodeId | None, _Turn] = {}
        for turn in self._waiting:
            if turn.neighbour not in heads or turn.rank < heads[turn.neighbour].rank:
                heads[turn.neighbour] = turn
        head = next((turn for turn in heads.values() if not self._must_wait(turn)), None)
        if head is None:
            return None
        want = head.held.pop(next(iter(head.held)))
        self._held -= 1
        if not head.held:
            del self._waiting[head]
        return head.peer, want

    def on_queued(self, peer: NodeId, cid: Cid) -> None:
        """Count a piece that the server is about to send."""
        if (turn := self._turns.get((peer, cid))) is not None:
            turn.sending += 1
            self._sending[turn] = None

    def on_sent(self, peer: NodeId, cid: Cid, pieces: int) -> None:
        """Count pieces that the first hop has acknowledged, or that were lost."""
        if (turn := self._turns.get((peer, cid))) is not None and turn.sending:
            self.progress += pieces
            turn.sending = max(0, turn.sending - pieces)
            if not turn.sending:
                del self._sending[turn]

    def _must_wait(self, turn: _Turn) -> bool:
        if turn.link is None:
            return False
        rivals = [each for each in self._sending if each.neighbour == turn.neighbour]
        is_full = sum(each.sending for each in rivals) >= turn.link.pieces
        return is_full and any(each.rank < turn.rank for each in rivals)

    def _turn_of(self, peer: NodeId, cid: Cid, state: FetchState) -> _Turn:
        """Return the record of a transfer. A fetch that starts from nothing goes to the back."""
        turn = self._turns.get((peer, cid))
        if turn is not None and (state.size is not None or not turn.is_idle):
            return turn
        self._turns.pop((peer, cid), None)
        if len(self._turns) >= TURNS_MAX:
            idle = (key for key, each in self._turns.items() if each.is_idle)
            if (oldest := next(idle, None)) is not None:
                del self._turns[oldest]
        turn = self._turns[peer, cid] = _Turn(peer, (0, next(self._arrivals)))
        return turn
