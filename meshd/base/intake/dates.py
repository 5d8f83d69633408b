"""Reads the dates that spreadsheets and loggers write in other forms than ISO 8601."""

import re

from protocols.types import Instant

_SINCE_1970 = re.compile(r"([1-8]\d{9}(?:\d{3}){0,3})(?:\.(\d*))?", re.ASCII)
"""Pattern for a Unix timestamp in s, ms, us or ns, with an optional fraction.

The number of digits determines the unit, which is unambiguous for dates after September 2001.
"""

LOCAL_DATE = re.compile(
    r"(?<![\w./])(\d\d?)([./])(\d\d?)\2(\d{4})(?![\w./])"
    r"(?: +(\d\d?)(:[\d:.]+)(?: ?([AaPp][Mm])\b)?)?"
)
"""Pattern for a date with the year last, as in `31/12/2020` or `12/31/2020 5:19:00 PM`.

It captures the first number, the separator, the second number, the year, the hour, the rest of the
time, and AM or PM.
"""

_MONTHS = (
    *("january", "february", "march", "april", "may", "june", "july", "august", "september"),
    *("october", "november", "december"),
)
"""The English names of the months. Those of the standard library depend on the locale."""

_NAMED_DATES = tuple(
    re.compile(
        rf"(?<![\w:.-])(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun) )?{form}(?P<year>\d{{4}})(?![\w-])"
    )
    for form in (
        r"(?P<day>\d\d?)[ -](?P<month>[A-Za-z]{3,9})[ -]",
        r"(?P<month>[A-Za-z]{3,9}) (?P<day>\d\d?),? ",
    )
)
"""Patterns for a date whose month is a word, with the day before or after it."""


def unix_instant(text: str) -> Instant | None:
    """Parse a Unix timestamp in s, ms, us or ns, or return None if the text is not one."""
    found = _SINCE_1970.fullmatch(text)
    return int((found[1] + (found[2] or "")).ljust(19, "0")[:19]) if found else None


def with_iso_dates(table: str) -> str:
    """Rewrite the dates of a table from a spreadsheet's form, such as 31/12/2020, to ISO 8601.

    The day comes first in a date with points. With slashes, a number above 12 must show where the
    day is. Otherwise such dates are left for the reader to refuse. A month may also have its
    English name, as in `28 Jun 2026` and `June 28, 2026`.
    """
    for pattern in _NAMED_DATES:
        if pattern.search(table, 0, 100_000):
            table = pattern.sub(_with_month_number, table)
    if not LOCAL_DATE.search(table, 0, 100_000):
        return table
    day_groups = set()
    for found in LOCAL_DATE.finditer(table):
        if found[2] == "." or int(found[1]) > 12:
            day_groups.add(1)
        if int(found[3]) > 12:
            day_groups.add(3)
    if len(day_groups) != 1:
        return table
    day = day_groups.pop()
    month = 3 if day == 1 else 1

    def iso(found: re.Match[str]) -> str:
        date = f"{found[4]}-{found[month]:0>2}-{found[day]:0>2}"
        if not found[5]:
            return date
        hour = int(found[5]) % 12 + 12 * (found[7].upper() == "PM") if found[7] else int(found[5])
        return f"{date} {hour:02}{found[6]}"

    return LOCAL_DATE.sub(iso, table)


def _with_month_number(found: re.Match[str]) -> str:
    for number, name in enumerate(_MONTHS, start=1):
        if name.startswith(found["month"].lower()):
            return f"{found['year']}-{number:02}-{found['day']:0>2}"
    return found[0]
