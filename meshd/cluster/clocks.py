"""The offsets of other nodes' clocks, with which a node translates their times into its own.

Neighbours measure their offset with a round trip, as NTP does. A packet adds up the offsets of the
links that it crosses (see `forwarding/clock_offsets.py`), so a node also knows the offset of every
node that has sent it a packet. No clock is ever adjusted.
"""

from collections.abc import Iterable
from typing import NamedTuple

from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from protocols.bounds import NANOSECONDS_MAX
from protocols.forward import Hop
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

AGREEMENT_NS = 50 * MILLISECOND
"""Offset up to which two clocks count as equal, so that nothing is translated between them."""

CORRECTION_MAX_NS = CLOCK_TOLERANCE_NS + 5 * SECOND
"""Largest offset by which a time is translated: the tolerance, and a margin for measuring it.

Relays report offsets without proof, so this also bounds how far one can extend a packet's life.
"""

OFFSETS_MAX = 16_384
"""Maximum number of nodes whose clock offsets a node remembers. The least recent is evicted."""

ERRORS_MAX = 256
"""Maximum number of neighbours whose clock errors a node remembers. The least recent is evicted."""


class ClockError(NamedTuple):
    """The latest measurement of a neighbour whose clock is beyond the tolerance."""

    ahead_ns: Duration
    """Time by which this node's clock was ahead of the neighbour's."""
    at: Instant
    """The steady time of the measurement."""


def correction_ns(ahead_ns: Duration) -> Duration:
    """Return the part of a measured or reported clock offset by which times are translated."""
    if abs(ahead_ns) <= AGREEMENT_NS:
        return 0
    return max(-CORRECTION_MAX_NS, min(ahead_ns, CORRECTION_MAX_NS))


class ClockOffsets:
    """How far this node's clock is ahead of each other node's. An unknown offset counts as 0."""

    def __init__(self) -> None:
        self._ahead_ns: dict[NodeId, Duration] = {}
        self.errors: dict[NodeId, ClockError] = {}
        """The present and past neighbours whose clocks were beyond the tolerance when last seen."""

    def on_measured(self, node: NodeId, ahead_ns: Duration, steady: Instant) -> None:
        """Remember a neighbour's clock error, or forget it if the two clocks agree."""
        self.errors.pop(node, None)
        if abs(ahead_ns) > CORRECTION_MAX_NS:
            self.errors[node] = ClockError(ahead_ns, steady)
            if len(self.errors) > ERRORS_MAX:
                del self.errors[next(iter(self.errors))]

    def ahead_ns(self, node: NodeId) -> Duration:
        return self._ahead_ns.get(node, 0)

    def differs_along(self, hops: Iterable[Hop]) -> bool:
        """Return whether a packet has visited a node whose clock is known to differ from ours."""
        return bool(self._ahead_ns) and any(hop.node in self._ahead_ns for hop in hops)

    def extremes_ns(self) -> tuple[Duration, Duration]:
        """Return the most by which this node's clock is behind any other, and ahead of any."""
        offsets = (0, *self._ahead_ns.values())
        return -min(offsets), max(offsets)

    def local_time(self, node: NodeId, at: Instant) -> Instant:
        """Return what this node's clock shows when that of `node` shows `at`. 0 stays 0."""
        return at and min(max(1, at + self.ahead_ns(node)), NANOSECONDS_MAX)

    def learn(self, node: NodeId, ahead_ns: Duration) -> None:
        """Replace the offset of a node's clock with a newer measurement."""
        self._ahead_ns.pop(node, None)
        if ahead_ns and (ahead_ns := correction_ns(ahead_ns)):
            self._ahead_ns[node] = ahead_ns
            if len(self._ahead_ns) > OFFSETS_MAX:
                del self._ahead_ns[next(iter(self._ahead_ns))]
