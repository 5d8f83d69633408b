"""Reads a time that a table splits over several columns, such as a date, a time and a time zone."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from meshd.base.intake.no_readings import NoReading, is_missing, is_sentinel
from meshd.base.intake.tables import TableRow
from meshd.base.intake.zones import (
    IN_ZONE,
    ZONE_COLUMN,
    is_utc,
    rules_of,
    utc_offset,
    zone_in_heading,
    zone_in_remarks,
)
from protocols.types import SECOND
from sim.scenario.cells import column_like, parse_instant

_FRACTIONS = {
    "MS|MSECS?|MILLIS|MILLISEC(OND)?S?": 3,
    "USECS?|MICROS|MICROSEC(OND)?S?": 6,
    "NSECS?|NANOS|NANOSEC(OND)?S?": 9,
}
"""Patterns for the name of a column with fractions of a second, each with its number of digits."""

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
    stated_zone: str = ""
    """The zone that a heading or a title gives to the rows that have none of their own."""

    @property
    def names(self) -> tuple[str, ...]:
        others = self.half_day, self.zone, self.fraction
        return tuple(filter(None, (*self.date, *self.clock, self.time, *others)))

    def with_stated_zone(self, row: TableRow) -> tuple[TimeColumns, list[str]]:
        """Add the zone that the headings or titles of a row's table name.

        Returns:
            The columns, and a note if times are converted.
        """
        heading = zone_in_heading(
            " ".join(row.headings.get(n, "") for n in (self.time, *self.date))
        )
        title = zone_in_remarks(row.remarks)
        zone = heading or title
        if title and heading.lower() == "local" and not is_utc(title):
            zone = title
        if not zone or is_utc(zone):
            return self, []
        notes = [f"times without a zone are read in {zone}"] if rules_of(zone) else []
        return self._replace(stated_zone=zone), notes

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
        has_own_zone = self.zone and not is_missing(cells[self.zone])
        zone = cells[self.zone] if has_own_zone else self.stated_zone
        found = (
            _LOCAL_TIME.fullmatch(text) if self.date or self.half_day or self.zone or zone else None
        )
        if found is None:
            return text
        hour = int(found[2])
        if half := self.half_day and cells[self.half_day].upper().replace(".", ""):
            if half not in ("AM", "PM"):
                raise ValueError(f"{self.half_day.lower()} is {half!r}, not AM or PM")
            hour = hour % 12 + 12 * (half == "PM")
        text = f"{found[1].replace('/', '-')} {hour:02}{found[3]}"
        return text + _offset(zone, text) if zone else text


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
    date = calendar or _all_like(others, f"(UTC_|GPS_|LOCAL_)?DATE{IN_ZONE}|DAY")
    clock = _clock(header)[:2] if time == second_column(header) else ()
    zone = "" if re.search("UTC|GMT", time) else column_like(others, ZONE_COLUMN)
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
    return bool(re.fullmatch(ZONE_COLUMN, name))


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
    """Return the offset from UTC, such as `+0530`, that a time zone has at a local time."""
    if is_utc(zone):
        return ""
    seconds = parse_instant(re.sub(r"( \d\d:\d\d).*", r"\1:00", local)) // SECOND
    return utc_offset(zone, seconds)
