"""When a node publishes its load: as it changes, and again while it is not as others assume."""

from __future__ import annotations

from meshd.core import Effect, Publish
from protocols.record import Beacon
from protocols.types import MILLISECOND, SECOND, Duration, Instant

BEACON_PERIOD_NS = 10 * SECOND
BEACON_GAP_NS = 200 * MILLISECOND
"""Between two beacons at least."""

BEACON_GAP_MAX_NS = 20 * SECOND
"""That gap where computers are slow. Older beacons count no more (`BEACON_AGE_MAX_NS`)."""

BEACON_TTL_NS = 30 * SECOND
"""The same for all: a beacon that outlived the next would be spread again by nodes that missed
that one."""


class BeaconPublisher:
    """Publishes nothing while the load is as the roster, or the node's own presence, has it."""

    def __init__(self) -> None:
        self.publish_at: Instant | None = 0
        """When the next beacon is due; None while others know the load."""
        self._known: Beacon | None = None
        self._last: Beacon | None = None
        self._published_at: Instant = 0

    def set_known(self, beacon: Beacon | None) -> None:
        """The load that others assume while this node publishes nothing."""
        self._known = beacon

    def update(
        self, current: Beacon, now: Instant, gap_ns: Duration = BEACON_GAP_NS
    ) -> list[Effect]:
        """Called after every event: publish when something changed, or it is time.

        A change is published a gap after the last beacon, or with the period if that comes sooner.
        A gap above the period is the period.
        """
        if current == self._last == self._known:
            self.publish_at = None
            return []
        due = self.publish_at
        if due is None or current != self._last:
            soonest = self._published_at + gap_ns
            due = soonest if due is None else min(due, soonest)
        self.publish_at = due
        if due > now:
            return []
        self._last = current
        self._published_at = now
        periods = -(-gap_ns // BEACON_PERIOD_NS)
        self.publish_at = now - now % BEACON_PERIOD_NS + periods * BEACON_PERIOD_NS
        return [Publish(current, BEACON_TTL_NS)]
