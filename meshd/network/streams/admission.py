"""At-most-once admission of streams with tickets, which work like TCP Fast Open's cookies.

An opener retransmits its first bytes until it hears from the receiver, and the mesh may delay them.
A receiver that has forgotten the stream, for example in a restart, must not accept them again. It
therefore accepts a stream only with a *ticket* that it has issued, and only while it remembers
every stream that it has admitted since then. Nothing is stored, and no clocks are compared.
"""

from collections import OrderedDict
from typing import NamedTuple

from protocols.stream import Reset
from protocols.types import Duration, Instant, NodeId

ENDED_MAX = 4_096
"""Number of closed streams remembered as tombstones. Forgetting one voids the older tickets."""


class _Admitted(NamedTuple):
    """The time of a stream's admission, and the newest ticket that had been issued by then."""

    ticket: int
    at: Instant


class Admission:
    """Decides which streams a daemon accepts, and remembers the streams that have ended.

    Tickets count up from a random number, like TCP's initial sequence numbers, so those of another
    incarnation are invalid.

    Args:
        entropy: A random number of 62 bits that is new at each start of the daemon.
        started_at: The real time at which the daemon started.
    """

    def __init__(self, entropy: int, started_at: Instant) -> None:
        self.ticket = entropy // 2 + 1
        """The ticket that openers are given now. It is valid for any number of streams."""
        self._oldest_valid = self.ticket
        self._remembers_from = started_at
        self._admitted: dict[tuple[NodeId, int], _Admitted] = {}
        self._ended: OrderedDict[tuple[NodeId, int], Reset] = OrderedDict()

    def is_valid(self, ticket: int) -> bool:
        """Return whether every stream that was ever admitted with this ticket is still known."""
        return self._oldest_valid <= ticket <= self.ticket

    def memory_ns(self, now: Instant) -> Duration:
        """Return the length of the period until now of which no admitted stream is forgotten."""
        return now - self._remembers_from

    def final_reset(self, node: NodeId, stream: int) -> Reset | None:
        """Return the tombstone of a stream that has ended, or None if there is none."""
        return self._ended.get((node, stream))

    def on_admitted(self, node: NodeId, stream: int, now: Instant) -> None:
        """Record that a stream which another node has opened was accepted."""
        self._admitted[node, stream] = _Admitted(self.ticket, now)
        self.ticket += 1

    def on_ended(self, node: NodeId, final_reset: Reset) -> None:
        """Store a stream's tombstone, and forget the oldest one if there are too many."""
        self._ended[node, final_reset.stream] = final_reset
        if len(self._ended) <= ENDED_MAX:
            return
        oldest, _ = self._ended.popitem(last=False)
        if (forgotten := self._admitted.pop(oldest, None)) is not None:
            self._oldest_valid = max(self._oldest_valid, forgotten.ticket + 1)
            self._remembers_from = max(self._remembers_from, forgotten.at)


def may_reopen(age_ns: Duration, memory_ns: Duration) -> bool:
    """Return whether a stream whose ticket was refused is certain never to have been accepted.

    That is so if the receiver's memory reaches back to before the stream was opened. The two
    durations come from different clocks, whose rates may differ by up to 1%.

    Args:
        age_ns: The age of the stream when the refusal arrived.
        memory_ns: The receiver's `Admission.memory_ns` when it refused.
    """
    return age_ns + age_ns // 100 < memory_ns
