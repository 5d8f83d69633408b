"""Parsers and checks that all readers of tables share: numbers, units, ids and times."""

import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from meshd.base.intake.columns import unit_beside
from meshd.base.intake.dates import LOCAL_DATE, unix_instant
from meshd.base.intake.no_readings import invalid_value, is_missing
from meshd.base.intake.tables import AmbiguousNumber, TableRow
from meshd.base.units import BPS_IN, TIME_UNITS
from meshd.orbits.sky.timescale import parse_ccsds_time
from protocols.errors import InputError
from protocols.types import Instant

_DECIMAL = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?", re.ASCII | re.IGNORECASE)
"""Pattern for a decimal number with optional sign and exponent. It rejects "nan" and "inf"."""

_GROUPED = re.compile(r"([+-]?[1-9]\d{0,2}([ ',.])\d{3}(?:\2\d{3})*)(?:(?!\2)[.,](\d+))?", re.ASCII)
"""Pattern for a number with thousands separators. It captures whole part, separator, decimals."""

_NUMBER_AND_UNIT = re.compile(r"(.*\d) ?([^\W\d_][^\d]*)")
"""Pattern for a cell such as `23.5 ms`. It captures the number and the unit."""


_RATE_UNIT = re.compile(
    r"(?<![a-z])([kmgt]i?)?(bits?|bytes?|b)"
    r"(?:ps|[/_ ]s(?:ec)?|[_ ]per[_ ]s(?:ec(?:ond)?)?)(?![a-z])",
    re.IGNORECASE,
)
"""Pattern for the unit of a rate, such as Mbps or GB/s. It captures the prefix and bit or byte."""


class Units(NamedTuple):
    """The units in which one kind of quantity may be given."""

    sizes: Mapping[str, float]
    """The size of each unit, by its name in lower case."""
    advice: str
    """The usual units, for error messages."""

    def has(self, word: str) -> bool:
        """Return whether a word names one of the units."""
        return word.casefold() in self.sizes


def time_units(base: str, symbols: Sequence[str], without: str) -> Units:
    """Return some units of time under all their names, with their sizes in the unit `base`.

    Args:
        without: A name to leave out, because it means something else in a heading.
    """
    lengths = {TIME_UNITS[symbol] for symbol in symbols}
    sizes = {
        name: length / TIME_UNITS[base]
        for name, length in TIME_UNITS.items()
        if length in lengths and name != without
    }
    return Units(sizes, f"{', '.join(symbols[:-1])} or {symbols[-1]}")


IN_MS = time_units("ms", ("s", "ms", "us", "ns"), without="second")
"""Units of time, with their sizes in milliseconds."""

IN_KM = Units(
    dict.fromkeys(("m", "meter", "meters", "metre", "metres"), 1e-3)
    | dict.fromkeys(("km", "kilometers", "kilometres"), 1.0)
    | dict.fromkeys(("ft", "feet"), 0.3048e-3),
    "m, km or ft",
)
"""Units of length, with their sizes in kilometres."""


def parse_number(text: str, what: str, least: float = -math.inf, most: float = math.inf) -> float:
    """Parse a finite decimal number between `least` and `most`, inclusive.

    Thousands separators are accepted where they cannot be decimal marks, as in 1,234.5 or 8 000. A
    table's `AmbiguousNumber` is accepted only if the bounds rule out the larger reading.

    Args:
        what: The name of the value, for the error message.

    Raises:
        ValueError: If the text is not such a number. Wrap the call in `reading` to add the
            location. It is a `NoReading` if the text is a sentinel, such as -999 or NaN.
    """
    word = re.sub(r"(?<=[\d.])[dD](?=[+-]\d)", "e", text.replace("\u2212", "-"))  # as in Fortran
    if not _DECIMAL.fullmatch(word) and (grouped := _GROUPED.fullmatch(word)):
        if grouped[2] == "," and word.count(",") == 1 and not grouped[3]:
            raise _ambiguous(word, what)
        word = f"{grouped[1].replace(grouped[2], '')}.{grouped[3] or 0}"
    if isinstance(text, AmbiguousNumber) and least <= float(word.replace(".", "")) <= most:
        raise _ambiguous(word, what)
    if not _DECIMAL.fullmatch(word) or not math.isfinite(value := float(word)):
        raise invalid_value(text, f"{what} is {text!r}, which is not a number")
    if not least <= value <= most:
        bound = f"less than {least:g}" if value < least else f"more than {most:g}"
        raise invalid_value(text, f"{what} is {text}, which is {bound}")
    return value


def _ambiguous(word: str, what: str) -> ValueError:
    small = float(word.replace(",", "."))
    return ValueError(
        f"{what} is ambiguous: it may be {small:g} or {small * 1000:.0f}; "
        "omit thousands separators, or add a fourth decimal"
    )


def unit_of(heading: str, units: Units, default: str) -> float:
    """Return the size of the unit that a heading such as `rtt_us` or `Altitude (ft)` names.

    Args:
        heading: The heading as written, from `TableRow.headings`.
        default: The unit of a column whose heading names none.

    Raises:
        ValueError: If the heading names two units, or has something else in brackets.
    """
    words = re.findall(r"[^\W\d_]+", re.sub(r"(?<=[a-z]{2})(?=[A-Z])", " ", heading).casefold())
    sizes = {units.sizes[word] for word in words if word in units.sizes}
    if len(sizes) > 1 or (not sizes and re.search(r"[(\[]", heading)):
        raise ValueError(f"the unit of the column {heading!r} is not {units.advice}")
    return sizes.pop() if sizes else units.sizes[default]


def heading_with_unit(row: TableRow, column: str, units: Units) -> str:
    """Return a column's heading, followed in brackets by a unit that another column gives it."""
    unit, _ = unit_beside(row, column, units.has)
    return f"{row.headings[column]} ({unit})" if unit else row.headings[column]


def parse_quantity(
    row: TableRow, column: str, units: Units, default: str, most: float = math.inf
) -> float:
    """Parse a cell in the unit that the cell (`23 ms`), its heading or a column of units names.

    Args:
        default: The unit if none of them names one.
        most: The largest plausible magnitude of the result.

    Returns:
        The value in the unit of size 1 in `units`.

    Raises:
        ValueError: If the number or the unit is invalid.
    """
    cell = row.cells[column]
    heading = heading_with_unit(row, column, units)
    found = _NUMBER_AND_UNIT.fullmatch(cell)
    if found and found[2].casefold() in units.sizes:
        cell = found[1]
        size = units.sizes[found[2].casefold()]
    else:
        size = unit_of(heading, units, default)
    return size * parse_number(cell, heading, -most / size, most / size)


def rate_unit_bps(heading: str) -> float | None:
    """Return the bit/s in the unit that a heading such as `Rate (GB/s)` names, or None.

    A capital B means bytes, as in MB/s, MBps and MiB/s. MBPS is taken as bits, since a heading in
    capitals cannot show the difference and that is its usual meaning.

    Raises:
        ValueError: If a heading in capitals leaves it open, as `RATE_MB_S` does.
    """
    found = _RATE_UNIT.search(re.sub(r"(?<=[a-z]{3})(?=[KMGT])", " ", heading))
    if found is None:
        return None
    prefix = (found[1] or "").upper()
    size = 1024.0 ** " KMGT".index(prefix[0]) if prefix.endswith("I") else BPS_IN[prefix]
    if len(found[2]) > 1:
        return size * (8 if found[2].lower().startswith("byte") else 1)
    if found[0].endswith("BPS"):
        return size
    if found[0].endswith(("B_S", "B/S")):
        raise ValueError(f"{heading!r} may mean bits or bytes: write Mbit/s or MB/s, for example")
    return size * (8 if found[2] == "B" else 1)


def parse_id(text: str, what: str) -> str:
    """Return an identifier, such as a ship's MMSI, without the `.0` that pandas may have added.

    Raises:
        ValueError: If it is missing, or a spreadsheet has rounded it to a form like 2.35E+08, in
            which different identifiers look the same.
    """
    if is_missing(text):
        raise ValueError(f"{what} is missing")
    if re.fullmatch(r"\d(\.\d+)?E\+\d+", text, re.IGNORECASE):
        raise ValueError(f"{what} is {text}, as rounded by a spreadsheet: save that column as text")
    return re.sub(r"^(\d+)\.0$", r"\1", text)


def parse_instant(text: str) -> Instant:
    """Parse an ISO 8601 time, or a Unix timestamp in s, ms, us or ns.

    An ISO 8601 time without a time zone is taken as UTC.

    Raises:
        ValueError: If the text is in neither format.
    """
    if (at := unix_instant(text)) is not None:
        return at
    try:
        return parse_ccsds_time(text)
    except InputError:
        advice = "write 2026-06-28T12:00:00Z, or all digits of the seconds since 1970"
        if LOCAL_DATE.match(text):
            advice = f"the file does not show whether the day or the month comes first; {advice}"
        raise invalid_value(text, f"not a time: {text!r}; {advice}") from None


@contextmanager
def reading(code: str, where: object) -> Iterator[None]:
    """Convert a ValueError or InputError in the block to an InputError that names its location.

    An InputError that already starts with the location, or reports an unreadable file, is re-raised
    unchanged.

    Args:
        code: The error code of the new InputError.
        where: The location to put before the message, such as a path or "line 3".
    """
    try:
        yield
    except InputError as error:
        named = error.code == "unreadable-file" or error.message.startswith(str(where))
        raise (error if named else InputError(code, f"{where}: {error.message}")) from None
    except ValueError as error:
        raise InputError(code, f"{where}: {error}") from None


def cells_of(row: TableRow) -> Mapping[str, str]:
    """Return the cells of a table row, keyed by column name.

    Raises:
        ValueError: If the row does not match the table's header.
    """
    if row.fault:
        raise ValueError(row.fault)
    return row.cells


def column_like(header: Any, pattern: str) -> str:
    """Return the first column name in `header` that fully matches `pattern`, or "" if none does."""
    return next((name for name in header if re.fullmatch(pattern, name)), "")


def only_column_like(header: Iterable[str], pattern: str, what: str) -> str:
    """Return the one column name in `header` that fully matches `pattern`, or "" if none does.

    Raises:
        ValueError: If several do, since using the first would ignore the others in silence.
    """
    names = [name for name in header if re.fullmatch(pattern, name)]
    if len(names) > 1:
        listed = " and ".join(names).lower()
        raise ValueError(f"the columns {listed} each give {what}: remove or rename all but one")
    return names[0] if names else ""
