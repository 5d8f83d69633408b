"""The steady clock, by which a node dates its data and decides when to delete it.

It is a monotonic clock that continues over restarts, from a stored row. It shows mission time
until that jumps, and leaves out every jump: a step while the node runs, or a gap over a restart
that is negative or longer than ordinary downtime.

A jump is never made up for, even if it proves to be real downtime. Data that was stamped after the
jump would otherwise age by its length at once. Data can therefore expire late, but not early.
"""

from collections.abc import Iterable
from typing import Annotated

import msgspec
from msgspec.structs import replace

from meshd.cluster.clocks import CORRECTION_MAX_NS
from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from protocols.bounds import NANOSECONDS_MAX
from protocols.types import HOUR, SECOND, Duration, Instant

DOWNTIME_MAX_NS = 48 * HOUR
"""Longest gap over a restart that counts as time that has passed. A longer one is a jump."""

ABSENCE_MAX_NS = 365 * 24 * HOUR
"""Longest jump that may have been real downtime. After a longer one, a date was surely wrong."""

UNDONE_NS = HOUR
"""Largest sum of jumps that cancel each other. The downtime of their reboots remains in it."""

PROBATION_NS = 7 * 24 * HOUR
"""Time without a jump or a neighbour that disagrees, after which the new date is believed."""

SAVE_NS = SECOND
"""Age of the stored row from which it is written along with any other commit."""

IDLE_SAVE_NS = 6 * HOUR
"""Age of the stored row from which it is written after any event, in a commit of its own."""

WITNESSED_MAX = 8
"""Number of recent offsets for which the clock remembers that a neighbour agreed."""

_Offset = Annotated[int, msgspec.Meta(ge=-NANOSECONDS_MAX, le=NANOSECONDS_MAX)]


class ClockRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent state of a steady clock. An offset is mission time minus steady time."""

    at: Instant = 0
    """The steady time at which the row was written."""
    ahead_ns: _Offset = 0
    """The present offset."""
    trusted_ns: _Offset = 0
    """The offset at which the date was last known to be right, as when a neighbour agreed."""
    settled_ns: _Offset = 0
    """The last offset that has outlasted its probation."""
    settles_at: Instant = 0
    """The steady time at which the probation of the present offset ends."""
    counted_ns: Duration = 0
    """The downtime that has been counted since the date was last known to be right."""
    excess_ns: Duration = 0
    """The counted time that may not have passed: small steps, or downtime before a correction."""
    excess_until: Instant = 0
    """The steady time of that step or correction. Earlier stamps may seem `excess_ns` too old."""
    witnessed: tuple[_Offset, ...] = ()
    """The recent offsets at which a neighbour's clock has agreed with mission time."""
    jumped_at: Instant = 0
    """The mission time at which the present offset began."""


CLOCK_ROW = RowKind("steady-clock", packed(ClockRow), RowPolicy.SOFT_STATE)
"""The stored row that holds the `ClockRow`."""


class SteadyClock:
    """A clock that runs with mission time, but leaves out its jumps and never runs backwards.

    Use `read` and `mission_time` for ages and lifetimes that this node measures itself. Their
    values are not dates, since the offset from mission time can be years. Use `earliest` and
    `surely_at` for a date that another node has set, or that was stored as mission time.

    Attributes:
        ahead_ns: How far mission time is ahead of this clock: the sum of all jumps.
        save_at: The mission time from which `save` is due after any event.
        stale_at: The mission time from which `save` is due along with another write.
    """

    def __init__(self) -> None:
        self._row = ClockRow()
        self.ahead_ns: Duration = 0
        self._floor: Instant = -NANOSECONDS_MAX
        """The steady time at which the clock waits for a mission time that is slightly behind."""
        self.save_at: Instant = NANOSECONDS_MAX
        self.stale_at: Instant = NANOSECONDS_MAX

    # --- queries --------------------------------------------------------------------------------

    @property
    def unconfirmed_ns(self) -> Duration:
        """How far mission time has jumped since a neighbour last agreed with it, or 0."""
        row = self._row
        jumped_ns = row.ahead_ns - row.trusted_ns
        return jumped_ns if row.witnessed or row.ahead_ns != row.settled_ns else 0

    @property
    def probation_ends_at(self) -> Instant:
        """The mission time at which the probation of the latest jump ends, or 0 without a jump."""
        return self.mission_time(self._row.settles_at) if self._row.settles_at else 0

    def read(self, now: Instant) -> Instant:
        """Return the steady time at the mission time `now`."""
        return max(self._floor, now - self._row.ahead_ns)

    def mission_time(self, steady: Instant) -> Instant:
        """Return the mission time at which this clock shows `steady`, for a timer or a date."""
        return max(0, steady + self._row.ahead_ns)

    def latest(self, steady: Instant) -> Instant:
        """Return the latest true time at which this clock may have shown `steady`."""
        row = self._row
        excess_ns = row.excess_ns if steady < row.excess_until else 0
        return max(0, steady + max(row.ahead_ns, row.trusted_ns) + excess_ns)

    def earliest(self, now: Instant) -> Instant:
        """Return mission time without a forward jump that is still on probation.

        A date has surely passed once the result has reached it.
        """
        return now - max(0, self._row.ahead_ns - self._row.settled_ns)

    def surely_at(self, date: Instant, known_since: Instant | None = None) -> Instant:
        """Return the mission time at which `earliest` reaches a date, to set a timer.

        Args:
            known_since: The mission time at which this node has learned of the date. If no jump has
                occurred since, the result is the date itself.
        """
        row = self._row
        if known_since is not None and known_since >= row.jumped_at:
            return date
        return date + max(0, row.ahead_ns - row.settled_ns)

    def redated(self, date: Instant, ahead_ns: Duration) -> Instant:
        """Return a date that this node derived from its clock, corrected for the jumps since.

        The date stands if a neighbour agreed with the clock of that time and the jumps may have
        been real downtime. They were not if they have only undone an earlier jump backwards.

        Args:
            ahead_ns: The value of `ahead_ns` when the date was derived.
        """
        row = self._row
        jumped_ns = row.ahead_ns - ahead_ns
        if ahead_ns in row.witnessed and abs(jumped_ns) <= ABSENCE_MAX_NS:
            earlier = row.witnessed[: row.witnessed.index(ahead_ns)]
            if jumped_ns <= 0 or all(abs(row.ahead_ns - each) > UNDONE_NS for each in earlier):
                return date
        return min(max(0, date + jumped_ns), NANOSECONDS_MAX)

    # --- changes --------------------------------------------------------------------------------

    def restore(
        self,
        rows: Iterable[tuple[str, bytes]],
        now: Instant,
        *,
        is_chosen: bool = False,
        ran_at: Instant | None = None,
    ) -> None:
        """Continue from the stored row, or start at mission time if there is none.

        Args:
            is_chosen: Whether the user has set mission time with an epoch, so that it is right.
            ran_at: The latest date in a store that has data but no row of the clock. The clock
                continues from it if mission time is too much later for ordinary downtime.
        """
        self.save_at = now
        value = next((value for key, value in rows if key == CLOCK_ROW.prefix), None)
        if value is not None:
            row = CLOCK_ROW.decode(value)
        elif ran_at is not None and now - ran_at > DOWNTIME_MAX_NS:
            # Other nodes may know the expiries of its letters, so `redated` must leave them.
            row = ClockRow(ran_at, witnessed=(0,))
        else:
            return
        self._row = row
        self.ahead_ns = row.ahead_ns
        gap_ns = now - row.ahead_ns - row.at
        if 0 <= gap_ns <= DOWNTIME_MAX_NS:
            self._row = replace(row, counted_ns=row.counted_ns + gap_ns)
            return
        self._floor = row.at + SAVE_NS  # No stored stamp is later than this.
        if not -CORRECTION_MAX_NS <= gap_ns < 0:
            self._jump(gap_ns - SAVE_NS, now)
            if is_chosen:
                self._settle(now)

    def on_step(self, by_ns: Duration, now: Instant) -> None:
        """Leave out a step of mission time, unless it is within the tolerance of clocks.

        A smaller step counts as time that has passed, so it makes earlier stamps seem too old.
        """
        if by_ns > CORRECTION_MAX_NS:
            self._jump(by_ns, now)
            return
        row = self._row
        # Small steps add up, but only from one end of the tolerance to the other.
        excess_ns = max(row.excess_ns, min(row.excess_ns + by_ns, 2 * CORRECTION_MAX_NS))
        self._row = replace(row, excess_ns=excess_ns, excess_until=self.read(now))

    def on_neighbour(self, ahead_ns: Duration, now: Instant) -> None:
        """Take note that mission time was measured to be `ahead_ns` ahead of a neighbour's."""
        row = self._row
        if abs(ahead_ns) > CORRECTION_MAX_NS:
            if row.ahead_ns != row.settled_ns:
                self._row = replace(row, settles_at=self.read(now) + PROBATION_NS)
            if not row.witnessed:  # Nothing shows that this node's first date was the right one.
                trusted_ns = min(max(row.trusted_ns, row.ahead_ns - ahead_ns), NANOSECONDS_MAX)
                self._row = replace(self._row, trusted_ns=trusted_ns)
        elif row.counted_ns or row.trusted_ns != row.ahead_ns or row.ahead_ns not in row.witnessed:
            self._trust(now)
            others = (each for each in row.witnessed if each != row.ahead_ns)
            self._row = replace(self._row, witnessed=(*others, row.ahead_ns)[-WITNESSED_MAX:])

    def save(self, now: Instant) -> Persist:
        """End a probation that is over, and return the effect that stores the clock."""
        steady = self.read(now)
        if self._row.ahead_ns != self._row.settled_ns and self._row.settles_at <= steady:
            self._settle(now)
        self._row = replace(self._row, at=steady)
        self.stale_at = self.mission_time(steady) + SAVE_NS
        self.save_at = now + IDLE_SAVE_NS
        return Persist(CLOCK_ROW.prefix, msgspec.msgpack.encode(self._row))

    def _jump(self, by_ns: Duration, now: Instant) -> None:
        self.ahead_ns += by_ns
        self._row = replace(self._row, ahead_ns=self.ahead_ns, jumped_at=now)
        self._row = replace(self._row, settles_at=self.read(now) + PROBATION_NS)
        self.save_at = now

    def _settle(self, now: Instant) -> None:
        self._trust(now)
        self._row = replace(self._row, settled_ns=self._row.ahead_ns)

    def _trust(self, now: Instant) -> None:
        """Take the present date as right. If it was set back, counted downtime may not be real."""
        row = self._row
        excess_ns = min(row.counted_ns, row.trusted_ns - row.ahead_ns)
        if excess_ns > 0:
            excess_ns = max(excess_ns, row.excess_ns)
            row = replace(row, excess_ns=excess_ns, excess_until=self.read(now))
        self._row = replace(row, trusted_ns=row.ahead_ns, counted_ns=0)
