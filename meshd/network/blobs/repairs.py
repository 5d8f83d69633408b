"""The repair of damaged blobs from other holders, and the question whether one is beyond it."""

from collections.abc import Container, Iterable

from meshd.core import BlobWanted, Effect
from meshd.network.blobs.choice import Reach, SourceCosts
from meshd.network.context import NodeContext
from protocols.types import MINUTE, SECOND, Cid, Duration, Instant, NodeId

REPAIR_NS = 30 * SECOND
"""Idle timeout of the fetch that replaces a damaged blob."""

RESTART_REPAIR_NS = MINUTE
"""Idle timeout of the fetch of a blob that is gone at the start, when no link is up yet."""


class Repairs:
    """Starts the repair of each damaged blob that is still held, if it has other holders.

    Args:
        fetching: A live view of the blobs that are being fetched.
    """

    def __init__(self, context: NodeContext, costs: SourceCosts, fetching: Container[Cid]) -> None:
        self._blob_holders = context.blob_holders
        self.pins = context.pins
        self._me = context.me
        self._costs = costs
        self._fetching = fetching

    def is_beyond_repair(self, cid: Cid) -> bool:
        """Return whether a held blob is damaged, and no fetch is replacing it."""
        return cid in self.pins.lost and cid not in self._fetching

    def on_damaged(self, cid: Cid, now: Instant) -> list[Effect]:
        """Report a damaged blob, and request it from the nodes that may have copies.

        Those are its source, the nodes that have fetched it, and those that its owners name.
        """
        effects = self.pins.on_damaged(cid)
        known = (self.pins.source_of(cid), *self._blob_holders.of(cid))
        if (requests := self._request(cid, known, now)) and self.pins.begin_repair(cid, now):
            effects += requests
        return effects + self._request(cid, self.pins.holds.sources_of(cid), now)

    def on_vanished(self, cid: Cid) -> list[Effect]:
        """Request a blob that a restored owner has found to be gone.

        No node has a route at that moment, so the fetch waits for one.
        """
        return _repair(cid, self._others(self.pins.holds.sources_of(cid)), RESTART_REPAIR_NS)

    def _request(self, cid: Cid, holders: Iterable[NodeId | None], now: Instant) -> list[Effect]:
        """Return the request to repair a damaged blob, unless none of `holders` has a route."""
        nodes = self._others(holders)
        nodes = [node for node in nodes if self._costs.reach(node, now) != Reach.NO_ROUTE]
        return _repair(cid, nodes, REPAIR_NS) if cid in self.pins.lost else []

    def _others(self, holders: Iterable[NodeId | None]) -> list[NodeId]:
        return [node for node in dict.fromkeys(holders) if node is not None and node != self._me]


def _repair(cid: Cid, holders: list[NodeId], idle_ns: Duration) -> list[Effect]:
    """Return the request to fetch a blob again from these holders, unless there are none."""
    if not holders:
        return []
    return [BlobWanted(cid, holders[0], idle_ns, others=tuple(holders[1:]), repairs=True)]
