"""Leases that keep a service's state or new program stored while it is being transferred."""

from meshd.core import OwnerKind
from meshd.network.context import NodeContext
from protocols.types import SECOND, Cid, Instant

BLOB_LEASE_NS = 10 * SECOND
"""Time for which a lease lasts. A caller renews it every second until its transfer has ended."""

BLOB_LEASES_MAX = 64
"""Maximum number of leases at one node. The one that would expire first is evicted."""


class BlobLeases:
    """Holds blobs for a limited time, so that a caller which vanishes leaves nothing behind."""

    def __init__(self, context: NodeContext) -> None:
        self._holds = context.holds
        self._cluster = context.cluster
        self._until: dict[tuple[Cid, ...], Instant] = {}
        """The steady time at which each lease expires, earliest first."""

    def __contains__(self, cid: Cid) -> bool:
        return (cid,) in self._until

    def next_deadline(self) -> Instant | None:
        return self._cluster.steady.mission_time(min(self._until.values())) if self._until else None

    def grant(self, cids: tuple[Cid, ...], now: Instant) -> None:
        """Begin or renew the lease on some blobs."""
        self._until.pop(cids, None)
        self._until[cids] = self._cluster.steady.read(now) + self._cluster.pace.stretch(
            BLOB_LEASE_NS
        )
        self._holds.declare(OwnerKind.DOWNLOAD, ("service", *cids), cids)
        self.expire(now)

    def expire(self, now: Instant) -> None:
        """End the leases whose time is over, and those beyond the limit."""
        for cids, until in list(self._until.items()):
            if until <= self._cluster.steady.read(now) or len(self._until) > BLOB_LEASES_MAX:
                del self._until[cids]
                self._holds.release(OwnerKind.DOWNLOAD, ("service", *cids))
