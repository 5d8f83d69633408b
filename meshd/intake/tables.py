"""Tables as spreadsheets and pandas save them: any usual delimiter, titles, decimal commas."""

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
"""The comma last: beside another delimiter it is a decimal one."""

TITLE_LINES_MAX = 1_000

_DECIMAL_COMMA = re.compile(r"[+-]?\d*,\d+([eE][+-]?\d+)? ?°? ?[NSEW]?", re.ASCII)
_COMMENT = re.compile(r"#(?!\d|N/A|\w+[!?])")
"""Not the name "#1", nor a spreadsheet's "#REF!"."""
_DECIMAL_POINT = re.compile(r"[+-]?\d*\.\d+", re.ASCII)


class TableRow(NamedTuple):
    """The line on which a row begins, and its cells by column; or why it has none."""

    line: int
    cells: dict[str, str]
    fault: str = ""


def read_table(text: str, is_header: Callable[[list[str]], bool]) -> Iterator[TableRow]:
    """The rows below the first line whose columns, written as `MEAN_MOTION`, are the header.

    Raises InputError "bad-csv".
    """
    lines = io.StringIO(plain_blanks(text))
    for number, line in enumerate(islice(lines, TITLE_LINES_MAX), start=1):
        for delimiter in DELIMITERS:
            header = _columns(split_row(line[:10_000], delimiter))
            if len(header) > 1 and is_header(header):
                return _rows(lines, delimiter, header, number, is_header)
    raise InputError("bad-csv", f"no row names its columns; {describe(text)}")


def split_row(line: str, delimiter: str = "") -> list[str]:
    """The cells of one line, parted by this delimiter or by the first that it has."""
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
                header = _columns(cells)  # of the next of several joined files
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
    """Beside decimal points, the comma in 1,200 may part thousands: it stays, and is refused."""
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
