"""Decides whether the route from a source is slow enough for packs.

The plan and the probes of thin links give most rates. A standing link of 1 Mb/s or more has none,
so the pieces that arrive over it are timed.
"""

import math
from dataclasses import dataclass

from meshd.network.blobs.sources import BlobSource
from meshd.routing.route_rates import link_rates_bps
from meshd.routing.router import Router
from protocols.blob import Chunk
from protocols.pack import PACKED_BPS_MAX
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

SAMPLE_NS = 250 * MILLISECOND
"""Time for which pieces must have been on their way before a route counts as slow."""

SAMPLE_BYTES = PACKED_BPS_MAX / 8 * SAMPLE_NS / SECOND
"""Amount of data from which a shorter sample shows that a route is fast."""

FIRST_TIMED_BYTES = range(32 << 10, 4 << 20)
"""The sizes of the blobs whose first piece is timed. A source first verifies a larger one."""

OPENING_NS = 20 * MILLISECOND
"""Time for which a source may work on a blob's first piece, which is not held against the route."""

SPEEDS_MAX = 1_024
"""Maximum number of sources whose rate is remembered. The oldest is forgotten first."""


@dataclass(slots=True)
class _Speed:
    """The rate of the latest complete sample from one source, and the sample in progress."""

    rate_bps: float = math.inf
    size_bytes: int = 0
    busy_ns: Duration = 0
    arrived_at: Instant = 0


class SourceSpeeds:
    """The rates of the routes from the nodes from which this node fetches."""

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._speeds: dict[NodeId, _Speed] = {}

    def slow_bps(self, source: BlobSource) -> int | None:
        """Return the rate from a source, or None if its route is not known to be slow."""
        rate_bps = source.rate_bps
        if rate_bps > PACKED_BPS_MAX and source.node in self._speeds:
            rate_bps = self._speeds[source.node].rate_bps
        return max(1, round(rate_bps)) if rate_bps <= PACKED_BPS_MAX else None

    def on_piece(self, source: BlobSource, piece: Chunk, asked_at: Instant, now: Instant) -> None:
        """Time a piece, which must not be the answer to a retry."""
        is_timed = piece.offset > 0 or piece.size in FIRST_TIMED_BYTES
        if source.rate_bps <= PACKED_BPS_MAX or not is_timed:
            return
        node = source.node
        speed = self._speeds.setdefault(node, _Speed())
        if len(self._speeds) > SPEEDS_MAX:
            del self._speeds[next(iter(self._speeds))]
        if asked_at >= speed.arrived_at:  # The route was idle, so its latency has passed too.
            asked_at += 2 * self._router.delays_from(self._me, now).get(node, 0)
        if not piece.offset:
            asked_at += OPENING_NS
        speed.busy_ns += max(0, now - max(asked_at, speed.arrived_at))
        speed.size_bytes += len(piece.data)
        speed.arrived_at = now
        if speed.size_bytes >= SAMPLE_BYTES or speed.busy_ns >= SAMPLE_NS:
            rate_bps = 8 * speed.size_bytes * SECOND / max(1, speed.busy_ns)
            is_slow = rate_bps <= PACKED_BPS_MAX and self._has_unrated_link(node, now)
            self._speeds[node] = _Speed(rate_bps if is_slow else math.inf, arrived_at=now)

    def _has_unrated_link(self, node: NodeId, now: Instant) -> bool:
        route = self._router.predict(node, self._me, now)
        return route is not None and math.inf in link_rates_bps(self._router, route)
