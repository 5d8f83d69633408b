"""Parses two-line element sets (TLE), with optional name lines (3LE) and Alpha-5 numbers."""

import re
from calendar import isleap
from collections.abc import Iterator
from dataclasses import dataclass, replace

from meshd.base.intake.text import plain_blanks
from meshd.orbits.sky.elements import (
    Catalog,
    Elements,
    RejectedEntry,
    check_count,
    check_elements,
    make_catalog,
    object_id_of,
)
from meshd.orbits.sky.timescale import DAY, calendar_instant
from protocols.errors import InputError

_LINE_LENGTH = 69
"""Number of columns in a TLE line, including the checksum in the last column."""

_NAME_DIGITS_MAX = 30
"""Maximum number of digits in a name line. A line with more is taken for a damaged TLE line."""

_DIGIT = re.compile(r"\d")
"""Pattern of a single digit, used to count the digits in a line."""

_DECIMAL = re.compile(r"[+-]?(?:\d+\.?\d*|\.\d+)", re.ASCII)
"""Pattern of a signed decimal number without an exponent."""

_EXPONENT = re.compile(r"([+-]?)(\d{1,5})([+-]\d)", re.ASCII)
"""Pattern of a TLE field with an implied decimal point and an exponent, such as `18200-3`."""

_ALPHA5 = "ABCDEFGHJKLMNPQRSTUVWXYZ"
"""The letters that stand for 10 to 33 in an Alpha-5 catalogue number.

I and O are omitted because they resemble 1 and 0.
"""


def parse_tle(text: str) -> Catalog:
    """Parse TLEs, with or without name lines, into a catalogue.

    A malformed set is rejected with its line number, and the others still load. The rejection codes
    are "short-line", "bad-checksum", "bad-number", "bad-elements", "underground", "line-mismatch",
    "no-second-line" and "stray-line". The columns are those of CelesTrak's description of the NORAD
    two-line element set format.

    Raises:
        InputError: "empty-catalog" if no set is usable, or "catalog-too-large".
    """
    elements: list[tuple[int, Elements]] = []
    refused: list[RejectedEntry] = []
    check_count(text.count("\n2 "))
    items = list(_sets(text))
    for item in items:
        if isinstance(item, RejectedEntry):
            refused.append(item)
            continue
        try:
            elements.append((item.line, item.parse()))
        except _Refusal as refusal:
            refused.append(
                RejectedEntry(item.line + refusal.offset, item.name, refusal.code, refusal.reason)
            )
    catalog = make_catalog(elements, refused)
    first, *others = (item for item in items if isinstance(item, _Set))
    if first.name and others and not any(item.name for item in others):
        warning = (
            f"only the first set has a name, {first.name!r}: if that is a title, put # before it"
        )
        return replace(catalog, cautions=(warning,))
    return catalog


def parse_lines(name: str, line1: str, line2: str) -> Elements:
    """Parse a single TLE that is embedded in another format.

    Raises:
        InputError: If the TLE is malformed, with one of the rejection codes of `parse_tle`.
    """
    try:
        return _Set(
            0,
            name.removeprefix("0 ").strip(),
            *(plain_blanks(line).strip() for line in (line1, line2)),
        ).parse()
    except _Refusal as refusal:
        raise InputError(refusal.code, refusal.reason) from None


def checksum(line: str) -> int:
    """Return a TLE line's checksum: its digits in columns 1-68, plus 1 per minus, modulo 10."""
    head = line[: _LINE_LENGTH - 1]
    return (
        sum(value * head.count(digit) for value, digit in enumerate("0123456789")) + head.count("-")
    ) % 10


def circle_lines(
    number: int,
    designator: str,
    epoch: str,
    tilt_deg: float,
    node_deg: float,
    place_deg: float,
    turns_a_day: float,
) -> tuple[str, str]:
    """Return the two TLE lines, with checksums, of a circular orbit without drag.

    Args:
        number: The catalogue number.
        designator: The international designator in TLE form.
        epoch: The epoch as YYDDD.DDDDDDDD.
        tilt_deg: The inclination.
        node_deg: The right ascension of the ascending node.
        place_deg: The mean anomaly.
        turns_a_day: The mean motion.
    """
    first = f"1 {number:05d}U {designator:<8} {epoch}  .00000000  00000-0  00000+0 0    0"
    second = (
        f"2 {number:05d} {tilt_deg:8.4f} {node_deg:8.4f} 0000001 {0.0:8.4f} {place_deg:8.4f} "
        f"{turns_a_day:11.8f}    0"
    )
    return f"{first}{checksum(first)}", f"{second}{checksum(second)}"


def parse_alpha5(field: str) -> int:
    """Parse a TLE's five-column catalogue number: `25544`, or Alpha-5 `T0002` for 270002.

    Raises:
        InputError: "bad-number" if the field has neither form.
    """
    word = field.strip()
    if word.isascii() and word.isdigit():
        return int(word)
    if len(word) == 5 and word[0] in _ALPHA5 and word[1:].isascii() and word[1:].isdigit():
        return (10 + _ALPHA5.index(word[0])) * 10_000 + int(word[1:])
    raise InputError("bad-number", f"not a catalogue number: {field!r}")


class _Refusal(Exception):
    """The error for a malformed TLE; `offset` is 0 if line 1 is at fault and 1 for line 2."""

    def __init__(self, offset: int, code: str, reason: str) -> None:
        super().__init__(reason)
        self.offset = offset
        self.code = code
        self.reason = reason


@dataclass(frozen=True, slots=True)
class _Set:
    """The unparsed text of one TLE, with the position of its line 1 in the file."""

    line: int
    name: str
    line1: str
    line2: str

    def parse(self) -> Elements:
        for offset, line in enumerate((self.line1, self.line2)):
            _check_line(offset, line)
        if self.line1[62] not in " 023":
            raise _Refusal(
                0, "bad-elements", f"ephemeris type {self.line1[62]} is not SGP4's (4 is SGP4-XP)"
            )
        number1 = _number(self.line1, 0)
        number2 = _number(self.line2, 1)
        if number1 != number2:
            raise _Refusal(
                1, "line-mismatch", f"line 1 is for satellite {number1}, line 2 for {number2}"
            )
        try:
            return check_elements(
                Elements(
                    name=self.name or f"NORAD-{number1}",
                    norad_id=number1,
                    epoch=_epoch(self.line1),
                    inclination_deg=_decimal(self.line2, 1, 8, 16),
                    raan_deg=_decimal(self.line2, 1, 17, 25),
                    eccentricity=_fraction(self.line2, 26, 33),
                    argp_deg=_decimal(self.line2, 1, 34, 42),
                    mean_anomaly_deg=_decimal(self.line2, 1, 43, 51),
                    mean_motion_rev_day=_decimal(self.line2, 1, 52, 63),
                    bstar=_exponent(self.line1, 53, 61),
                    ndot=_decimal(self.line1, 0, 33, 43),
                    nddot=_exponent(self.line1, 44, 52),
                    line1=self.line1[:_LINE_LENGTH],
                    line2=self.line2[:_LINE_LENGTH],
                    object_id=object_id_of(self.line1[9:17]),
                )
            )
        except InputError as error:
            raise _Refusal(1, error.code, error.message) from None


def _sets(text: str) -> Iterator[_Set | RejectedEntry]:
    """Group lines into TLEs (optional name, line 1, line 2), yielding a rejection for strays.

    Title lines above the first TLE are ignored.
    """
    name = ""
    name_at = 0
    first = ""
    first_at = 0
    for at, line in (*_lines(text), (0, "")):
        if first:
            is_pair = line.startswith("2 ")
            yield (
                _Set(first_at, name, first, line)
                if is_pair
                else RejectedEntry(
                    first_at, name, "no-second-line", "line 1 has no line 2 after it"
                )
            )
            name = ""
            first = ""
            if is_pair:
                continue
        if line.startswith("1 "):
            first = line
            first_at = at
        elif line.startswith("2 ") or len(_DIGIT.findall(line)) > _NAME_DIGITS_MAX:
            reason = (
                "line 2 has no line 1 before it"
                if line[:2] == "2 "
                else "this looks like a TLE line but does not begin with 1 or 2"
            )
            yield RejectedEntry(at, name, "stray-line", reason)
            name = ""
        else:
            if name and first_at:
                yield RejectedEntry(name_at, name, "stray-line", "no elements follow this line")
            name = line.removeprefix("0 ").strip()
            name_at = at


def _lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield numbered lines without comments, indentation, or a spreadsheet's quotes and commas."""
    for at, raw in enumerate(text.splitlines(), start=1):
        line = raw.strip().rstrip(",;")
        line = line[1:-1].strip() if line[:1] == line[-1:] == '"' else line
        if line and not line.startswith("#"):
            yield at, line


def _check_line(offset: int, line: str) -> None:
    if len(line) < _LINE_LENGTH:
        raise _Refusal(
            offset, "short-line", f"{len(line)} columns where a TLE line has {_LINE_LENGTH}"
        )
    if not line.isascii():
        raise _Refusal(offset, "bad-number", "a TLE line must be plain ASCII")
    stated = line[_LINE_LENGTH - 1]
    counted = checksum(line)
    if stated != str(counted):
        raise _Refusal(
            offset, "bad-checksum", f"checksum is {stated!r}, the columns add up to {counted}"
        )


def _number(line: str, offset: int) -> int:
    try:
        return parse_alpha5(line[2:7])
    except InputError as error:
        raise _Refusal(offset, error.code, error.message) from None


def _decimal(line: str, offset: int, start: int, stop: int) -> float:
    word = line[start:stop].strip()
    if not _DECIMAL.fullmatch(word):
        raise _Refusal(
            offset, "bad-number", f"columns {start + 1}-{stop} are {word!r}, not a number"
        )
    return float(word)


def _fraction(line: str, start: int, stop: int) -> float:
    """Parse a field with an implied leading decimal point: `0001234` is 0.0001234."""
    word = line[start:stop].replace(" ", "0")
    if not (word.isascii() and word.isdigit()):
        raise _Refusal(1, "bad-number", f"columns {start + 1}-{stop} are {word!r}, not a number")
    return float(f"0.{word}")


def _exponent(line: str, start: int, stop: int) -> float:
    """Parse a field in the TLE's exponent notation: ` 18200-3` is 0.18200e-3."""
    word = line[start:stop].strip()
    match = _EXPONENT.fullmatch(word)
    if match is None:
        raise _Refusal(0, "bad-number", f"columns {start + 1}-{stop} are {word!r}, not a number")
    sign, digits, power = match.groups()
    return float(f"{sign}0.{digits}e{power}")


def _epoch(line: str) -> int:
    word = line[18:32].replace(" ", "0")
    if not _DECIMAL.fullmatch(word) or not word[:5].isdigit():
        raise _Refusal(0, "bad-number", f"columns 19-32 are {line[18:32]!r}, not an epoch")
    year = int(word[:2])
    year += 2000 if year < 57 else 1900  # Sputnik flew in 1957
    whole, _, decimals = word[2:].partition(".")
    day = int(whole)
    if not 1 <= day <= 365 + isleap(year):
        raise _Refusal(0, "bad-number", f"day {day} of {year} does not exist")
    nanoseconds = round(int(decimals or "0") * DAY / 10 ** len(decimals))
    return calendar_instant(year, 1, 1, (day - 1) * DAY + nanoseconds)
