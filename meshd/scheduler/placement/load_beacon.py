"""Decides when a node publishes its load in a beacon.

A beacon is published when the load changes, and is repeated periodically for as long as the load
differs from the idle load that other nodes assume by default.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshd.core import Effect, Publish
from protocols.record import Beacon
from protocols.types import MILLISECOND, SECOND, Duration, Instant

BEACON_PERIOD_NS = 10 * SECOND
"""Interval at which a node repeats its load beacon while the load is unchanged."""

BEACON_GAP_NS = 200 * MILLISECOND
"""Minimum interval between two load beacons of a node."""

BEACON_GAP_MAX_NS = 20 * SECOND
"""Upper limit to which the minimum beacon interval is stretched on a slow computer.

It must stay below `BEACON_AGE_MAX_NS`, the age at which other nodes ignore a beacon.
"""

BEACON_TTL_NS = 30 * SECOND
"""Time to live of a load beacon in gossip.

It is the same for every beacon. If an old beacon outlived a newer one, nodes that had missed the
newer one would spread the old one again.
"""

QUEUE_CHANGE_MIN = 0.25
"""Fraction by which a queue must shrink before a node publishes that ahead of the next period.

Every beacon is flooded to all nodes, so a long queue must not cause one for each of its shards.
"""


class BeaconPublisher:
    """Rate-limits a node's load beacons, and suppresses them while the node is idle.

    No beacon is needed while the load equals the idle load in the roster or in the node's presence
    statement, because other nodes assume that load by default.
    """

    def __init__(self) -> None:
        self.publish_at: Instant | None = 0
        """Time at which the next beacon is due, or None while other nodes already know the load."""
        self._known: Beacon | None = None
        self._last: Beacon | None = None
        self._published_at: Instant = 0

    def set_known(self, beacon: Beacon | None) -> None:
        """Set the load that other nodes assume while this node publishes no beacons."""
        self._known = beacon

    def update(
        self, current: Beacon, now: Instant, gap_ns: Duration = BEACON_GAP_NS
    ) -> list[Effect]:
        """Return an effect that publishes `current` if a beacon is due. Call after every event.

        A changed load is published `gap_ns` after the last beacon, or with the next periodic beacon
        if that is sooner. If `gap_ns` exceeds the period, the period is stretched to cover it.
        """
        if current == self._last == self._known:
            self.publish_at = None
            return []
        due = self.publish_at
        if due is None or self._has_changed(current):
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

    def _has_changed(self, current: Beacon) -> bool:
        """Return whether the load differs from the last beacon by more than a slightly shorter
        queue.
        """
        last = self._last
        if last is None or current.queued >= last.queued:
            return current != last
        return (
            last.queued - current.queued >= QUEUE_CHANGE_MIN * last.queued
            or abs(last.wait_ns - current.wait_ns) >= QUEUE_CHANGE_MIN * last.wait_ns
            or replace(current, queued=last.queued, wait_ns=last.wait_ns) != last
        )
