"""Decides when a node publishes its load in a beacon.

A beacon is published when the load changes, and is repeated periodically for as long as the load
differs from the idle load that other nodes assume by default. If only its power differs, a node
publishes one beacon with a forecast instead, and is silent for as long as the forecast holds.
A node whose slots are full gives its beacon a hold time, and is silent for the predicted wait.
A node that announces its condition is never silent for longer than `CONDITION_PERIOD_NS`.
"""

from collections.abc import Callable
from typing import TypeAlias

from msgspec.structs import replace

from meshd.core import Effect, Publish
from meshd.network.gossip.beacon_reach import CORRECTION_NS, is_routine
from meshd.scheduler.power.forecast import report_of, step_at
from protocols.record import Beacon, Condition, PowerForecast
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration, Instant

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

A beacon with a forecast lives until this long after its last step, and so do the beacons that
replace it. If an old beacon outlived a newer one, nodes that had missed the newer one would spread
the old one again.
"""

BEACON_HOLD_MAX_NS = MINUTE
"""Longest usual hold time. It bounds how long a node that misses the next beacon is misled."""

LASTING_HOLD_MAX_NS = 5 * MINUTE
"""Longest hold time of a beacon whose node has been steadily busy for twice that time."""

FORECAST_SPAN_NS = HOUR
"""Interval at which a node renews its forecast if its power does not become ample."""

FORECAST_GRID_NS = 5 * MINUTE
"""Time to whose multiples the expiry of forecasts is rounded up, so that one timer serves many.

It is also the span of a forecast in a lattice, where a statement lives for at most ten minutes.
"""

CONDITION_PERIOD_NS = MINUTE
"""Interval at which a node that announces its condition publishes a beacon, even if it is idle."""

QUEUE_CHANGE_MIN = 0.25
"""Fraction by which a queue must shrink before a node publishes that ahead of the next period.

Every beacon is flooded for several hops, so a long queue must not cause one for each of its shards.
"""

_Predict: TypeAlias = Callable[[Instant], PowerForecast | None]
"""A function that returns a node's power forecast, or None if it need not send one."""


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
        self._was_idle = False
        """Whether the node had no work when it published its last beacon."""
        self._forecast_expires_at: Instant = 0
        """The time until which other nodes may hold a forecast of this node."""
        self._must_replace = False
        """Whether other nodes still hold the beacon of this node's last shutdown, or one with a
        hold time from before a restart.
        """
        self._hold_ns: Duration = 0
        """The hold time of the last beacon, which `_last` does not include."""
        self._held_until: Instant = 0
        """The latest end of the hold time of any beacon of this node."""
        self._may_hold_from: Instant = 0
        """The time from which a beacon travels no farther than the one that will replace it."""
        self._must_repeat = False
        """Whether the last beacon cut a hold time short, and is sent twice in case it is lost."""
        self._steady_since: Instant = 0
        """The time from which all beacons have had a hold time and as many running shards."""
        self._measure: Callable[[Instant], Condition] | None = None
        self._announce_at: Instant | None = None
        """Time at which the node's condition is due again, or None if it is not announced."""

    def announce(self, measure: Callable[[Instant], Condition]) -> None:
        """Add the node's condition to every beacon from now on. It is no part of the load."""
        self._measure = measure
        self._announce_at = 0

    @property
    def reports_power(self) -> bool:
        """Whether this node's latest beacon reported a battery."""
        return self._last is not None and self._last.power is not None

    def set_known(self, beacon: Beacon | None) -> None:
        """Set the load that other nodes assume while this node publishes no beacons."""
        self._known = beacon

    def on_own(self, beacon: Beacon) -> None:
        """Take note of a beacon under this node's key, which may predate a restart.

        Other nodes follow the forecast in such a beacon until this node replaces it. After the
        beacon of a graceful shutdown, which offers no slots, they send no work. The next beacon is
        then published even if it reports only the idle load.
        """
        beacon = without_condition(beacon)
        if not beacon.slots and self._last is not None and self._last.slots:
            self._last = beacon
            self._must_replace = True
        if beacon.hold_ns and replace(beacon, hold_ns=None) != self._last:
            self._last = beacon
            self._must_replace = True
        if beacon.forecast and beacon != self._last:
            self._last = beacon
            self._keep_until_end(beacon.forecast)

    def is_rate_limited(self, now: Instant, gap_ns: Duration) -> bool:
        """Return whether the next beacon is scheduled so soon that no change can advance it."""
        due = self.publish_at
        return due is not None and now < due <= self._published_at + gap_ns

    def update(
        self,
        current: Beacon,
        now: Instant,
        gap_ns: Duration = BEACON_GAP_NS,
        predict: _Predict | None = None,
    ) -> list[Effect]:
        """Return an effect that publishes `current` if a beacon is due. Call after every event.

        A changed load is published `gap_ns` after the last beacon, or with the next periodic beacon
        if that is sooner. If `gap_ns` exceeds the period, the period is stretched to cover it.

        Args:
            predict: Returns the node's power forecast, or None if it need not send one.
                It is given only while the node has no work. The first beacon after work has no
                forecast, because more work often follows at once.
        """
        if self._announce_at is None:
            return self._update(current, now, gap_ns, predict)
        self._announce_at = min(self._announce_at, now + CONDITION_PERIOD_NS)  # Clocks go back.
        if self._announce_at <= now:
            effects = self._publish_due(current, now, gap_ns, predict)
        else:
            effects = self._update(current, now, gap_ns, predict)
        if effects:  # All nodes announce at the same times, so that their beacons share frames.
            self._announce_at = now - now % CONDITION_PERIOD_NS + CONDITION_PERIOD_NS
        if self.publish_at is None or self.publish_at > self._announce_at:
            self.publish_at = self._announce_at
        return effects

    def _update(
        self, current: Beacon, now: Instant, gap_ns: Duration, predict: _Predict | None
    ) -> list[Effect]:
        """Publish a beacon if the load calls for one, and set the time of the next."""
        if self._last is not None and (forecast := self._last.forecast):
            has_ended = now >= forecast[-1].at
            if not has_ended and predict and predict(now) == forecast:
                self.publish_at = forecast[-1].at
                return []
            if has_ended and current == self._known == predicted(current, forecast, now):
                self._last = current
        if current == self._last == self._known and not self._must_repeat:
            self.publish_at = None
            return []
        due = self.publish_at
        if due is None or self._has_changed(current):
            soonest = self._published_at + gap_ns
            due = soonest if due is None else min(due, soonest)
        self.publish_at = due
        return [] if due > now else self._publish_due(current, now, gap_ns, predict)

    def _publish_due(
        self, current: Beacon, now: Instant, gap_ns: Duration, predict: _Predict | None
    ) -> list[Effect]:
        """Publish a beacon with its hold time or its forecast, and set the time of the next."""
        self._set_hold(current, now)
        periods = -(-gap_ns // BEACON_PERIOD_NS)
        self.publish_at = now - now % BEACON_PERIOD_NS + periods * BEACON_PERIOD_NS + self._hold_ns
        if predict and self._was_idle and (forecast := predict(now)):
            current = replace(current, forecast=forecast)
            self.publish_at = forecast[-1].at
            self._keep_until_end(forecast)
        self._was_idle = predict is not None
        return [self._publish(current, now)]

    def _publish(self, current: Beacon, now: Instant) -> Publish:
        """Return the effect that publishes a load, which outlives all beacons that it replaces."""
        self._last = current
        self._published_at = now
        left_ns = self._forecast_expires_at - now
        anew = left_ns > 0 or self._must_replace
        self._must_replace = False
        if self._hold_ns:
            current = replace(current, hold_ns=self._hold_ns)
        if self._measure is not None:
            current = replace(current, condition=self._measure(now))
        ttl_ns = max(BEACON_TTL_NS, left_ns, self._held_until - now + BEACON_TTL_NS)
        return Publish(current, ttl_ns, anew=anew)

    def _set_hold(self, current: Beacon, now: Instant) -> None:
        """Choose the hold time of the beacon that is about to be published.

        It is the predicted wait in whole periods, so that repeated beacons still share frames. A
        beacon with a queue gets none, because it invites work stealing only while it is recent.
        """
        last = self._last
        if last is not None and last.hold_ns:  # It predates a restart.
            self._held_until = now + last.hold_ns
        if last is not None and (last.hold_ns or not is_routine(last, self._known)):
            self._may_hold_from = now + CORRECTION_NS
        self._must_repeat = self._held_until > now + BEACON_PERIOD_NS and current != last
        if not self._hold_ns or last is None or last.running != current.running:
            self._steady_since = now
        is_lasting = now - self._steady_since >= 2 * LASTING_HOLD_MAX_NS
        hold_max_ns = LASTING_HOLD_MAX_NS if is_lasting else BEACON_HOLD_MAX_NS
        self._hold_ns = 0
        is_steady = current.wait_ns >= BEACON_PERIOD_NS and not current.queued
        if is_steady and now >= self._may_hold_from and is_routine(current, self._known):
            hold_ns = round(current.wait_ns / BEACON_PERIOD_NS) * BEACON_PERIOD_NS
            self._hold_ns = min(hold_ns, hold_max_ns)
        earlier = min(self._held_until, now + LASTING_HOLD_MAX_NS)  # The clock may have gone back.
        self._held_until = max(earlier, now + self._hold_ns) if self._hold_ns else earlier

    def _keep_until_end(self, forecast: PowerForecast) -> None:
        """Make this and all later beacons live for as long as the one with `forecast` does."""
        end = forecast[-1].at - forecast[-1].at % -FORECAST_GRID_NS
        self._forecast_expires_at = max(self._forecast_expires_at, end + BEACON_TTL_NS)

    def _has_changed(self, current: Beacon) -> bool:
        """Return whether the load differs from the last beacon by more than a slightly shorter
        queue. Other priorities in the queue are no reason for a beacon.
        """
        last = self._last
        if last is not None and last.priorities != current.priorities:
            current = replace(current, priorities=last.priorities)
        if last is None or current.queued >= last.queued:
            return current != last
        return (
            last.queued - current.queued >= QUEUE_CHANGE_MIN * last.queued
            or abs(last.wait_ns - current.wait_ns) >= QUEUE_CHANGE_MIN * last.wait_ns
            or replace(current, queued=last.queued, wait_ns=last.wait_ns) != last
        )


def without_condition(beacon: Beacon) -> Beacon:
    """Return the load in a beacon, which can be compared with other loads."""
    return beacon if beacon.condition is None else replace(beacon, condition=None)


def predicted(idle: Beacon, forecast: PowerForecast, at: Instant) -> Beacon:
    """Return an idle load with the speed and power that a forecast gives for the time `at`."""
    speed, power = report_of(step_at(forecast, at), at)
    return replace(idle, speed=speed, power=power)
