"""The passes that operators have booked at ground stations whose antennas they rent."""

from typing import NamedTuple

from meshd.orbits.sky.timescale import DAY, format_time
from protocols.types import Instant

RUNNING_OUT_NS = DAY
"""Time before the end of a station's last booking from which the operator is warned."""


class BookedPass(NamedTuple):
    """An interval [begin, finish) in which a station's antenna serves one satellite."""

    station: str
    satellite: str
    begin: Instant
    finish: Instant


class BookedPasses(NamedTuple):
    """The stations that link only during booked passes, and those passes. Both are sorted."""

    stations: tuple[str, ...] = ()
    passes: tuple[BookedPass, ...] = ()

    def served(self, antennas: int) -> list[BookedPass]:
        """Return the parts of the passes for which their stations have an antenna.

        Bookings overlap if two authors made them at the same time. The one that begins first keeps
        its antenna, and the other gets the time that remains. No two parts of one pair overlap.
        """
        free_at: dict[str, list[Instant]] = {}
        served_until: dict[tuple[str, str], Instant] = {}
        parts = []
        for each in sorted(self.passes, key=lambda each: (each.begin, each.finish, each)):
            ends = free_at.setdefault(each.station, [])
            has_spare = len(ends) < antennas
            begin = max(each.begin, served_until.get(each[:2], 0), 0 if has_spare else min(ends))
            if begin >= each.finish:
                continue
            # Take the antenna that was freed last, so that the others stay free for earlier times.
            if idle := [end for end in ends if end <= begin]:
                ends.remove(max(idle))
            ends.append(each.finish)
            served_until[each[:2]] = each.finish
            parts.append(each._replace(begin=begin))
        return parts

    def warnings(self, now: Instant) -> list[str]:
        """Return a warning for each station whose bookings have run out, or will within a day."""
        last = dict.fromkeys(self.stations, now)
        for each in self.passes:
            last[each.station] = max(last[each.station], each.finish)
        return [
            f"the last booked pass of {station} ends at {format_time(end)}"
            if end > now
            else f"{station} has no booked pass left, so it links to no satellite"
            for station, end in last.items()
            if end < now + RUNNING_OUT_NS
        ]
