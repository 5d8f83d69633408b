"""Leaves out the few rows in which a logger wrote a sentinel value, such as -999, for no reading.

A parser raises `NoReading` for a sentinel that is impossible in its column. A reader parses each
row inside `SkippedRows.row`, and then asks for the notes. A sentinel that is a possible value, such
as -1 for a temperature, is never left out.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from statistics import median

SKIPPED_ONE_IN = 20
"""Number of rows in a file for each one that may be left out for a sentinel."""

SKIPPED_IN_SHORT_FILE = 3
"""Number of rows that a short file may lose, if they are at most a quarter of it."""

_MISSING = frozenset(("", "-", "na", "n/a", "#n/a", "nan", "null", "none", "\\n"))
"""The texts, in lower case, that spreadsheets, R, pandas and databases write for no value."""

_ERROR = re.compile(r"#[A-Z/0]+[!?]|[+-]?(nan|inf(inity)?)|<NA>|NaT|--+", re.IGNORECASE)
"""Pattern for the results of failed calculations, such as `#DIV/0!` and `-inf`."""

_NINES = re.compile(r"-99(\.9+)?|-?9{3,}(\.9+)?")
"""Pattern for the sentinels that consist of nines, such as -99, 999.9 and -9999."""

_SENTINELS = frozenset(
    (-1, -127, -128, 255, 32_767, -32_767, -32_768, 65_535, 2**31 - 1, -(2**31), 2**32 - 1)
)
"""The other sentinels: -1, and the limits of integers of 8, 16 and 32 bits."""


class NoReading(ValueError):
    """A cell holds a sentinel that is impossible in its column."""


def is_missing(cell: str) -> bool:
    """Return whether a cell is empty, or holds a placeholder such as NA, NaN or null."""
    return cell.lower() in _MISSING


@lru_cache(maxsize=4_096)
def is_sentinel(cell: str) -> bool:
    """Return whether loggers use this text for no reading. It may still be a real value."""
    if is_missing(cell) or _ERROR.fullmatch(cell):
        return True
    try:
        value = float(cell.replace("\u2212", "-"))
    except ValueError:
        return False
    # Instruments that speak SCPI report 9.9E37, and others the largest float32.
    return value in _SENTINELS or abs(value) > 1e30 or bool(_NINES.fullmatch(f"{value:.15g}"))


def invalid_value(cell: str, message: str) -> ValueError:
    """Return the error for a cell that its column cannot hold: `NoReading` if it is a sentinel."""
    return NoReading(message) if is_sentinel(cell) else ValueError(message)


def doubtful_values(values: Sequence[float], what: str) -> Iterator[str]:
    """Yield a note on the possible values that look like sentinels, and dwarf the usual value."""
    large = {value for value in set(values) if abs(value) >= 999 and is_sentinel(str(value))}
    usual = median(abs(value) for value in values) if large else 0.0
    if doubtful := [value for value in values if value in large and abs(value) > 10 * usual]:
        yield (
            f"{what} is {doubtful[0]:.10g} or the like in {len(doubtful):,} of {len(values):,} "
            'rows, which is possible and so is used; if it means "no reading", remove those rows'
        )


class SkippedRows:
    """Counts the rows of one file, and those of them that are left out for a sentinel."""

    def __init__(self) -> None:
        self._skipped = 0
        self._first = ""

    @contextmanager
    def row(self, where: str) -> Iterator[None]:
        """Leave out the row at `where`, such as "line 7", if the block raises `NoReading`.

        Raises:
            ValueError: Any other `ValueError` of the block, with the location before its message.
        """
        try:
            yield
        except NoReading as error:
            self._skipped += 1
            self._first = self._first or f"{where}: {error}"
        except ValueError as error:
            raise ValueError(f"{where}: {error}") from None

    def notes(self, kept: int) -> list[str]:
        """Return a note on the rows that were left out, if any, given the number of the others.

        Raises:
            ValueError: If more than a few rows were left out.
        """
        rows = kept + self._skipped
        allowed = max(rows // SKIPPED_ONE_IN, min(SKIPPED_IN_SHORT_FILE, rows // 4))
        if self._skipped > allowed:
            raise ValueError(
                f"{self._first}; {self._skipped:,} of {rows:,} rows have no reading, and at most "
                f"{allowed:,} can be left out: check the column, or correct or remove those rows"
            )
        if not self._skipped:
            return []
        return [f"rows without a reading, left out: {self._skipped:,} (first at {self._first})"]
