"""The steady clock, by which a node dates its data and decides when to delete it."""

from __future__ import annotations

from protocols.types import Duration, Instant


class SteadyClock:
    """A clock that follows mission time, except that it ignores a step until that is confirmed."""

    def __init__(self) -> None:
        self._ahead_ns: Duration = 0
        """How far mission time is ahead of this clock."""

    def read(self, now: Instant) -> Instant:
        """Return the steady time at the mission time `now`."""
        return now - self._ahead_ns

    def mission_time(self, steady: Instant) -> Instant:
        """Return the mission time at which this clock will show `steady`, to set a timer."""
        return steady + self._ahead_ns

    def latest(self, steady: Instant) -> Instant:
        """Return the latest true time at which this clock may have shown `steady`."""
        return steady + max(0, self._ahead_ns)
