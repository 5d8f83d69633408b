"""Decides which origin commands a node's copy of a resident program after takeovers.

The stamp of a takeover is a fencing token. A node stores the highest that it has accepted for a
name, and refuses the orders of origins with a lower one, so their order of arrival does not matter.
"""

from collections.abc import Callable, Iterable

from meshd.scheduler.residents.copy_rows import CopyRow
from protocols.resident import ResidentOrder, ResidentState
from protocols.types import Instant, NodeId


class Namesakes:
    """One node's records of the programs with the name in an order, as its sender sees them.

    Args:
        origin: The node that has sent the order.
        rows: All records of the node, including tombstones.
        is_revoked: Returns whether the origin of a record has been revoked, which voids its claim.
    """

    def __init__(
        self,
        origin: NodeId,
        order: ResidentOrder,
        rows: Iterable[CopyRow],
        is_revoked: Callable[[CopyRow], bool],
    ) -> None:
        named = {row.origin: row for row in rows if row.name == order.name}
        self._order = order
        self._own = named.pop(origin, CopyRow(origin, order.name))
        self._others = list(named.values())
        self._rivals = [row for row in self._others if not is_revoked(row)]

    @property
    def latest_takeover(self) -> Instant:
        """The stamp of the latest takeover that the node has accepted, or 0 if there is none."""
        return max(row.takeover for row in (self._own, *self._rivals))

    @property
    def _is_new_takeover(self) -> bool:
        return self._order.takeover > self._own.takeover and self._order.stamp > self._own.stamp

    def refusal(self, *, allows_takeover: bool) -> str:
        """Return the state or code that answers an origin which has no say here, or else ""."""
        own = self._own
        order = self._order
        if own.has_folder:
            return ""
        claim = (max(own.takeover, order.takeover), own.origin)
        winners = [row for row in self._rivals if row.takeover and row.claim > claim]
        if winners and (order.takeover or order.stamp <= self.latest_takeover):
            return ResidentState.TAKEN_OVER
        is_in_use = any(row.has_folder for row in self._rivals)
        if self._is_new_takeover:
            return "takeover-not-allowed" if is_in_use and not allows_takeover else ""
        if own.is_taken_over and (is_in_use or order.stamp <= own.stamp):
            return ResidentState.TAKEN_OVER
        # A program that was taken over keeps its name while it is stopped.
        is_reserved = order.spec is not None and any(row.has_folder for row in winners)
        return "resident-exists" if is_reserved else ""

    def predecessor(self) -> CopyRow | None:
        """Return the record that moves to the sender, if `refusal` has nothing against its order.

        The copy of a revoked origin moves to any program of its name. Of several namesakes, the
        one that runs is taken, or else the one with the latest order.
        """
        order = self._order
        if self._own.has_folder or order.stamp <= self._own.stamp:
            return None
        candidates = [
            row
            for row in self._others
            if row.has_folder and not row.is_discarded
            if self._is_new_takeover or (order.spec is not None and row not in self._rivals)
        ]
        return max(candidates, key=lambda row: (row.is_active, row.stamp, row.origin), default=None)
