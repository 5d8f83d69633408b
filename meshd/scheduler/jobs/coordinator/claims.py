"""The nodes that may still come back for the rows of one job, or with their inputs."""

from collections.abc import Callable
from typing import NamedTuple

from protocols.types import Instant, NodeId


class Claims:
    """Holds rows back for such nodes, and remembers whose work may be adopted.

    Args:
        stir: Reports that the time of the job's next placement may have changed.
    """

    def __init__(self, stir: Callable[[], None]) -> None:
        self._stir = stir
        self.awaited: set[int] = set()
        """The rows that a node may still hold from before a takeover or restart, and claim."""
        self.until: Instant = 0
        """End of the grace period for those claims, during which no shard is placed."""
        self.absent: dict[int, AbsentHolder] = {}
        """The node for which each row is held back beyond that period."""
        self.former: dict[int, dict[NodeId, FormerLease]] = {}
        """The holders that lost each row in a silence, and may still return with their work."""
        self.inherited: dict[int, int] = {}
        """The highest epoch of each row's leases from before the takeover or restart."""
        self.adopted: set[tuple[int, int]] = set()
        """The row and the epoch of each of those leases that has been adopted."""

    def is_inherited(self, number: int, epoch: int) -> bool:
        """Return whether a lease is from before the takeover or restart, and not yet adopted."""
        return epoch <= self.inherited.get(number, 0) and (number, epoch) not in self.adopted

    def on_adopted(self, number: int, epoch: int) -> None:
        """Stop waiting for the holder of a lease, which has claimed its row."""
        if self.is_inherited(number, epoch):
            self.adopted.add((number, epoch))
        self.stop_holding_back(number)

    def expect(self, number: int, epoch: int, until: Instant) -> None:
        """Place no shard before `until`, because a node may still hold this row and claim it."""
        self.awaited.add(number)
        self.inherited[number] = epoch
        self.until = max(self.until, until)
        self._stir()

    def hold_back(self, number: int, holder: AbsentHolder) -> None:
        """Keep a row from placement while a node is absent."""
        self.absent[number] = holder._replace(review_at=min(holder.due_at, holder.review_at))
        self._stir()

    def stop_holding_back(self, number: int) -> None:
        self.absent.pop(number, None)
        self._stir()

    def on_holder_silent(self, number: int, holder: NodeId, lease: FormerLease) -> None:
        """Remember a holder that is not told to stop. It may not know of its latest epoch."""
        former = self.former.setdefault(number, {})
        if holder in former and former[holder].inputs == lease.inputs:
            lease = lease._replace(epoch=former[holder].epoch)
        former[holder] = lease

    def on_released(self, number: int, holder: NodeId) -> None:
        """Forget a holder that has been told to stop."""
        if number in self.former:
            self.former[number].pop(holder, None)

    def forget(self, number: int) -> None:
        """Adopt no earlier run of a row."""
        self.awaited.discard(number)
        self.former.pop(number, None)
        self.inherited.pop(number, None)


class AbsentHolder(NamedTuple):
    """A node for which a row is kept from placement."""

    node: NodeId
    due_at: Instant = 0
    """The time by which its claim should have arrived, or 0 if that is not known yet."""
    review_at: Instant = 0
    """The time at which `due_at` is predicted again, or `due_at` itself."""
    has_input: bool = False
    """Whether the node has the row's published input, rather than a run from before a restart."""


class FormerLease(NamedTuple):
    """A lease that has expired while its holder was silent, and whose run may have gone on."""

    epoch: int
    inputs: bytes | None
    """Digest of the inputs of that run, or None if they are unknown or fixed."""
    has_result: bool = False
    """Whether the holder had already reported a result."""
    is_awaited: bool = False
    """Whether the holder had accepted the shard, and no offer has waited for its claim yet."""
