"""The max-min fair rates of flows, which share the capacity of links and the windows of nodes."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from heapq import heappop, heapreplace

from sim.engine.flow_arcs import MemoryWindow, Resource, Subflow


def share_fairly(
    subflows: Iterable[Subflow], capacities: Iterable[tuple[Resource, float]]
) -> dict[Resource, float]:
    """Set the max-min fair rate of each subflow, by progressive filling, and return what is left.

    All rates rise together, and a subflow stops rising at its own limit or when one of its arcs or
    windows is full (Bertsekas and Gallager, Data Networks, 6.5.2).

    Args:
        capacities: The free capacity of every arc, and of the windows that are partly taken.
    """
    by_limit = deque(sorted(subflows, key=lambda subflow: subflow.limit))
    left = dict(capacities)
    loads: dict[Resource, _Load] = {}
    rising: dict[Subflow, list[tuple[_Load, int]]] = {}
    for subflow in by_limit:
        uses = rising[subflow] = []
        for resource, weight in subflow.uses:
            if (load := loads.get(resource)) is None:
                size = resource.size_bytes if isinstance(resource, MemoryWindow) else 0
                load = loads[resource] = _Load(left.get(resource, size), [])
            load.users.append(subflow)
            load.weight += weight
            uses.append((load, weight))
    # Levels only rise as subflows stop, so the heap is corrected lazily, at its top.
    heap = sorted((load.left / load.weight, n, load) for n, load in enumerate(loads.values()))
    while rising:
        level, order, tightest = heap[0]
        if not tightest.weight:
            heappop(heap)
        elif (present := tightest.left / tightest.weight) > level:
            heapreplace(heap, (present, order, tightest))
        else:
            stopping = [by_limit.popleft()] if by_limit[0].limit <= level else tightest.users
            for subflow in filter(rising.__contains__, stopping):
                rate = subflow.rate = max(0.0, min(level, subflow.limit))
                for load, weight in rising.pop(subflow):
                    load.left -= rate * weight
                    load.weight -= weight
    return left | {resource: load.left for resource, load in loads.items()}


@dataclass(slots=True)
class _Load:
    """The free capacity of an arc or a window, and the subflows that use it."""

    left: float
    users: list[Subflow]
    weight: int = 0
    """The capacity that the users which still rise take together, for each unit of their rate."""
