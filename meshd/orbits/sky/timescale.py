"""Parses and formats times, and converts instants to Julian dates and sidereal time.

UT1 is taken to equal UTC. They differ by less than 0.9 s, which moves a station on the equator by
at most 0.42 km. Leap seconds are not counted, as in POSIX time and in element sets.
"""

import math
import re
from calendar import isleap
from datetime import UTC, date, datetime, timedelta
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.base.intake.zones import utc_offset
from meshd.base.units import parse_duration
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Instant

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]

DAY = 24 * HOUR
"""The length of a day of 86,400 seconds, in nanoseconds."""

UNIX_EPOCH_JD = 2_440_587.5
"""The Julian date of the Unix epoch, 1970-01-01T00:00:00Z."""

J2000_JD = 2_451_545.0
"""The Julian date of the J2000 epoch, noon on 1 January 2000."""

EARTH_ROTATION_RAD_S = 1.002737909350795 * 2 * math.pi / 86_400
"""The Earth's rotation rate: the rate of Greenwich mean sidereal time near J2000 (IAU 1982)."""

_UNIX_ORDINAL = date(1970, 1, 1).toordinal()
"""The `date.toordinal` day number of 1 January 1970."""

_TIME = re.compile(
    r"(?P<year>\d{4})[-/](?:(?P<month>\d\d)[-/](?P<day>\d\d)|(?P<ordinal>\d{3}))"
    r"(?:[T -](?P<hour>\d\d):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<part>\d{0,18}))?)?)?"
    r" ?(?P<zone>Z|UTC|(?P<sign>[+-])(?P<hours>[01]\d):?(?P<minutes>[0-5]\d)?)?",
    re.ASCII | re.IGNORECASE,
)
"""Pattern of a calendar or day-of-year date, with an optional time of day and time zone."""


class NoSuchTime(InputError):
    """A timestamp is well formed, but its day or time does not exist, such as 30 February."""


def julian_date(at: Instant) -> tuple[float, float]:
    """Return the Julian date of the UTC midnight that starts the day, and the day's fraction."""
    days, rest = divmod(at, DAY)
    return UNIX_EPOCH_JD + days, rest / DAY


def from_julian_date(jd: float, fraction: float = 0.0) -> Instant:
    """Return the instant of the Julian date `jd + fraction`; two parts preserve nanoseconds."""
    days = math.floor(jd - UNIX_EPOCH_JD)
    rest = (jd - UNIX_EPOCH_JD - days) + fraction
    return days * DAY + round(rest * DAY)


def julian_dates(instants: IntArray) -> tuple[FloatArray, FloatArray]:
    """Apply `julian_date` to an array of instants, returning two arrays of the same shape."""
    days, rest = np.divmod(instants, DAY)
    return UNIX_EPOCH_JD + days, rest / DAY


def gmst_rad(instants: IntArray) -> FloatArray:
    """Return Greenwich mean sidereal time at each instant, in radians in [0, 2 pi).

    This is the IAU 1982 model, as in Vallado and SGP4. Whole days are removed from the fast term
    first, which keeps the rounding error below 1e-12 rad.
    """
    whole, fraction = julian_dates(np.asarray(instants, dtype=np.int64))
    since = whole - J2000_JD
    t = (since + fraction) / 36_525
    seconds = 67_310.54841 + 86_400 * (since % 1.0 + fraction)
    seconds = seconds + t * (8_640_184.812866 + t * (0.093104 - 6.2e-6 * t))
    return np.asarray(np.radians(seconds / 240) % (2 * math.pi), dtype=np.float64)


def gmst(at: Instant) -> float:
    """Return Greenwich mean sidereal time at one instant, in radians (IAU 1982)."""
    return float(gmst_rad(np.array([at], dtype=np.int64))[0])


def calendar_instant(year: int, month: int, day: int, nanoseconds: int = 0) -> Instant:
    """Return the instant `nanoseconds` after the start of a UTC calendar day.

    Raises:
        ValueError: If the date does not exist.
    """
    return (date(year, month, day).toordinal() - _UNIX_ORDINAL) * DAY + nanoseconds


def parse_time(text: str, base: Instant | None = None) -> Instant:
    """Parse an ISO 8601 time (`2026-06-28T12:00:00.5Z`), or an offset from `base` (`+20m`).

    A time of day needs a zone, and a date alone means its midnight. The word "now" is not accepted,
    because this module does not read the clock.

    Raises:
        InputError: "bad-time" if the text is invalid, is more precise than a nanosecond, or is an
            offset while `base` is None; "bad-duration" for a malformed offset.
    """
    word = text.strip()
    if word.startswith(("+", "-")):
        if base is None:
            raise InputError("bad-time", f"{text!r} is relative; an absolute time is needed here")
        length = parse_duration(word[1:])
        return base + length if word[0] == "+" else base - length
    match = _TIME.fullmatch(word)
    if match is None or len(match["part"] or "") > 9:
        raise InputError(
            "bad-time", f"not a time: {text!r}; write 2026-06-28T12:00:00Z, or +20m from now"
        )
    if match["hour"] and not match["zone"]:
        raise InputError("bad-time", f"{text!r} has no zone; end it with Z (UTC)")
    return _instant_of(match)


def parse_ccsds_time(text: str, zone: str = "") -> Instant:
    """Parse a timestamp from a data file, such as `2026-06-28T12:00:00.5` or `2026-179T12:00:00`.

    The CCSDS 301.0 forms are accepted, and those that Python and ION write. Digits beyond the
    nanosecond are rounded.

    Args:
        zone: The time zone of a time that states none itself. The default is UTC.

    Raises:
        InputError: "bad-time" if the text is invalid or lacks seconds, or its zone is not clear.
    """
    match = _TIME.fullmatch(text.strip())
    if match is None or not match["second"]:
        advice = "write 2026-06-28T12:00:00.000 (a spreadsheet must keep times as text)"
        raise InputError("bad-time", f"not a CCSDS time: {text!r}; {advice}")
    at = _instant_of(match)
    if match["zone"] or not zone:
        return at
    try:
        return parse_ccsds_time(match[0].rstrip() + utc_offset(zone, at // SECOND))
    except ValueError as error:
        raise InputError("bad-time", str(error)) from None


def _instant_of(match: re.Match[str]) -> Instant:
    """Convert a match of `_TIME` to an instant. As in POSIX, second 60 starts the next minute."""
    year, month, day, ordinal = (int(word or 1) for word in match.groups()[:4])
    hour, minute, second = (int(word or 0) for word in match.groups()[4:7])
    try:
        midnight = calendar_instant(year, month, day, (ordinal - 1) * DAY)
    except ValueError as error:
        raise NoSuchTime("bad-time", f"no such time: {match[0]!r} ({error})") from None
    if not (1 <= ordinal <= 365 + isleap(year) and hour < 24 and minute < 60 and second <= 60):
        raise NoSuchTime("bad-time", f"no such time: {match[0]!r}")
    part = match["part"] or "0"
    one: int = 10 ** len(part)
    clock = (
        hour * HOUR
        + minute * MINUTE
        + second * SECOND
        + (2 * int(part) * SECOND + one) // (2 * one)
    )
    ahead = int(match["hours"] or 0) * HOUR + int(match["minutes"] or 0) * MINUTE
    return _check_range(midnight + clock + (ahead if match["sign"] == "-" else -ahead), match[0])


def _check_range(at: Instant, text: str) -> Instant:
    """Return `at` if it fits in 64 bits, and otherwise raise InputError "bad-time"."""
    if not -(2**63) < at < 2**63:
        raise InputError("bad-time", f"time out of range: {text!r}; years are 1678 to 2261")
    return at


def format_time(at: Instant) -> str:
    """Format an instant as ISO 8601 UTC, truncated to milliseconds: `2026-06-28T12:00:00.000Z`."""
    seconds, rest = divmod(at, SECOND)
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{rest // MILLISECOND:03d}Z"
