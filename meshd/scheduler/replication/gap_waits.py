"""Keeps a Raft member quiet and patient during the gaps that the contact plan predicts.

Raft retransmits until it gets an answer, and takes silence for failure. Across a predicted gap, one
message waits in the network's custody instead, and silence counts only once the gap is over.
A pass can also fail unexpectedly, so a member behind passes gets time for that to be reported.
"""

from collections.abc import Callable
from typing import NamedTuple

from meshd.scheduler.replication.state import HardState
from protocols.types import SECOND, Duration, Instant, NodeId

RECHECK_NS = 30 * SECOND
"""Longest time for which a member relies on a predicted gap, since a new link may end it early."""

WINDOW_SAMPLES = 6
"""Number of times within an election timeout at which a follower looks for a gap."""

GapTime = Callable[[NodeId, Instant], Duration]
"""A function that predicts how long an exchange with a node waits for contacts, or returns 0.

It takes the time at which the first message is sent, and includes the waits of the reply.
"""


class GapForecast(NamedTuple):
    """The predictions from which a member learns of the gaps towards another node at some time."""

    gap_ns: GapTime
    is_planned: Callable[[NodeId, Instant], bool]
    """Returns whether a gap at the given time is in the plan, and not due to failures."""
    grace_ns: Callable[[NodeId, Instant], Duration]
    """Returns for how long a pass may hide a node before `gap_ns` shows that, or 0."""


NO_GAPS = GapForecast(lambda node, at: 0, lambda node, at: True, lambda node, at: 0)
"""The forecast for a group in which no gap excuses a silent member."""


class GapWaits:
    """Tracks the messages of one Raft member that wait for a contact, at most one for each peer."""

    def __init__(self, forecast: GapForecast) -> None:
        self.grace_ns = forecast.grace_ns
        self._overdue_at: dict[NodeId, Instant] = {}
        """The time at which each leader's silence first lacked a gap that explains it."""
        self._requested_terms: dict[NodeId, int] = {}
        """The term for which each node last requested a vote or a pre-vote."""
        self._gap_ns = forecast.gap_ns
        self._is_planned = forecast.is_planned
        self._until: dict[NodeId, Instant] = {}

    def excused_until(self, node: NodeId) -> Instant:
        """Return the time before which a gap explains why a node has not answered, or 0."""
        return self._until.get(node, 0)

    def try_send(self, node: NodeId, now: Instant) -> bool:
        """Record a message to a node, unless an earlier one still waits for the same gap to end.

        Returns:
            Whether the message may be sent.
        """
        gap_ns = self._gap_ns(node, now)
        is_waiting = now < self.excused_until(node)
        if gap_ns and is_waiting:
            return False
        if gap_ns or is_waiting:
            self._until[node] = now + gap_ns
        return True

    def on_heard(self, node: NodeId) -> None:
        self._until.pop(node, None)
        self._overdue_at.pop(node, None)

    def on_vote_request(self, node: NodeId, term: int) -> None:
        self._requested_terms[node] = term

    def has_resigned(self, leader: NodeId, state: HardState) -> bool:
        """Return whether a leader runs for a later term, so that no heartbeat is worth a wait."""
        return self._requested_terms.get(leader, 0) > state.term

    def grace_end(self, node: NodeId, now: Instant) -> Instant:
        """Return until when to wait for the report of a gap towards a silent node, or 0."""
        grace_ns = self.grace_ns(node, now)
        return grace_ns and self._overdue_at.setdefault(node, now) + grace_ns

    def recent_gap_end(self, node: NodeId, window_ns: Duration, now: Instant) -> Instant:
        """Return the end of the latest planned gap towards a node in the past `window_ns`, or 0.

        The gap may still last. The window is sampled at `WINDOW_SAMPLES` even steps. Only a long
        gap renews the node's grace, because frequent short ones would do so for ever.
        """
        for at in range(now, now - window_ns, -window_ns // WINDOW_SAMPLES):
            if (gap_ns := self._gap_ns(node, at)) and self._is_planned(node, at):
                if gap_ns > RECHECK_NS:
                    self._overdue_at.pop(node, None)
                return at + gap_ns
        return 0
