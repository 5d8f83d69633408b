"""Reads a time that a table splits over several columns, such as a date, a time and a time zone."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from meshd.base.intake.no_readings import NoReading, is_missing, is_sentinel
from protocols.types import SECOND
from sim.research.inputs import column_like, parse_instant

_ZONE = r"TZ|TIME_?ZONE|(UTC|GMT|TZ|TIME_?ZONE)_?OFFSET(_H|_HOURS)?"
"""Pattern for the name of a column of time zones."""

_FRACTIONS = {
    "MS|MSECS?|MILLIS|MILLISEC(OND)?S?": 3,
    "USECS?|MICROS|MICROSEC(OND)?S?": 6,
    "NSECS?|NANOS|NANOSEC(OND)?S?": 9,
}
"""Patterns for the name of a column with fractions of a second, each with its number of digits."""

_OFFSET = re.compile(r"(?:UTC|GMT)? ?([+-]?)(\d\d?)(?::?([0-5]\d)|(\.\d+))?", re.IGNORECASE)
"""Pattern for an offset from UTC. It captures the sign, the hours, and minutes or a fraction."""

_LOCAL_TIME = re.compile(r"(\d{4}[-/][\d/-]{3,5})[ T-](\d\d?)(:\d\d(?::\d\d(?:[.,]\d*)?)?)")
"""Pattern for a date and time without a zone. It captures the date, the hour and the rest."""


class TimeColumns(NamedTuple):
    """The names of the columns that together give a time. Those that a table lacks are empty."""

    time: str
    """The column with the whole time, the time of day, or only the second."""
    date: tuple[str, ...] = ()
    """The column with the date, or those with the year, the month and the day."""
    clock: tuple[str, ...] = ()
    """The columns with the hour and the minute, if `time` has only the second."""
    half_day: str = ""
    """The column with AM or PM."""
    zone: str = ""
    fraction: str = ""
    digits: int = 0
    """The number of decimal places that `fraction` stands for."""

    @property
    def names(self) -> tuple[str, ...]:
        others = self.half_day, self.zone, self.fraction
        return tuple(filter(None, (*self.date, *self.clock, self.time, *others)))

    def text_in(self, cells: Mapping[str, str]) -> str:
        """Return the time in a row as one text, which is the cell if it has no other parts.

        Raises:
            ValueError: If the time zone is not clear, and `NoReading` if a part is a sentinel.
        """
        text = cells[self.time]
        if self.clock:
            text = _joined(cells, (*self.clock, self.time), ":")
        if self.date and re.match(r"\d\d?:", text):
            text = f"{_joined(cells, self.date, '-')} {text}"
        if self.fraction and re.fullmatch(r"\d{1,10}|.*\d:\d\d:\d\d", text):
            fraction = _joined(cells, (self.fraction,), "", self.digits)
            if len(fraction) > self.digits:
                raise ValueError(
                    f"{self.fraction.lower()} is {fraction}, which is no part of a second"
                )
            text += f".{fraction}"
        found = _LOCAL_TIME.fullmatch(text) if self.date or self.half_day or self.zone else None
        if found is None:
            return text
        hour = int(found[2])
        if half := self.half_day and cells[self.half_day].upper().replace(".", ""):
            if half not in ("AM", "PM"):
                raise ValueError(f"{self.half_day.lower()} is {half!r}, not AM or PM")
            hour = hour % 12 + 12 * (half == "PM")
        text = f"{found[1].replace('/', '-')} {hour:02}{found[3]}"
        return text + _offset(cells[self.zone], text) if self.zone else text


def find_time(
    time: str, sample: Sequence[Mapping[str, str]], taken: Collection[str] = ()
) -> TimeColumns:
    """Find the columns that complete the column `time`.

    Args:
        sample: The cells of the table's first rows.
        taken: The columns that have another meaning.
    """
    header = [name for name in sample[0] if name == time or name not in taken]
    others = [name for name in header if name != time]
    calendar = _all_like(others, "YEAR|YYYY|YR", "MONTH|MON?", "DAY|DD")
    date = calendar or _all_like(others, r"(UTC_|GPS_|LOCAL_)?DATE(_UTC|_LOCAL)?|DAY")
    clock = _clock(header)[:2] if time == second_column(header) else ()
    zone = "" if re.search("UTC|GMT", time) else column_like(others, _ZONE)
    columns = TimeColumns(time, date, clock, column_like(others, "AM_?PM"), zone)
    for name in header[header.index(time) + 1 :][:1]:
        for pattern, digits in _FRACTIONS.items():
            cells = [row[name] for row in sample if not is_missing(row.get(name, ""))]
            is_fraction = cells and all(cell.isdigit() and len(cell) <= digits for cell in cells)
            if re.fullmatch(pattern, name) and is_fraction:
                return columns._replace(fraction=name, digits=digits)
    return columns


def second_column(header: Iterable[str]) -> str:
    """Return the column of seconds if the table also has those of hours and minutes, or else ""."""
    return "".join(_clock(list(header))[2:])


def is_zone_column(name: str) -> bool:
    """Return whether a column holds time zones, although its name may suggest times."""
    return bool(re.fullmatch(_ZONE, name))


def has_no_negative_times(cells: Sequence[str]) -> bool:
    """Return whether a column counts up from zero or later, so that -999 in it is no time."""
    return cells[:1] != ["-1"] and all(is_sentinel(cell) for cell in cells if cell.startswith("-"))


def _clock(header: Sequence[str]) -> tuple[str, ...]:
    return _all_like(header, "HOURS?|HH|HR", "MINUTES?|MIN|MM", "SECONDS?|SEC|SS")


def _all_like(header: Sequence[str], *patterns: str) -> tuple[str, ...]:
    """Return a column for each pattern, or none at all if one is absent."""
    names = tuple(column_like(header, pattern) for pattern in patterns)
    return names if all(names) else ()


def _joined(cells: Mapping[str, str], names: Sequence[str], mark: str, digits: int = 2) -> str:
    """Join cells with `mark` between them, padding the whole part of each with zeros."""
    parts = []
    for name in names:
        whole, point, fraction = cells[name].removesuffix(".0").partition(".")
        if is_sentinel(cells[name]) and not (whole.isdigit() and len(whole) <= digits):
            raise NoReading(f"{name.lower()} is {cells[name]!r}")
        parts.append(whole.zfill(digits) + point + fraction)
    return mark.join(parts)


def _offset(zone: str, local: str) -> str:
    """Return the offset from UTC, such as `+05:30`, that a time zone has at a local time."""
    if is_missing(zone) or zone.upper() in ("UTC", "GMT", "Z"):
        return ""
    if (found := _OFFSET.fullmatch(zone)) and int(found[2]) <= 14:
        minutes = int(found[3] or round(60 * float(found[4] or 0)))
        return f"{found[1] or '+'}{found[2]:0>2}:{minutes:02}"
    advice = "write an offset such as -08:00, or a name such as America/Los_Angeles"
    try:
        rules = ZoneInfo(zone) if "/" in zone else None  # abbreviations such as IST are ambiguous
    except (ZoneInfoNotFoundError, ValueError, OSError):
        rules = None
    if rules is None:
        raise ValueError(f"the time zone {zone!r} is not known; {advice}")
    seconds = parse_instant(re.sub(r"( \d\d:\d\d).*", r"\1:00", local)) // SECOND
    moment = datetime(1970, 1, 1, tzinfo=rules) + timedelta(seconds=seconds)  # on the wall clock
    if moment.utcoffset() != moment.replace(fold=1).utcoffset():
        raise ValueError(f"the clocks of {zone} change at {local}: write an offset such as -08:00")
    return f"{moment:%z}"
