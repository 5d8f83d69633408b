"""The max-min fair rates of flows, which share the capacity of links and the windows of nodes."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import TypeAlias

from sim.engine.flow_arcs import Arc, MemoryWindow, Subflow

Resource: TypeAlias = Arc | MemoryWindow
"""An arc, whose capacity is in bytes per nanosecond, or a window, whose capacity is in bytes."""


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
    rising: dict[Subflow, list[tuple[Resource, int]]] = {}
    users: defaultdict[Resource, list[Subflow]] = defaultdict(list)
    weights: defaultdict[Resource, int] = defaultdict(int)
    for subflow in by_limit:
        for window, _ in subflow.windows:
            left.setdefault(window, window.size_bytes)
        rising[subflow] = [*((arc, 1) for arc in subflow.arcs), *subflow.windows]
        for resource, weight in rising[subflow]:
            users[resource].append(subflow)
            weights[resource] += weight
    levels = {resource: left[resource] / weight for resource, weight in weights.items()}
    while rising:
        tightest = min(levels, key=levels.__getitem__)
        level = max(0.0, levels[tightest])
        limited = []
        while by_limit and by_limit[0].limit <= level:
            limited.append(by_limit.popleft())
        for subflow in filter(rising.__contains__, limited or users[tightest]):
            subflow.rate = min(level, subflow.limit)
            for resource, weight in rising.pop(subflow):
                left[resource] -= subflow.rate * weight
                weights[resource] -= weight
                if weights[resource]:
                    levels[resource] = left[resource] / weights[resource]
                else:
                    del levels[resource]
    return left
