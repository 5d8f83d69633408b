"""Round-robin scheduling with priority for sparse flows, as in FQ-CoDel, for a replica's queue."""

from collections import deque
from collections.abc import Hashable


class RequestQueue[Item]:
    """A queue in which flows take turns, and the items of each flow keep their order.

    A flow that has only one item is sparse. Such items overtake the item whose turn it is, as long
    as all that overtake it are together smaller than it. A short query therefore does not wait for
    a turn of every bulk request, and yet queries cannot starve those. In the `FairQueue` of
    packets, a new flow may have to wait for one item of every other.
    """

    def __init__(self) -> None:
        self.size = 0
        """The total size of the queued items, in bytes."""
        self._length = 0
        self._flows: dict[Hashable, deque[tuple[int, Item]]] = {}
        """The items of each flow with their sizes. It is the turn of the first flow."""
        self._overtaken = 0
        """The total size of the items that have overtaken the item whose turn it is."""

    def __len__(self) -> int:
        return self._length

    @property
    def next_size(self) -> int:
        """The size of the item that `pop` would return."""
        return self._flows[self._next_flow()][0][0]

    def push(self, flow: Hashable, item: Item, size: int) -> None:
        """Add an item of `size` bytes at the end of its flow."""
        self._flows.setdefault(flow, deque()).append((size, item))
        self._length += 1
        self.size += size

    def pop(self) -> Item:
        """Remove and return the next item. The queue must not be empty."""
        flow = self._next_flow()
        is_turn = flow == next(iter(self._flows))
        items = self._flows.pop(flow)
        size, item = items.popleft()
        if items:
            self._flows[flow] = items
        self._overtaken = 0 if is_turn else self._overtaken + max(1, size)
        self._length -= 1
        self.size -= size
        return item

    def _next_flow(self) -> Hashable:
        turn = next(iter(self._flows))
        room = self._flows[turn][0][0] - self._overtaken
        sparse = (f for f, items in self._flows.items() if len(items) == 1 and items[0][0] < room)
        return next(sparse, turn)
