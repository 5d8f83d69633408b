"""Tombstones of removed services, which carry a removal to the guardians that have missed it.

A removal needs no consensus, because it follows a committed stop, which is final. Each node that
learns of it deletes its copy, stores a tombstone, and retransmits the removal until the other
holders have confirmed it. The tombstone then stays. It keeps a stale guardian from replicating the
service again, and lets a replaced guardian, which no list names, learn of the removal when it
returns.
"""

from collections.abc import Iterable
from hashlib import blake2b

import msgspec
from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from protocols.bounds import Nanoseconds, Node_
from protocols.service import ServiceCall, ServiceMessage, ServiceReply
from protocols.types import HOUR, SECOND, Instant, JobId, NodeId

REMOVED_SERVICES_MAX = 1_024
"""Maximum number of tombstones at a node. The oldest that all holders have confirmed goes first."""

REMOVAL_BACKOFF = Backoff(SECOND, HOUR)
"""Interval at which a removal is retransmitted. The return of a holder cuts it short."""


class ServiceTombstone(msgspec.Struct, frozen=True, array_like=True):
    """The record that a service with guardians has been removed."""

    at: Nanoseconds
    awaited: tuple[Node_, ...] = ()
    """The other nodes that may hold the service, and have not confirmed its removal."""


TOMBSTONE_ROW = RowKind("service-removed/", packed(ServiceTombstone), RowPolicy.FACT)
"""A `ServiceTombstone`. The service's identity follows the prefix."""


class ServiceRemovals:
    """Stores the tombstones of this node, and retransmits their removals."""

    def __init__(self, context: NodeContext, courier: Courier[ServiceMessage]) -> None:
        self._me = context.me
        self._retries: RetryQueue[JobId, ServiceMessage] = context.retry_queues.new(
            courier, REMOVAL_BACKOFF
        )
        self._tombstones: dict[JobId, ServiceTombstone] = {}
        self._by_number: dict[int, JobId] = {}
        """The removed services, by the number of the call that removes each."""

    def __contains__(self, service: JobId) -> bool:
        return service in self._tombstones

    def next_deadline(self) -> Instant | None:
        return self._retries.next_deadline()

    def restore(self, rows: Iterable[tuple[str, bytes]], now: Instant) -> None:
        for service, tombstone in TOMBSTONE_ROW.read(rows):
            self._keep(JobId(service), tombstone, now)

    def add(self, service: JobId, holders: Iterable[NodeId], now: Instant) -> list[Effect]:
        """Store that a service is removed, and that some further nodes must confirm it."""
        effects = [] if service in self else self._make_room()
        known = self._tombstones.get(service, ServiceTombstone(now))
        awaited = tuple(sorted({*known.awaited, *holders} - {self._me}))
        if awaited != known.awaited:
            self._retries.remove(service)  # A new holder does not wait for the others' backoff.
        return [*effects, self._keep(service, replace(known, awaited=awaited), now)]

    def on_reply(self, source: NodeId, reply: ServiceReply, now: Instant) -> list[Effect]:
        """Stop waiting for a holder if its reply confirms a removal."""
        service = self._by_number.get(reply.number)
        if service is None or reply.code or source not in self._tombstones[service].awaited:
            return []
        known = self._tombstones[service]
        awaited = tuple(node for node in known.awaited if node != source)
        return [self._keep(service, replace(known, awaited=awaited), now)]

    def wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for service in self._retries.due(now):
            awaited = self._tombstones[service].awaited
            effects += self._retries.send(service, awaited, removal_call(service), now)
        return effects

    def _keep(self, service: JobId, tombstone: ServiceTombstone, now: Instant) -> Persist:
        """Set a tombstone and its retransmission, and return the effect that stores it."""
        self._tombstones[service] = tombstone
        self._by_number[removal_call(service).number] = service
        if not tombstone.awaited:
            self._retries.remove(service)
        elif service not in self._retries:
            self._retries.add(service, now + REMOVAL_BACKOFF.first_ns)
        return Persist(TOMBSTONE_ROW.prefix + service, msgpack.encode(tombstone))

    def _make_room(self) -> list[Effect]:
        if len(self._tombstones) < REMOVED_SERVICES_MAX:
            return []
        _, _, oldest = min((bool(t.awaited), t.at, name) for name, t in self._tombstones.items())
        del self._tombstones[oldest]
        self._by_number.pop(removal_call(oldest).number, None)
        self._retries.remove(oldest)
        return [Persist(TOMBSTONE_ROW.prefix + oldest, None)]


def removal_call(service: JobId, holders: tuple[NodeId, ...] = ()) -> ServiceCall:
    """Return the call that removes a stopped service.

    Its number is a hash of the identity, so that a reply to any copy counts, even after a restart.
    """
    number = int.from_bytes(blake2b(service.encode(), digest_size=7).digest(), "big")
    return ServiceCall(number, "discard", service, holders=holders)
