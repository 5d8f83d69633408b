"""The client's end of the remote calls to services.

It collects replies, and leaves the search for the leader and all retries to the user's request. The
node that has started a service polls its guardians once it is none of them, to learn of their
successors and of a stop.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TypeAlias

from msgspec.structs import replace

from meshd.base.lru import keep_latest
from meshd.base.waits import Backoff
from meshd.core import (
    Effect,
)
from meshd.core.service_calls import ServiceCalled
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.services.guarded.leader import GuardedServices
from meshd.scheduler.services.guarded.record import TurnResult
from meshd.scheduler.services.unguarded import SERVICES_KEPT_MAX
from protocols.forward import site_address
from protocols.service import (
    NEVER_S,
    ServiceCall,
    ServiceMessage,
    ServiceReply,
    ServiceStatus,
)
from protocols.types import MINUTE, SECOND, Instant, JobId, NodeId

CALLS_MAX = 8_192
"""Maximum number of calls that either end remembers. The caller retransmits an evicted one."""

CALL_LIFETIME_NS = 10 * SECOND
"""Time to live of a call or a reply. Neither waits for a pass, because a user waits for them."""

POLL_BACKOFF = Backoff(15 * SECOND, 10 * MINUTE)
"""Interval at which the origin of a service polls its guardians.

It grows while none answers, and while a service without periodic turns does not change.
"""

POLL_NUMBER = 0
"""The number of every such poll, which no other call has."""

SendMessage: TypeAlias = Callable[[NodeId, ServiceMessage, Instant], list[Effect]]
"""A function that sends a message once, or handles it at once if it is for this node."""


@dataclass(slots=True)
class _SentCall:
    """The receivers of one call, and their latest replies."""

    sent_at: Instant = 0
    asked: set[NodeId] = field(default_factory=set)
    replies: dict[NodeId, ServiceReply] = field(default_factory=dict)


class CallSender:
    """Sends this node's calls, and keeps what the replies say about services."""

    def __init__(
        self,
        context: NodeContext,
        guarded: GuardedServices,
        courier: Courier[ServiceMessage],
        send: SendMessage,
    ) -> None:
        self._cluster = context.cluster
        self._guarded = guarded
        self._send = send
        self._polls: RetryQueue[JobId, ServiceMessage] = context.retry_queues.new(
            courier, POLL_BACKOFF
        )
        self._last_number = 0
        self._sent: dict[int, _SentCall] = {}
        self.seen: dict[JobId, ServiceStatus] = {}
        """The last current status of each service that was called from here, as an observer's."""

    def next_deadline(self) -> Instant | None:
        return self._polls.next_deadline()

    def wake(self, now: Instant) -> list[Effect]:
        return [each for group in self._polls.due(now) for each in self._poll(group, now)]

    def watch(self, group: JobId, now: Instant) -> None:
        """Poll the guardians of a service until it stops, or this node becomes one of them."""
        if group not in self._polls:
            self._polls.add(group, now + POLL_BACKOFF.first_ns)

    def next_number(self, now: Instant) -> int:
        """Return the number for a call that is sent at once. No earlier run has used it."""
        return max(now, self._last_number + 1)

    def replies_to(self, call: ServiceCall) -> Mapping[NodeId, ServiceReply]:
        """Return the replies to a call, by the id or site address to which it was sent."""
        return self._sent[call.number].replies if call.number in self._sent else {}

    def call(self, event: ServiceCalled, now: Instant) -> list[Effect]:
        """Send a call once, and forget the calls that can no longer be answered."""
        number = event.call.number
        self._last_number = max(self._last_number, number)
        sent = self._sent.get(number, _SentCall())
        sent.sent_at = now
        keep_latest(self._sent, number, sent, CALLS_MAX)
        answerable_from = now - 2 * self._cluster.pace.stretch(CALL_LIFETIME_NS)
        while self._sent[oldest := next(iter(self._sent))].sent_at < answerable_from:
            del self._sent[oldest]
        effects: list[Effect] = []
        for node in event.nodes:
            sent.asked.add(node)
            sent.replies.pop(node, None)
            effects += self._send(node, event.call, now)
        return effects

    def _poll(self, identity: JobId, now: Instant) -> list[Effect]:
        group = self._guarded.find(identity)
        if group is None or group.is_guardian or group.is_stopped:
            self._polls.remove(identity)
            return []
        call = ServiceCall(POLL_NUMBER, "find", identity)
        return self._polls.send(identity, group.guardians, call, now)

    def on_reply(self, source: NodeId, reply: ServiceReply, now: Instant) -> list[Effect]:
        """Keep the reply of a node that was asked, and what it says about services."""
        sent = self._sent.get(reply.number, _SentCall())
        site = self._cluster.directory.site(source)
        addresses = (source,) if site is None else (source, site_address(site))
        asked = [address for address in addresses if address in sent.asked]
        sent.replies |= dict.fromkeys(asked, reply)
        effects: list[Effect] = []
        for status in reply.services:
            group = self._guarded.find(status.group)
            is_polled = (
                reply.number == POLL_NUMBER and group is not None and source in group.guardians
            )
            if asked and status.is_current and not status.home:
                observed = replace(status, role="observer", message="", tenures=())
                keep_latest(self.seen, status.group, observed, SERVICES_KEPT_MAX)
            if status.guardians and (is_polled or (asked and status.is_stopped)):
                effects += self._learn(status, now)
        return effects

    def _learn(self, status: ServiceStatus, now: Instant) -> list[Effect]:
        """Update the stored pointer to a service that this node no longer guards."""
        guardians = tuple(sorted(each.node for each in status.guardians))
        known = self._guarded.find(status.group)
        is_same = (
            known and known.committed.turn >= status.turn and {*known.guardians} == {*guardians}
        )
        if not (is_same and status.every_ns >= NEVER_S * SECOND):
            self._polls.reset_backoff(status.group)
        host = status.host.node if status.host else None
        last = TurnResult(status.turn, status.state, status.stored_at, host)
        end = status.code if status.is_stopped else None
        return self._guarded.learn(status.group, guardians, last, end, now)
