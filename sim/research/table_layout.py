"""Opens tables of measurements that may lack a header, or separate their columns by spaces."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from meshd.base.intake.tables import TITLE_LINES_MAX, TableRow, column_names, read_table, split_row
from meshd.base.intake.text import plain_blanks

_VALUE = re.compile(r"[+\-\u2212]?\.?\d|#N/A|#[A-Z/0]+[!?]")
"""Pattern for the start of a number, a time or a spreadsheet's error, as opposed to a heading."""

_BLANK_IN_CELL = re.compile(r"(?<=\d{4}-\d\d-\d\d) (?=\d\d:)| (?=[(\[]|[mun]s\b)")
"""Pattern for a space that separates no columns, as in `2026-01-01 12:00:00` and `rtt (ms)`."""

_PLAIN_VALUE = re.compile(r"[+-]?\d[\d:TZ+-]*([.,]\d+)?Z?")
"""Pattern for a whole number or time, with a decimal point or comma."""


class Table(NamedTuple):
    """The columns and rows of a table, as `open_table` finds them."""

    header: list[str]
    """The normalised column names, such as `RTT_MS`. Unnamed ones are `COLUMN_1` and so on."""
    rows: Iterator[TableRow]
    has_header: bool
    lines_above: int
    """Number of lines with text above a table that has no header."""


def open_table(
    text: str, known_headings: Callable[[list[str]], Sequence[str] | None]
) -> Table | None:
    """Find the delimiter, the header and the rows of a table, or return None if there is none.

    Args:
        known_headings: Returns the names of the leading columns of a headerless table if it
            recognises the first row. Further columns are then dropped.
    """
    lines = plain_blanks(text).split("\n")
    head = lines[:TITLE_LINES_MAX]
    delimiters = Counter(_delimiter(line) for line in head[::-1] if _is_data(line))
    if not delimiters:
        return None
    delimiter = delimiters.most_common(1)[0][0]
    if delimiter == " ":
        lines = list(map(_with_tabs, lines))
        delimiter = "\t"
    rows = [split_row(line, delimiter) for line in lines[:TITLE_LINES_MAX]]
    start = next(n for n, cells in enumerate(rows) if _values(cells) > 1 and _is_data(head[n]))
    width = len(rows[start])
    while start and _values(rows[start - 1][:1]) and len(rows[start - 1]) > 1:
        start -= 1  # a lost probe may have no value but its time
    candidates = [n for n in range(start)[::-1] if _heading_count(rows[n], width) > 1]
    above = max(candidates, key=lambda n: _heading_count(rows[n], width), default=None)
    if above is not None:
        headings = [cell.lstrip("# ") for cell in rows[above]]
        start = above + 1
    elif known := known_headings(rows[start]):
        headings = list(known)
        lines = [delimiter.join(line.split(delimiter)[: len(known)]) for line in lines]
    else:
        headings = [f"column {number}" for number in range(1, width + 1)]
    header = column_names(headings)
    quoted = delimiter.join('"' + heading.replace('"', '""') + '"' for heading in headings)
    found = read_table("\n".join([quoted, *lines[start:]]), lambda own: set(own) == set(header))
    comments = (line for line in lines[start:] if line.startswith("#"))
    remarks = (*(line for n, line in enumerate(head[:start]) if n != above), *comments)
    numbered = (row._replace(line=row.line + start - 1, remarks=remarks) for row in found)
    lines_above = 0 if above is not None else sum(map(any, rows[:start]))
    return Table(header, numbered, above is not None, lines_above)


def _delimiter(line: str) -> str:
    """Return the delimiter of a row of values, which is a space for any run of blanks."""
    words = _with_tabs(line).split("\t")
    is_spaced = "," not in line or (len(words) > 1 and all(map(_PLAIN_VALUE.fullmatch, words)))
    return next((each for each in "\t;|" if each in line.strip()), " " if is_spaced else ",")


def _with_tabs(line: str) -> str:
    """Replace the blanks between the columns of a line by tabs."""
    if line.lstrip().startswith("#"):  # gnuplot and NumPy write the header as a comment
        line = "#" + line.lstrip("# ")
    return "\t".join(_BLANK_IN_CELL.sub("\x00", line).split()).replace("\x00", " ")


def _values(cells: list[str]) -> int:
    return sum(bool(_VALUE.match(cell)) for cell in cells)


def _is_data(line: str) -> bool:
    delimiter = _delimiter(line)
    cells = _with_tabs(line).split("\t") if delimiter == " " else split_row(line, delimiter)
    return _values(cells) > 1 and not line.lstrip().startswith("#")


def _heading_count(cells: list[str], width: int) -> int:
    """Return how many of `width` columns a row above the values names, or 0 if it is no header."""
    if _values(cells[:2]) or len(cells) < width - 1 or len(cells) > 2 * width:
        return 0
    return sum(any(map(str.isalpha, cell)) for cell in cells[:width]) - any(cells[width:])
