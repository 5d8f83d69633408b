"""A model of SWIM with memberlist's defaults, as a baseline for meshd's failure detection.

It shares no protocol code with meshd. It follows the protocol of Das, Gupta and Motivala with the
parameters of hashicorp/memberlist's `DefaultLANConfig`, but without Lifeguard and the TCP fallback
ping. A message takes the propagation delay of the shortest path, and is lost at random or if there
is no path. A paused receiver handles its messages when it resumes. Unlike meshd, SWIM does not know
about scheduled gaps between contacts.
"""

import heapq
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Literal, TypeAlias

from protocols.types import MILLISECOND, SECOND, Duration, Instant

PROBE_NS = SECOND
"""Interval at which each SWIM member probes another member (memberlist's `ProbeInterval`)."""

TIMEOUT_NS = 500 * MILLISECOND
"""Time to wait for an ack before probing indirectly (memberlist's `ProbeTimeout`)."""

INDIRECT = 3
"""Number of members asked to probe a target that has not acked (memberlist's `IndirectChecks`)."""

GOSSIP_NS = 200 * MILLISECOND
"""Interval at which a member gossips its pending updates (memberlist's `GossipInterval`)."""

FANOUT = 3
"""Number of random members contacted in each gossip round (memberlist's `GossipNodes`)."""

RETRANSMIT_MULT = 4
"""Multiplier for how often an update is gossiped: this times ceil(log10(members + 1))."""

SUSPICION_MULT = 4
"""Multiplier for the suspicion timeout: this times max(1, log10(members)) probe intervals."""

HEADER_BYTES = 28 + 4
"""Overhead per message: 28 bytes of IP and UDP headers, and 4 of compound message framing."""

PING_BYTES = 40
"""Assumed payload size of a SWIM ping, indirect ping request or ack."""

UPDATE_BYTES = 60
"""Assumed size of one membership update in a gossip message."""

SwimState: TypeAlias = Literal["alive", "suspect", "dead"]
SwimUpdate: TypeAlias = tuple[SwimState, int, int]
"""A gossiped claim about a member, as (state, member index, incarnation number)."""

PathDelay: TypeAlias = Callable[[int, int, Instant], Duration | None]
"""A function that returns the one-way delay between two members at a time, or None if no path."""

_RANK = {"alive": 0, "suspect": 1, "dead": 2}
"""Precedence of member states. At the same incarnation, the higher rank overrides the lower."""


@dataclass(slots=True)
class SwimMember:
    """The protocol state of one member of a simulated SWIM group."""

    incarnation: int = 0
    known: dict[int, tuple[SwimState, int]] = field(default_factory=dict)
    """State and incarnation of other members. Those not listed are alive at incarnation 0."""
    queue: dict[int, tuple[SwimUpdate, int]] = field(default_factory=dict)
    """Updates waiting to be gossiped and their remaining transmissions, keyed by subject."""
    order: list[int] = field(default_factory=list)
    """Members that have not been probed yet in the current round, in shuffled order."""
    paused_until: Instant = 0
    acked: set[int] = field(default_factory=set)
    """Sequence numbers of this member's probes that have been acknowledged."""


class SwimGroup:
    """A discrete-event simulation of a SWIM group, with its own clock that starts at 0.

    Args:
        count: The number of members, which are identified by index.
        delay: The one-way delay between two members at a given time.
        loss: The probability that a message is lost.
    """

    def __init__(self, count: int, delay: PathDelay, loss: float, rng: Random) -> None:
        self.now: Instant = 0
        self.sent_bytes = 0
        self.deaths: list[tuple[Instant, int, int]] = []
        """Every time that a member marked another as dead, as (time, observer, dead member)."""
        self.members = [SwimMember() for _ in range(count)]
        self._delay = delay
        self._loss = loss
        self._rng = rng
        self._queue: list[tuple[Instant, int, Callable[..., None], tuple[Any, ...]]] = []
        self._number = self._probe = 0
        self.suspicion_ns = round(SUSPICION_MULT * max(1.0, math.log10(count)) * PROBE_NS)
        """Time that a suspected member has to refute the suspicion before it is declared dead."""
        self._transmits = RETRANSMIT_MULT * math.ceil(math.log10(count + 1))
        for member in range(count):
            self._at(rng.randrange(PROBE_NS), self._probes, member)
            self._at(rng.randrange(GOSSIP_NS), self._gossips, member)

    def run_until(self, instant: Instant) -> None:
        """Process all events up to and including `instant`, and advance the clock to it."""
        while self._queue and self._queue[0][0] <= instant:
            self.now, _, action, given = heapq.heappop(self._queue)
            action(*given)
        self.now = instant

    def pause(self, member: int, until: Instant) -> None:
        """Freeze a member until time `until`. It then handles overdue timers before queued
        messages.
        """
        self.members[member].paused_until = until

    # --- time and messages ----------------------------------------------------------------------

    def _at(self, instant: Instant, action: Callable[..., None], *given: Any) -> None:
        self._number += 1
        heapq.heappush(self._queue, (instant, self._number, action, given))

    def _timer(
        self, member: int, instant: Instant, action: Callable[..., None], *given: Any
    ) -> None:
        self._at(instant, self._fire_timer, member, action, given)

    def _fire_timer(self, member: int, action: Callable[..., None], given: tuple[Any, ...]) -> None:
        until = self.members[member].paused_until
        if until > self.now:
            self._at(until, action, *given)
        else:
            action(*given)

    def _send(self, a: int, b: int, size: int, action: Callable[..., None], *given: Any) -> None:
        self.sent_bytes += size + HEADER_BYTES
        delay = self._delay(a, b, self.now)
        if delay is not None and self._rng.random() >= self._loss:
            self._at(self.now + delay, self._arrive, b, action, given)

    def _arrive(self, member: int, action: Callable[..., None], given: tuple[Any, ...]) -> None:
        until = self.members[member].paused_until
        if until > self.now:
            self._at(until + MILLISECOND, action, *given)
        else:
            action(*given)

    # --- probes ---------------------------------------------------------------------------------

    def _probes(self, me: int) -> None:
        self._timer(me, self.now + PROBE_NS, self._probes, me)
        target = self._next(me)
        if target is None:
            return
        self._probe += 1
        number = self._probe
        self._send(me, target, PING_BYTES, self._pinged, target, me, me, number)
        self._timer(me, self.now + TIMEOUT_NS, self._probe_indirectly, me, target, number)
        self._timer(me, self.now + PROBE_NS - 1, self._conclude, me, target, number)

    def _next(self, me: int) -> int | None:
        """Return the next member to probe, or None if all others are considered dead.

        Each round visits the members in a new random order and skips the dead ones.
        """
        member = self.members[me]
        for _ in range(2 * len(self.members)):
            if not member.order:
                member.order = [other for other in range(len(self.members)) if other != me]
                self._rng.shuffle(member.order)
            target = member.order.pop()
            if self._state(me, target)[0] != "dead":
                return target
        return None

    def _pinged(self, me: int, via: int, prober: int, number: int) -> None:
        self._send(me, via, PING_BYTES, self._acked, via, prober, number)

    def _acked(self, me: int, prober: int, number: int) -> None:
        if me == prober:
            self.members[me].acked.add(number)
        else:
            self._send(me, prober, PING_BYTES, self._acked, prober, prober, number)

    def _probe_indirectly(self, me: int, target: int, number: int) -> None:
        if number in self.members[me].acked:
            return
        for via in self._rng.sample(range(len(self.members)), INDIRECT):
            if via not in (me, target):
                ping = (self._relay, via, target, me, number)
                self._send(me, via, PING_BYTES, *ping)

    def _relay(self, me: int, target: int, prober: int, number: int) -> None:
        self._send(me, target, PING_BYTES, self._pinged, target, me, prober, number)

    def _conclude(self, me: int, target: int, number: int) -> None:
        """End a probe, and suspect the target if no direct or indirect ack has arrived."""
        acked = self.members[me].acked
        if number in acked:
            acked.discard(number)
            return
        state, incarnation = self._state(me, target)
        if state == "alive":
            self._on_update(me, ("suspect", target, incarnation))

    # --- updates --------------------------------------------------------------------------------

    def _state(self, me: int, of: int) -> tuple[SwimState, int]:
        return self.members[me].known.get(of, ("alive", 0))

    def _gossips(self, me: int) -> None:
        self._timer(me, self.now + GOSSIP_NS, self._gossips, me)
        member = self.members[me]
        if not member.queue:
            return
        for to in self._rng.sample(range(len(self.members)), FANOUT):
            updates = tuple(update for update, _ in member.queue.values())
            if to != me and updates:
                self._send(me, to, UPDATE_BYTES * len(updates), self._on_updates, to, updates)
            member.queue = {
                of: (update, left - 1) for of, (update, left) in member.queue.items() if left > 1
            }

    def _on_updates(self, me: int, updates: Sequence[SwimUpdate]) -> None:
        for update in updates:
            self._on_update(me, update)

    def _on_update(self, me: int, update: SwimUpdate) -> None:
        """Apply and queue an update if it is news. A member refutes a suspicion about itself."""
        state, of, incarnation = update
        member = self.members[me]
        if of == me:
            if state != "alive" and incarnation >= member.incarnation:
                member.incarnation = incarnation + 1
                member.queue[me] = (("alive", me, member.incarnation), self._transmits)
            return
        before, at = self._state(me, of)
        newer = incarnation > at if state == "alive" else incarnation >= at
        if not newer or (incarnation == at and _RANK[state] <= _RANK[before]):
            return
        member.known[of] = (state, incarnation)
        member.queue[of] = (update, self._transmits)
        if state == "suspect":
            self._timer(
                me, self.now + self.suspicion_ns, self._on_suspicion_timeout, me, of, incarnation
            )
        elif state == "dead":
            self.deaths.append((self.now, me, of))

    def _on_suspicion_timeout(self, me: int, of: int, incarnation: int) -> None:
        """Declare member `of` dead unless it has refuted the suspicion in time."""
        if self._state(me, of) == ("suspect", incarnation):
            self._on_update(me, ("dead", of, incarnation))
