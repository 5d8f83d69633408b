"""Parses the times and lengths of booked passes, as providers and spreadsheets write them."""

import re

from meshd.base.intake.dates import LOCAL_DATE, unix_instant
from meshd.base.intake.zones import rules_of, utc_offset
from meshd.base.units import is_duration, parse_duration
from meshd.orbits.sky.timescale import parse_time
from protocols.errors import InputError
from protocols.types import SECOND, Duration, Instant

_DATE_AND_TIME = re.compile(
    r"(?i)(?P<date>\d{4}[-/](?:\d\d[-/]\d\d|\d{3}))(?:(?:[T-]|,? +)(?P<hour>\d\d?)"
    r"(?P<rest>:\d\d[\d:.,]*)(?: ?(?P<half>[AP])M\b)? ?(?P<zone>[A-Z+-].*)?)?"
)
"""Pattern of a date that begins with the year, with an optional time of day and zone."""


def booking_instant(text: str, zone: str = "", reference: Instant | None = None) -> Instant:
    """Parse a date and time, a Unix time, or an offset from `reference`.

    Args:
        zone: The time zone of a time that states none itself. The default is UTC.

    Raises:
        InputError: "bad-time" if the time or its zone is not clear.
    """
    if (at := unix_instant(text.replace(",", "."))) is not None:
        return at
    try:
        found = _DATE_AND_TIME.fullmatch(text)
        if found is None:
            return parse_time(text, reference)
        hour = int(found["hour"] or 0)
        if found["half"] and hour <= 12:
            hour = hour % 12 + 12 * (found["half"].upper() == "P")
        local = f"{found['date']}T{hour:02}{found['rest'] or ':00'}"
        wall_clock_s = parse_time(f"{local}Z") // SECOND
    except InputError:
        advice = "write 2026-06-28T12:00:00Z (a spreadsheet must keep times as text)"
        if LOCAL_DATE.match(text):
            advice = f"the file does not show whether the day or the month comes first; {advice}"
        raise InputError("bad-time", f"{text[:60]!r} is not a date and time; {advice}") from None
    zone = found["zone"] or zone or "UTC"
    if rules_of(zone) is None:
        advice = "times must be in UTC, or in a zone such as UTC+02:00 or Europe/Oslo"
        problem = f"the file gives the time zone as {zone[:60]!r}, which is not clear"
        raise InputError("bad-time", f"{problem}; {advice}")
    try:
        return parse_time(local + utc_offset(zone, wall_clock_s))
    except ValueError as error:
        raise InputError("bad-time", str(error)) from None


def stated_zone(text: str) -> str:
    """Return the zone that follows the time of day in a text, or "" if there is none."""
    found = _DATE_AND_TIME.fullmatch(text) or _DATE_AND_TIME.fullmatch(f"2000-01-01 {text}")
    return (found["zone"] or "") if found else ""


def booking_length(text: str, unit: str) -> Duration:
    """Parse a duration such as `8m`, `00:08:00` or `PT8M`, or a number of its heading's `unit`.

    Raises:
        InputError: "bad-time" if the duration or its unit is not clear.
    """
    spelled = text
    if text.startswith("PT"):
        spelled = text.removeprefix("PT").lower()
    elif unit in ("s", "ms") and re.fullmatch(r"[1-9]\d?[.,]\d{3}", text):
        problem = f"the separator in the duration {text} may mark decimals or thousands"
        raise InputError("bad-time", f"{problem}; write a whole number without one")
    elif unit and re.fullmatch(r"\d{1,12}([.,]\d+)?([eE][+-]?\d\d?)?", text):
        spelled = f"{float(text.replace(',', '.')):.9f}{unit}"
    elif re.fullmatch(r"[\d.,:]+", text) and not is_duration(text):
        advice = "write 8m or 00:08:00, or numbers below a heading such as 'duration (s)'"
        raise InputError("bad-time", f"the duration {text[:60]} has no clear unit; {advice}")
    try:
        return parse_duration(spelled)
    except InputError as error:
        raise InputError("bad-time", error.message) from None
