"""The retry queue, which repeats small requests until they are answered.

It is a rate-limited work queue with exponential backoff, like that of a Kubernetes controller. Its
owner adds a key, builds the message when the key is due, and removes the key when it is answered.
The queue stores nothing, so the owner adds its keys again after a restart.

A timeout counts from the predicted arrival of the answer, so a gap in contact costs one packet.
When an awaited node returns, the rest of the backoff is skipped, subject to flap damping. So is
the wait for a later contact, if a failure had forced it and an earlier route is back.
"""

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from meshd.base.timers import Timers
from meshd.base.waits import Backoff
from meshd.cluster.tolerances import PROMPT, TRANSFER
from meshd.core import Effect, Event, LinkReady, RoutesChanged, StatementAccepted
from meshd.network.courier import Courier
from protocols.record import Presence
from protocols.types import MINUTE, SECOND, Instant, NodeId

RETURN_TOPICS = frozenset((LinkReady, Presence, RoutesChanged))
"""The types of the events and statements that can show that a node has returned."""

DUE_PER_SECOND_MAX = 32
"""Maximum number of keys that one queue hands out in a second. The others wait in order."""

FLAP_DAMPING = Backoff(SECOND, 2 * MINUTE)
"""Minimum time between a request and its early retry, which doubles with each early retry."""


@dataclass(slots=True)
class _Request:
    """The history of a key since it was added."""

    timeouts: int = 0
    doublings: int = 0
    """Number of those timeouts that ran their full length. Only they lengthen the backoff."""
    early_retries: int = 0
    is_early: bool = False
    """Whether a node's return has brought the next try forward."""
    tried_at: Instant | None = None
    nodes: Sequence[NodeId] = ()
    """The nodes whose return brings the next try forward."""


class RetryQueue[Key: Hashable, Message]:
    """Decides when each of its owner's requests is sent, and how long its packets live.

    The owner gets the queue from its node's `RetryQueues`, and bounds the keys.

    Args:
        backoff: The real time, beyond the predicted round trip, to wait for an answer.
    """

    def __init__(self, courier: Courier[Message], backoff: Backoff) -> None:
        self._courier = courier
        self._router = courier.router
        self._cluster = courier.cluster
        self._backoff = backoff
        self._requests: dict[Key, _Request] = {}
        self._timers = Timers[Key]()
        self.awaited: dict[NodeId, dict[Key, bool]] = {}
        """The keys that wait for each node, each with whether a packet may be on its way."""
        self._unrouted: dict[NodeId, Instant | None] = {}
        """The awaited nodes that only a change of routes can bring back.

        Each has the predicted time of its answer over a later contact, or None without a route.
        """
        self._review_at: Instant | None = None
        """The time at which their routes are searched again, or None if no route has changed."""
        self._second_ends_at: Instant = 0
        self._due_count = 0
        """Number of keys that have been handed out in the second before `_second_ends_at`."""

    def __contains__(self, key: Key) -> bool:
        return key in self._requests

    def due_at(self, key: Key) -> Instant | None:
        """Return the time of a key's next try, or None if none is scheduled."""
        return self._timers.get(key)

    def timeouts(self, key: Key) -> int:
        """Return the number of tries that have gone unanswered since a key was added."""
        return self._requests[key].timeouts

    def was_tried(self, key: Key) -> bool:
        """Return whether a key is in the queue, and has been tried since it was added."""
        return key in self._requests and self._requests[key].tried_at is not None

    def add(self, key: Key, at: Instant, timeouts: int = 0) -> None:
        """Schedule the first try of a key, in place of any earlier request with that key."""
        self.remove(key)
        self._requests[key] = _Request(timeouts, doublings=timeouts)
        self._timers.set(key, at)

    def defer(self, key: Key, node: NodeId, until: Instant, now: Instant) -> None:
        """Add a key that is due at `until`, or earlier if a node returns."""
        self.add(key, until)
        self._await(key, {node: False})
        if not self._router.is_reachable(node, now, PROMPT):
            self._unrouted[node] = None

    def reset_backoff(self, key: Key) -> None:
        """Let the next try of a key wait as long as a first one, since it has made progress."""
        if key in self._requests:
            self._requests[key].timeouts = 0
            self._requests[key].doublings = 0
            self._requests[key].early_retries = 0

    def remove(self, key: Key) -> None:
        """Stop retrying a key, if it is in the queue."""
        if key in self._requests:
            self._await(key, {})
            self._timers.set(key, None)
            del self._requests[key]

    def next_deadline(self) -> Instant | None:
        at = self._timers.next_deadline()
        if at is None:
            return None
        if self._due_count >= DUE_PER_SECOND_MAX:
            at = max(at, self._second_ends_at)
        return at if self._review_at is None else min(at, self._review_at)

    def due(self, now: Instant) -> Iterator[Key]:
        """Yield the keys that are due. The owner must send, add or remove each of them."""
        if self._review_at is not None and self._review_at <= now:
            self._review_at = None
            self._review_routes(now)
        while (at := self.next_deadline()) is not None and at <= now:
            if now >= self._second_ends_at:
                self._second_ends_at = now + SECOND
                self._due_count = 0
            self._due_count += 1
            key = self._timers.pop()
            if self.was_tried(key):
                request = self._requests[key]
                request.timeouts += 1
                request.doublings += not request.is_early
            yield key

    def send(
        self, key: Key, nodes: Sequence[NodeId], message: Message | None, now: Instant
    ) -> list[Effect]:
        """Send a request to some nodes, and schedule its retry by the earliest possible answer.

        Args:
            message: The request, or None to back off and await the nodes without sending one.
        """
        request = self._requests.setdefault(key, _Request())
        request.tried_at = now
        request.is_early = False
        # A message that is not due may take the place of an early retry, so it does not back off.
        doublings = 0 if key in self._timers else request.doublings
        delay_ns = self._cluster.pace.stretch(self._backoff.delay_ns(doublings))
        answers = {node: self._answer_at(node, now) for node in nodes}
        self._await(key, {node: None not in (at, message) for node, at in answers.items()})
        effects: list[Effect] = []
        retries: list[Instant] = []
        for node, answer_at in answers.items():
            retry_at = (answer_at or now) + delay_ns
            if message is not None:
                packet = self._courier.send(node, message, now, retry_at)
                retry_at += self._courier.queueing_ns(node, len(packet.payload), now)
                effects.append(packet)
            self._watch_route(node, answer_at, now)
            if answer_at is not None:
                retries.append(retry_at)
        self._timers.set(key, min(retries, default=now + delay_ns))
        return effects

    def _answer_at(self, node: NodeId, now: Instant) -> Instant | None:
        trip = self._router.round_trip(node, now)
        return trip[1].arrive if trip else None

    # --- nodes that return ------------------------------------------------------------------------

    def on_event(self, event: Event, now: Instant) -> None:
        """Retry early for a node that has a new link, a new presence, or a route again."""
        match event:
            case LinkReady(node=node) | StatementAccepted(author=node, body=Presence()):
                if node in self.awaited:
                    self._on_return(node, now)
            case RoutesChanged() if self._unrouted and self._review_at is None:
                # Routes change in bursts, and searches have the same rate limit as tries.
                self._review_at = now + len(self._unrouted) * SECOND // DUE_PER_SECOND_MAX

    def _watch_route(self, node: NodeId, answer_at: Instant | None, now: Instant) -> None:
        """Await a change of routes if a node has no route, or a failure puts it behind a gap."""
        if answer_at is None:
            self._unrouted[node] = None
        elif TRANSFER.is_gap(answer_at - now) and not self._router.is_gap_planned(node, now):
            self._unrouted.setdefault(node, answer_at)

    def _review_routes(self, now: Instant) -> None:
        """Retry early for the nodes that have a route again, or a much earlier one."""
        for node, expected_at in list(self._unrouted.items()):
            if expected_at is None or expected_at <= now:
                self._on_return(node, now)
                continue
            answer_at = self._answer_at(node, now)
            if answer_at is not None and TRANSFER.is_gap(expected_at - answer_at):
                self._on_return(node, now)

    def _on_return(self, node: NodeId, now: Instant) -> None:
        """Bring a node's keys forward. A packet in custody first gets time to be answered."""
        answer_at = self._answer_at(node, now)
        self._unrouted.pop(node, None)
        self._watch_route(node, answer_at, now)
        if answer_at is None:
            return
        stretch = self._cluster.pace.stretch
        answer_at += stretch(self._backoff.first_ns) + self._courier.queueing_ns(node, 0, now)
        for key, is_on_its_way in self.awaited[node].items():
            request = self._requests[key]
            at = answer_at if is_on_its_way else now
            if request.tried_at is not None:
                damping_ns = stretch(FLAP_DAMPING.delay_ns(request.early_retries))
                at = max(at, request.tried_at + damping_ns)
            if at < (self.due_at(key) or at):
                request.early_retries += 1
                request.is_early = True
                self._timers.set(key, at)

    def _await(self, key: Key, nodes: dict[NodeId, bool]) -> None:
        """Replace the entries that a key has in `awaited`."""
        request = self._requests[key]
        for node in request.nodes:
            del self.awaited[node][key]
            if not self.awaited[node]:
                del self.awaited[node]
                self._unrouted.pop(node, None)
        if not self._unrouted:
            self._review_at = None
        request.nodes = tuple(nodes)
        for node, is_on_its_way in nodes.items():
            self.awaited.setdefault(node, {})[key] = is_on_its_way


class RetryQueues:
    """Hands out the retry queues of one node, and shows them the `RETURN_TOPICS`."""

    def __init__(self) -> None:
        self._queues: list[RetryQueue[Any, Any]] = []

    def new[Message](self, courier: Courier[Message], backoff: Backoff) -> RetryQueue[Any, Message]:
        self._queues.append(RetryQueue(courier, backoff))
        return self._queues[-1]

    def on_event(self, event: Event, now: Instant) -> bool:
        """Show an event to the queues that await a node, and return whether a deadline moved."""
        has_moved = False
        for queue in self._queues:
            if queue.awaited:
                deadline = queue.next_deadline()
                queue.on_event(event, now)
                has_moved |= queue.next_deadline() != deadline
        return has_moved
