"""The detection of stragglers on the node that runs them.

Only the holder knows when a run began, as a shard may first wait for its inputs or its slot. It
sends `Overdue`, and the coordinator decides whether to start a backup copy.
"""

from collections.abc import Mapping

from meshd.base.timers import Timers
from meshd.base.waits import Pace
from meshd.core import Effect
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from meshd.scheduler.jobs.holder.renewals import Renewals
from meshd.scheduler.placement.messenger import JobMessenger
from protocols.delays import Overdue
from protocols.types import SECOND, Duration, Instant

OVERDUE_FACTOR = 1.5
"""Multiple of its expected time after which a run is reported as overdue."""

OVERDUE_MIN_NS = 2 * SECOND
"""Minimum excess over its expected time before a run is reported as overdue."""


class OverdueRuns:
    """Reports each overdue run, and again whenever its time has doubled, in case that is lost."""

    def __init__(
        self,
        held: Mapping[Lease, HeldShard],
        messenger: JobMessenger,
        renewals: Renewals,
        pace: Pace,
    ) -> None:
        self._held = held
        self._messenger = messenger
        self._renewals = renewals
        self._excess_min_ns = pace.stretch(OVERDUE_MIN_NS)
        self._timers: Timers[Lease] = Timers()

    def next_deadline(self) -> Instant | None:
        return self._timers.next_deadline()

    def watch(self, shard: HeldShard, expected_ns: Duration, now: Instant) -> None:
        """Start the timer of a running shard that should take `expected_ns` on this node."""
        late_ns = max(round(OVERDUE_FACTOR * expected_ns), expected_ns + self._excess_min_ns)
        self._timers.set(shard.lease, max(now, shard.since + late_ns))

    def cancel(self, lease: Lease) -> None:
        self._timers.set(lease, None)

    def wake(self, now: Instant) -> list[Effect]:
        """Send the reports that are due. None waits in a gap, as its time would then be wrong."""
        effects: list[Effect] = []
        for lease in self._timers.pop_due(now):
            shard = self._held[lease]
            ran_ns = now - shard.since
            gap_ends_at = self._renewals.gap_ends_at(shard.scheduler, now)
            self._timers.set(lease, gap_ends_at or now + max(ran_ns, self._excess_min_ns))
            if gap_ends_at is None:
                effects.append(self._messenger.send(shard.scheduler, Overdue(*lease, ran_ns), now))
        return effects
