"""Parses tables as spreadsheets and pandas export them.

The parser detects the delimiter, skips title lines above the header, and accepts decimal commas.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import NamedTuple

from meshd.intake.text import describe, plain_blanks
from meshd.names import fold
from protocols.errors import InputError

DELIMITERS = "\t;|,"
"""The column delimiters to try, in order. The comma is last because it may be a decimal comma."""

TITLE_LINES_MAX = 1_000
"""Maximum number of lines searched for the header row."""

_DECIMAL_COMMA = re.compile(r"[+-]?\d*,\d+([eE][+-]?\d+)? ?°? ?[NSEW]?", re.ASCII)
"""Pattern for a number with a decimal comma, optionally followed by ° and a compass letter."""

_COMMENT = re.compile(r"#(?!\d|N/A|\w+[!?])")
"""Pattern for the start of a comment row. It excludes names like "#1" and errors like "#REF!"."""
_DECIMAL_POINT = re.compile(r"[+-]?\d*\.\d+", re.ASCII)
"""Pattern for a number with a decimal point."""


class TableRow(NamedTuple):
    """One data row of a table, or the reason why the row is malformed."""

    line: int
    """The number of the line on which the row starts, counted from 1."""
    cells: dict[str, str]
    """The text of each cell, keyed by normalised column heading. Empty for a malformed row."""
    fault: str = ""
    """The reason why the row is malformed, or "" if it is valid."""


def read_table(text: str, is_header: Callable[[list[str]], bool]) -> Iterator[TableRow]:
    """Find the header of a table, and return an iterator over the data rows below it.

    Args:
        text: The table, which may start with title lines.
        is_header: Decides whether a line is the header. It receives the line's cells normalised to
            upper case with underscores, such as `MEAN_MOTION`.

    Raises:
        InputError: "bad-csv" if there is no header or, during iteration, if the CSV is malformed.
    """
    lines = io.StringIO(plain_blanks(text))
    for number, line in enumerate(islice(lines, TITLE_LINES_MAX), start=1):
        for delimiter in DELIMITERS:
            header = _columns(split_row(line[:10_000], delimiter))
            if len(header) > 1 and is_header(header):
                return _rows(lines, delimiter, header, number, is_header)
    raise InputError("bad-csv", f"no row names its columns; {describe(text)}")


def split_row(line: str, delimiter: str = "") -> list[str]:
    """Split a line into cells, by default at the first of `DELIMITERS` that occurs in it."""
    delimiter = delimiter or next((each for each in DELIMITERS if each in line), ",")
    try:
        return _plain(next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), []))
    except csv.Error:
        return [line]


def _rows(
    lines: Iterator[str],
    delimiter: str,
    header: list[str],
    above: int,
    is_header: Callable[[list[str]], bool],
) -> Iterator[TableRow]:
    reader = csv.reader(chain(lines, "\n"), delimiter=delimiter, skipinitialspace=True)
    line = above + 1
    width = _width(header)
    try:
        for cells in map(_plain, reader):
            begin = line
            line = above + reader.line_num + 1
            if not any(cells) or _COMMENT.match("".join(cells)):
                continue
            if set(_columns(cells[:2])) <= set(header) and is_header(_columns(cells)):
                header = _columns(cells)  # concatenated files each have their own header
                width = _width(header)
                continue
            if len(cells) >= width and not any(cells[len(header) :]):
                yield TableRow(begin, dict(zip(header, cells, strict=False)))
            elif line > begin + 1:
                raise InputError("bad-csv", f"line {begin}: not CSV: a quote is not closed")
            else:
                yield TableRow(
                    begin, {}, f"{len(cells)} columns where the first row has {len(header)}"
                )
    except csv.Error as error:
        raise InputError("bad-csv", f"line {line}: not CSV: {error}") from None


def _width(header: list[str]) -> int:
    return max(at for at, name in enumerate(header) if name) + 1


def _columns(cells: list[str]) -> list[str]:
    return [fold(cell).upper().replace("-", "_") for cell in cells]


def _plain(cells: list[str]) -> list[str]:
    """Strip whitespace from the cells of a row, and convert decimal commas to decimal points.

    In a row that also has decimal points, the comma in 1,200 may be a thousands separator. Such a
    cell is left unchanged, so that it is rejected later instead of being misread.
    """
    cells = [cell.strip() for cell in cells]
    if not any("," in cell for cell in cells):
        return cells
    has_points = any(map(_DECIMAL_POINT.fullmatch, cells))
    return [
        cell.replace(",", ".")
        if _DECIMAL_COMMA.fullmatch(cell) and not (has_points and cell[-4:-3] == ",")
        else cell
        for cell in cells
    ]
