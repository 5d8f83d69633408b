"""Makes a node's local health report an overload."""

from meshd.cluster.local_health import LATE_STEP_NS, LATE_TIMERS, LocalHealth
from protocols.types import Instant


def overload(health: LocalHealth, multiplier: int, now: Instant) -> LocalHealth:
    """Report timers that are late enough for `multiplier` in real time, and return `health`."""
    for _ in range(LATE_TIMERS):
        health.on_timer(now - multiplier * LATE_STEP_NS, now)
    return health
