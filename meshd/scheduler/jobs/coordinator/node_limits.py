"""The history of what has kept each node from starting a shard, as its reports show it."""

from collections import defaultdict, deque

from meshd.core.gpus import GPU_REFUSALS
from meshd.scheduler.jobs.lateness import LateCause
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.power.solar_supply import AMPLE_POWER, HEAT_REPORTED_MIN_K
from protocols.types import Duration, Instant, NodeId

CHANGES_MAX = 256
"""Number of changes that are kept for each node. The oldest stands for all time before it."""

SHORTAGE_CAUSES = {
    "low-charge": LateCause.POWER,
    "too-hot": LateCause.HEAT,
    **dict.fromkeys(GPU_REFUSALS, LateCause.GPUS),
}
"""The cause for each code with which a node declines a shard for lack of power or GPUs."""


class NodeLimits:
    """Records when each node lacked slots, GPUs, power or cooling. None stands for no limit."""

    def __init__(self, loads: LoadTable) -> None:
        self._loads = loads
        self._changes: dict[NodeId, deque[tuple[Instant, LateCause | None]]] = {}

    def observe(self, node: NodeId, now: Instant) -> None:
        """Record the limit that a node's latest report shows."""
        limit = self._limit_of(node, now)
        changes = self._changes.get(node)
        if changes is None:
            self._changes[node] = deque([(now, limit)], CHANGES_MAX)
        elif changes[-1][1] is not limit:
            changes.append((now, limit))

    def clear(self) -> None:
        self._changes.clear()

    def times(self, node: NodeId, begin: Instant, end: Instant) -> dict[LateCause | None, Duration]:
        """Return how long each limit has held between two instants, on a node that was observed."""
        times: dict[LateCause | None, Duration] = defaultdict(int)
        changes = self._changes[node]
        for since, limit in reversed(changes):
            if end <= begin:
                break
            if since < end:
                times[limit] += end - max(since, begin)
                end = since
        times[changes[0][1]] += max(0, end - begin)
        return times

    def _limit_of(self, node: NodeId, now: Instant) -> LateCause | None:
        beacon = self._loads.beacon_of(node, now)
        if beacon is None:
            return None
        is_full = beacon.running >= beacon.slots > 0
        has_gpu_queue = self._loads.queued_for_gpus(node, now) > 0
        # A report covers only the power for a slot, and a GPU may need far more.
        has_idle_queue = has_gpu_queue and not beacon.running
        if power := beacon.power:
            idle = self._loads.idle_beacon(node)
            is_throttled = idle is not None and beacon.speed < idle.speed
            if power.begins_at > now or (has_idle_queue and power != AMPLE_POWER):
                is_warm = is_throttled or power.temperature_k > HEAT_REPORTED_MIN_K
                return LateCause.HEAT if is_warm and power.charge else LateCause.POWER
            if is_full and is_throttled:
                return LateCause.HEAT
        if has_gpu_queue and beacon.running:
            return LateCause.GPUS
        return LateCause.SLOTS if is_full else None
