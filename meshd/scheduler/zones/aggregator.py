"""An aggregator's table of tallies, which is soft state that each round of roll calls rebuilds."""

from collections.abc import Iterable

from meshd.base.waits import REAL_TIME, Pace
from meshd.scheduler.zones.layout import ROUND_NS, ZoneLayout
from protocols.types import Duration, Instant
from protocols.zones import TALLIES_MAX, Tallies, Tally

TALLY_TTL_NS = 5 * ROUND_NS // 2
"""Time for which a tally counts, so that one lost roll call does not make its satellites dead."""


class Aggregator:
    """Keeps the latest tallies of one district."""

    def __init__(self, layout: ZoneLayout, district: int, pace: Pace = REAL_TIME) -> None:
        self._layout = layout
        self._district = district
        self._since: Instant | None = None
        """The time of the first report."""
        self._ttl_ns: Duration = pace.stretch(TALLY_TTL_NS)
        self._zones: dict[int, list[tuple[Tally, Instant]]] = {}
        """The tallies of each zone, by its first site, each with the time of its arrival."""

    def add(self, tallies: Iterable[Tally], now: Instant) -> None:
        """Keep some tallies in place of those that they overlap, if they belong to the district.

        A satellite that dies splits its run in two, so the next round already leaves it out.
        """
        self._since = now if self._since is None else self._since
        for tally in tallies:
            if is_within(self._layout, self._district, tally):
                zone = self._layout.zone_of(tally.first).start
                others = [old for old in self._zones.get(zone, ()) if not _overlap(old[0], tally)]
                self._zones[zone] = [*others, (tally, now)]

    def is_complete(self, now: Instant) -> bool:
        """Return whether this node has listened for so long that silent satellites are dead."""
        return self._since is not None and now >= self._since + self._ttl_ns

    def tallies(self, now: Instant) -> Tallies:
        """Return the tallies that have not expired, in the order of their sites."""
        entries = (entry for zone in self._zones.values() for entry in zone)
        fresh = [(tally, at) for tally, at in entries if now < at + self._ttl_ns]
        ordered = sorted((tally for tally, _ in fresh), key=lambda tally: tally.first)
        oldest = min((at for _, at in fresh), default=now)
        return Tallies(tuple(ordered[:TALLIES_MAX]), max(0, now - oldest))


def is_within(layout: ZoneLayout, district: int, tally: Tally) -> bool:
    """Return whether a tally's satellites all belong to one zone of a district."""
    is_inside = tally.first in layout.district(district)
    return is_inside and tally.first + tally.satellites <= layout.zone_of(tally.first).stop


def _overlap(a: Tally, b: Tally) -> bool:
    return a.first < b.first + b.satellites and b.first < a.first + a.satellites
