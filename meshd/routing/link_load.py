"""Tracks the backlog of announced transfers on each link of this node.

A packet may carry a `TransferHint`, which announces how many bytes its destination is about to
fetch from its source. Each node on the path adds those bytes to the backlog of the outgoing link,
and records the longest earlier backlog so far in the hint. A job's coordinator thus learns how
congested the path is, including the traffic of other nodes.
"""

from collections.abc import Callable

from msgspec.structs import replace

from meshd.orbits.contacts.plan import Contact
from protocols.forward import TransferHint
from protocols.types import SECOND, Duration, Instant, NodeId

AHEAD_MAX_NS = 600 * SECOND
"""Upper limit on a link's backlog, however many bytes packets announce."""


class LinkLoad:
    """The backlog of each link, modelled as a FIFO queue that drains at the link's planned rate."""

    def __init__(self, contact: Callable[[NodeId, Instant], Contact | None]) -> None:
        self._contact = contact
        self._free_at: dict[NodeId, Instant] = {}
        """Instant at which the link to each neighbour will have sent all announced transfers."""
        self.awaited_bytes: Callable[[NodeId, int, Instant], int] = lambda source, priority, at: 0
        """A function that returns how many bytes of at least some priority this node will fetch
        from a source in the pass that begins at an instant. A further fetch waits behind them.
        """
        self.on_sent: Callable[[NodeId, int, Instant], None] = lambda node, size_bytes, now: None
        """A function to call when a piece of a blob has left for a node, with the piece's size."""

    def queue_ns(self, neighbour: NodeId, now: Instant) -> Duration:
        """Return the time that the link to a neighbour needs to send its announced transfers."""
        return max(0, self._free_at.get(neighbour, now) - now)

    def longest_ns(self, now: Instant) -> Duration:
        """Return the longest backlog of any link of this node, or 0 if all are idle."""
        return max((at - now for at in self._free_at.values() if at > now), default=0)

    def byte_time_ns(self, neighbour: NodeId, now: Instant) -> float:
        """Return the time needed to send one byte to a neighbour.

        The result is 0 if no planned contact is open, because the rate is then unknown.
        """
        contact = self._contact(neighbour, now)
        return 0.0 if contact is None else 8 * SECOND / contact.rate_bps

    def withdraw(self, neighbour: NodeId, size_bytes: int, now: Instant) -> None:
        """Take announced bytes off a link's backlog, because they will not be sent."""
        if neighbour in self._free_at:
            self._free_at[neighbour] -= round(size_bytes * self.byte_time_ns(neighbour, now))

    def announce(self, hint: TransferHint, neighbour: NodeId, now: Instant) -> TransferHint:
        """Add the transfer that an outgoing packet announces to the backlog of its link.

        Returns:
            The hint to forward. Its `behind_ns` is raised to this link's earlier backlog, if that
                is longer.
        """
        queue_ns = self.queue_ns(neighbour, now)
        if hint.size_bytes:
            busy_ns = queue_ns + round(hint.size_bytes * self.byte_time_ns(neighbour, now))
            self._free_at = {node: at for node, at in self._free_at.items() if at > now}
            self._free_at[neighbour] = now + min(busy_ns, AHEAD_MAX_NS)
        return replace(hint, behind_ns=max(hint.behind_ns, queue_ns))
