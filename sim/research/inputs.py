"""Parsers for the user input of studies: rates, numbers, timestamps, table rows and functions."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from meshd.adapters.user_files import read_user_function
from meshd.intake.tables import TableRow
from meshd.sky.timescale import parse_ccsds_time
from protocols.errors import InputError
from protocols.types import Instant

BPS_IN = {"": 1.0, "K": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
"""Bits per second in one unit of each rate prefix, such as "M" in Mb/s."""

_RATE = re.compile(r"(\d+\.?\d*(?:e[+-]?\d+)?|\.\d+) ?([kKmMgGtT]?)(?:bps|b/s|bit|bit/s)", re.A)
"""Pattern for a bit rate such as `2.5 Gb/s`. It captures the number and the unit prefix."""

_SINCE_1970 = re.compile(r"([1-8]\d{9}(?:\d{3}){0,3})(?:\.(\d*))?", re.ASCII)
"""Pattern for a Unix timestamp in s, ms, us or ns, with an optional fraction.

The number of digits determines the unit, which is unambiguous for dates after September 2001.
"""
_DECIMAL = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?", re.ASCII | re.IGNORECASE)
"""Pattern for a decimal number with optional sign and exponent. It rejects "nan" and "inf"."""


def parse_rate(text: str) -> float:
    """Parse a rate such as `100Mbps`, `2.5 Gb/s` or `20mbit` and return it in bit/s.

    Raises:
        InputError: "bad-rate" if the text is not a positive, finite rate with a unit.
    """
    found = _RATE.fullmatch(text.strip())
    rate = float(found[1]) * BPS_IN[found[2].upper()] if found else 0.0
    if not 0 < rate < math.inf:
        raise InputError("bad-rate", f"not a rate: {text!r}; write 500kbps, 100Mbps or 2.5Gbps")
    return rate


def parse_number(text: str, what: str, least: float = -math.inf, most: float = math.inf) -> float:
    """Parse a finite decimal number between `least` and `most`, inclusive.

    Args:
        what: The name of the value, for the error message.

    Raises:
        ValueError: If the text is not such a number. Wrap the call in `reading` to add the
            location.
    """
    word = text.replace("\u2212", "-")
    if not _DECIMAL.fullmatch(word) or not math.isfinite(value := float(word)):
        raise ValueError(f"{what} is {text!r}, which is not a number")
    if not least <= value <= most:
        bound = f"less than {least:g}" if value < least else f"more than {most:g}"
        raise ValueError(f"{what} is {text}, which is {bound}")
    return value


def parse_instant(text: str) -> Instant:
    """Parse an ISO 8601 time, or a Unix timestamp in s, ms, us or ns.

    An ISO 8601 time without a time zone is taken as UTC.

    Raises:
        ValueError: If the text is in neither format.
    """
    if found := _SINCE_1970.fullmatch(text):
        return int((found[1] + (found[2] or "")).ljust(19, "0")[:19])
    try:
        return parse_ccsds_time(text)
    except InputError:
        advice = "write 2026-06-28T12:00:00Z, or all digits of the seconds since 1970"
        raise ValueError(f"not a time: {text!r}; {advice}") from None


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
        named = error.message.startswith((str(where), "cannot read"))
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


def load_function(reference: str, *parameters: str) -> Callable[..., Any]:
    """Load a user's function from a reference such as `mine.py:name` and return a wrapper for it.

    The wrapper converts the function's exceptions to InputError "bad-function". If the function
    returns an iterator, the wrapper reads it into a list, so that errors in a generator are
    converted too.

    Args:
        parameters: The names of the parameters that the function is called with.
    """
    own = read_user_function(reference)
    function = own.load(*parameters)

    def call(*arguments: Any) -> Any:
        with own.running(f"in {own.name}"):
            result = function(*arguments)
            return list(result) if isinstance(result, Iterator) else result

    return call
