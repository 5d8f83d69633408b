"""Parses tables as spreadsheets and pandas export them.

The parser detects the delimiter, skips title lines above the header, and accepts decimal commas.
Whether 8,000 means eight or eight thousand is decided from the other numbers in the table.
"""

import csv
import io
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import chain, islice
from typing import NamedTuple

from meshd.base.intake.text import describe, plain_blanks
from meshd.base.names import fold
from protocols.errors import InputError

DELIMITERS = "\t;|,"
"""The column delimiters to try, in order. The comma is last because it may be a decimal comma."""

TITLE_LINES_MAX = 1_000
"""Maximum number of lines searched for the header row."""

HEADER_CHARS_MAX = 100_000
"""Maximum length of the header row."""

_DECIMAL_COMMA = re.compile(r"[+-]?\d*,\d+([eE][+-]?\d+)? ?°? ?[NSEW]?", re.ASCII)
"""Pattern for a number with a decimal comma, optionally followed by ° and a compass letter."""

_COMMENT = re.compile(r"#(?!\d|N/A|[\w/]+[!?])")
"""Pattern for the start of a comment row. It excludes names like "#1" and errors like "#REF!"."""

_COMMENT_LINE = re.compile(rf'\n"?({_COMMENT.pattern}.*)')
"""Pattern for a whole comment row, which it captures, with the line break before it."""

_DECIMAL_POINT = re.compile(r"[+-]?\d*\.\d+", re.ASCII)
"""Pattern for a number with a decimal point."""

_ONE_SEPARATOR = re.compile(r"[+-]?[1-9]\d{0,2}([.,])\d{3}", re.ASCII)
"""Pattern for a number such as 8,000 or 8.000, whose separator may mark decimals or thousands."""


class MissingHeader(InputError):
    """No row of a text names the columns of the expected table."""


class AmbiguousNumber(str):
    """A cell such as 8,000 whose table does not show whether it means eight or eight thousand.

    The text is the decimal reading, 8.000. A reader may use it only for a quantity that cannot be a
    thousand times larger, such as a latitude.
    """

    __slots__ = ()


class TableRow(NamedTuple):
    """One data row of a table, or the reason why the row is malformed."""

    line: int
    """The number of the line on which the row starts, counted from 1."""
    cells: dict[str, str]
    """The text of each cell, keyed by normalised column heading. Empty for a malformed row."""
    fault: str = ""
    """The reason why the row is malformed, or "" if it is valid."""
    headings: Mapping[str, str] = {}
    """Each column's heading as written, keyed like `cells`. Case tells Gb/s from GB/s."""
    header: Sequence[str] = ()
    """The normalised headings in order, including those that are repeated or empty."""
    values: Sequence[str] = ()
    """The text of each cell, in the order of `header`. Empty cells at the end may be absent."""
    remarks: Sequence[str] = ()
    """The title lines and comments of the whole table, which may name its time zone."""


def read_table(
    text: str, is_header: Callable[[list[str]], bool], *, has_numbers: bool = True
) -> Iterator[TableRow]:
    """Find the header of a table, and return an iterator over the data rows below it.

    Args:
        text: The table, which may start with title lines.
        is_header: Decides whether a line is the header. It receives the line's cells normalised to
            upper case with underscores, such as `MEAN_MOTION`.
        has_numbers: If false, no comma is taken for a decimal mark, so that `48,11` stays a pair.

    Raises:
        InputError: "bad-csv" if there is no header or, during iteration, if the CSV is malformed.
    """
    text = plain_blanks(text)
    lines = io.StringIO(text)
    titles: list[str] = []
    for number, line in enumerate(islice(lines, TITLE_LINES_MAX), start=1):
        for delimiter in DELIMITERS:
            headings = split_row(line[:HEADER_CHARS_MAX], delimiter)
            if len(headings) > 1 and is_header(column_names(headings)):
                marks = cache(partial(_decimal_marks, lines.getvalue, lines.tell(), delimiter))
                plain = partial(_plain, decimal_marks=marks) if has_numbers else str
                remarks = (*titles, *_COMMENT_LINE.findall(text, lines.tell() - 1))
                return _rows(lines, delimiter, headings, number, is_header, plain, remarks)
        titles.append(line[:HEADER_CHARS_MAX])
    raise MissingHeader("bad-csv", f"no row names its columns; {describe(text)}")


def split_row(line: str, delimiter: str = "") -> list[str]:
    """Split a line into cells, by default at the first of `DELIMITERS` that occurs in it."""
    delimiter = delimiter or next((each for each in DELIMITERS if each in line), ",")
    try:
        cells = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
    except csv.Error:
        return [line]
    return [_with_decimal_point(cell.strip()) for cell in cells]


def _rows(
    lines: Iterator[str],
    delimiter: str,
    written: list[str],
    above: int,
    is_header: Callable[[list[str]], bool],
    plain: Callable[[str], str],
    remarks: Sequence[str],
) -> Iterator[TableRow]:
    reader = csv.reader(chain(lines, "\n"), delimiter=delimiter, skipinitialspace=True)
    line = above + 1
    header = column_names(written)
    headings = dict(zip(header, written, strict=True))
    width = _width(header)
    try:
        for row in reader:
            cells = [plain(cell.strip()) for cell in row]
            begin = line
            line = above + reader.line_num + 1
            if not any(cells) or _COMMENT.match("".join(cells)):
                continue
            if set(column_names(cells[:2])) <= set(header) and is_header(column_names(cells)):
                header = column_names(cells)  # concatenated files each have their own header
                headings = dict(zip(header, cells, strict=True))
                width = _width(header)
                continue
            if len(cells) >= width and not any(cells[len(header) :]):
                yield TableRow(
                    begin, by_column(header, cells), "", headings, header, cells, remarks
                )
            elif line > begin + 1:
                raise InputError("bad-csv", f"line {begin}: not CSV: a quote is not closed")
            else:
                fault = f"{len(cells)} columns where the first row has {len(header)}"
                yield TableRow(begin, {}, fault, values=cells, remarks=remarks)
    except csv.Error as error:
        raise InputError("bad-csv", f"line {line}: not CSV: {error}") from None


def _width(header: list[str]) -> int:
    return max(at for at, name in enumerate(header) if name) + 1


def column_names(cells: list[str]) -> list[str]:
    """Normalise a table's headings to the keys of its rows, such as `START_TIME`."""
    return [fold(cell).upper().replace("-", "_") for cell in cells]


def by_column(header: list[str], cells: list[str]) -> dict[str, str]:
    """Key the cells of a row by column.

    Different cells under a repeated heading are joined by "and". A reader that needs the column
    then rejects the row instead of using one of them, and other readers are not affected.
    """
    found = dict(zip(header, cells, strict=False))
    if len(found) < len(header):
        for name in found:
            own = (cell for each, cell in zip(header, cells, strict=False) if each == name and cell)
            values = list(dict.fromkeys(own))
            found[name] = values[0] if len(values) == 1 else " and ".join(values)
    return found


def _plain(cell: str, decimal_marks: Callable[[], set[str]]) -> str:
    """Convert a decimal comma to a point, and resolve a separator that may mark thousands."""
    found = _ONE_SEPARATOR.fullmatch(cell)
    if found is None:
        return _with_decimal_point(cell)
    marks = decimal_marks()
    if marks == {found[1]} or (found[1] == "." and not marks):
        return cell.replace(",", ".")
    if marks == {"."}:
        return cell.replace(",", "")
    if found[1] == "," and "." in marks:
        return cell  # a table with both decimal marks: no reader accepts this as a number
    return AmbiguousNumber(cell.replace(",", "."))


def _with_decimal_point(cell: str) -> str:
    return cell.replace(",", ".") if "," in cell and _DECIMAL_COMMA.fullmatch(cell) else cell


def _decimal_marks(text: Callable[[], str], start: int, delimiter: str) -> set[str]:
    """Return the decimal marks of the unambiguous numbers in a table, from offset `start` on.

    Without any such number, semicolons imply a decimal comma, which is why spreadsheets use them.
    """
    marks = set()
    for row in csv.reader(io.StringIO(text()[start:]), delimiter=delimiter, skipinitialspace=True):
        for cell in map(str.strip, row):
            has_mark = _DECIMAL_POINT.fullmatch(cell) or _DECIMAL_COMMA.fullmatch(cell)
            if has_mark and not _ONE_SEPARATOR.fullmatch(cell):
                marks.add("," if "," in cell else ".")
    return marks or ({","} if delimiter == ";" else set())
