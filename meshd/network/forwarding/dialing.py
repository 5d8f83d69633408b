"""Dialling policy: which end of a link dials, dial timeouts, and backoff after failures."""

from collections.abc import Container, Iterable, Iterator
from typing import Literal, TypeAlias

from meshd.base.waits import REAL_TIME, Backoff, Pace
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

DIAL_TIMEOUT_NS = 15 * SECOND
"""Mission time after which an unanswered dial counts as failed."""

DIAL_REAL_NS = 3 * SECOND
"""Lower bound of the dial timeout in real time, which applies when the mission clock runs fast."""

NOT_DIALLED_NS = 8 * SECOND
"""Time to wait for the other end to dial a planned link.

After that, this node reports the link as down and dials it itself.
"""

DIAL_BACKOFF = Backoff(500 * MILLISECOND, 8 * SECOND)
"""Delay before a failed dial is retried."""


UNTRUSTED_RETRY_NS = 60 * SECOND
"""Interval at which a node whose certificate is no longer valid is redialled.

Such a node has no links over which to announce a renewed certificate, so it has to be polled.
"""

SETUP_LIGHT_TIMES = 20
"""Upper bound of the number of one-way light times from a dial until its link is ready."""

Purpose: TypeAlias = Literal["seed", "optional"]
"""The reason for a dial whose failure says nothing about the peer.

A "seed" is dialled only to join the mesh. An "optional" dial is made outside a contact, and usually
fails.
"""


def dial_timeout_ns(pace: Pace) -> Duration:
    """Return the dial timeout in mission time."""
    return max(DIAL_TIMEOUT_NS, pace.stretch(DIAL_REAL_NS))


def light_allowance_ns(light_ns: Duration) -> Duration:
    """Return the extra time to add to dial and handshake timeouts on a very long link.

    Setting up a link takes 16 one-way light times. The fixed timeouts already cover a light time of
    200 ms, which reaches from the ground to beyond geostationary orbit.

    Args:
        light_ns: The one-way light time of the link.
    """
    return SETUP_LIGHT_TIMES * max(0, light_ns - 200 * MILLISECOND)


class DialRoles:
    """Decides which end of a planned link dials: normally the node with the lower id.

    The other end waits for a limited time and then dials too. The first node may be holding back
    for a reason that no longer applies, such as an expired certificate that has since been renewed.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._waits: dict[NodeId, Instant] = {}
        """Deadline by which each peer is expected to have dialled this node."""
        self._taken: dict[NodeId, None] = {}
        """Peers that missed their deadline to dial, so that this node dials them instead."""

    def we_dial(self, node: NodeId) -> bool:
        return self._me < node or node in self._taken

    def is_waiting(self, node: NodeId, now: Instant) -> bool:
        """Return whether the wait for a peer's dial has begun and is not over."""
        return self._waits.get(node, now) > now

    def take_over(self, node: NodeId, patience_ns: Duration, now: Instant) -> bool:
        """Take over dialling from a peer that has not dialled in time, and return whether it did
        so.

        The first call for a peer starts a wait of `patience_ns`. Calls return False until that wait
        has ended.
        """
        if self._waits.setdefault(node, now + patience_ns) > now:
            return False
        del self._waits[node]
        self._taken[node] = None
        return True

    def drop_ended_waits(self, now: Instant) -> None:
        """Discard the waits that ended while this node was dialling for another reason."""
        self._waits = {node: until for node, until in self._waits.items() if until > now}

    def retain(self, nodes: Container[NodeId]) -> None:
        """Discard the dialling state of every peer that is not in `nodes`."""
        for node in [node for node in (*self._waits, *self._taken) if node not in nodes]:
            self.forget(node)

    def forget(self, node: NodeId) -> None:
        """Restore the default dialling roles for a peer whose link is up or no longer needed."""
        self._waits.pop(node, None)
        self._taken.pop(node, None)

    def next_deadline(self) -> Instant | None:
        return min(self._waits.values(), default=None)


class DialBackoff:
    """Per-node exponential backoff for dialling: the delay doubles with each failure, up to a cap.

    Delays are in real time. Otherwise a fast clock would cause rapid retries that add to the very
    overload that made the dials fail.
    """

    def __init__(self, pace: Pace = REAL_TIME) -> None:
        self._pace = pace
        self._at: dict[NodeId, Instant] = {}
        self._failures: dict[NodeId, int] = {}

    def failed(self, node: NodeId, now: Instant, *, excluded: bool) -> None:
        """Record a failed dial or a lost link, and schedule the next attempt.

        Args:
            excluded: The link is ruled out for now by an invalid certificate or a duplicate key, so
                the retry comes after `UNTRUSTED_RETRY_NS` instead of the usual backoff.
        """
        failures = self._failures.get(node, 0)
        self._failures[node] = failures + 1
        wait_ns = UNTRUSTED_RETRY_NS if excluded else DIAL_BACKOFF.delay_ns(failures)
        self._at[node] = now + self._pace.stretch(wait_ns)

    def forget(self, node: NodeId) -> None:
        """Reset the backoff for a node, because its link is up or has been requested anew."""
        self._at.pop(node, None)
        self._failures.pop(node, None)

    def retain(self, nodes: Iterable[NodeId]) -> None:
        """Reset the backoff of every node that is not in `nodes`."""
        for node in self._at.keys() - nodes:
            self.forget(node)

    def is_waiting(self, node: NodeId, now: Instant) -> bool:
        return self._at.get(node, now) > now

    def items(self) -> Iterator[tuple[NodeId, Instant]]:
        """Iterate over (node, earliest time of the next dial) for the nodes that are backed off."""
        return iter(self._at.items())
