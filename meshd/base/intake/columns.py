"""Finds the columns that qualify another column of a table, and those that a reader leaves unread.

A reader that uses one part of a value must use the rest too, or tell the user that it does not.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import dropwhile

from meshd.base.intake.tables import TableRow

UNNAMED = re.compile(r"(UNNAMED_\d+(_\d+)?)?")
"""Pattern for the name of a column without a heading, which pandas calls `Unnamed: 3`.

If that name is taken, it writes `Unnamed: 3.1`.
"""

_HARMLESS = re.compile(
    r"INDEX|ROW|NO|NUMBER|ID|(REMARK|NOTE|COMMENT)S?|DESCRIPTION|COUNTRY|OPERATOR|OWNER|URL"
)
"""Pattern for the names of the columns that cannot change the meaning of another column."""

_UNIT = re.compile(r"(\w*?)_?(?:UNITS?|UOM)(?:_\d+|_(?:OF_)?(\w+))?")
"""Pattern for the name of a column of units. Either group may name the quantity that it is for."""


def is_unit_column(name: str) -> bool:
    """Return whether a column's name says that it holds units, as `UNIT` and `ALT_UNITS` do."""
    return bool(_UNIT.fullmatch(name))


def unit_beside(row: TableRow, column: str, is_unit: Callable[[str], object]) -> tuple[str, str]:
    """Return the unit that another column gives to a cell, and that column's name, or two "".

    A column such as `alt_unit` always counts. One that is just called `unit` may be meant for
    another quantity, or may name a device, so it counts only if `is_unit` accepts its cell. Neither
    counts if the heading of `column` names a unit itself.
    """
    candidates = _unit_columns(tuple(row.header), column)
    if not candidates or any(map(is_unit, re.findall(r"[^\W\d_]+", row.headings[column]))):
        return "", ""
    for position, is_own in candidates:
        unit = row.values[position] if position < len(row.values) else ""
        if unit and (is_own or is_unit(unit)):
            return unit, row.header[position]
    return "", ""


def used_unit_columns(
    rows: Sequence[TableRow], column: str, is_unit: Callable[[str], object]
) -> list[str]:
    """Return the columns that give the unit of `column` in every row in which they have a cell."""
    sources = [unit_beside(row, column, is_unit)[1] for row in rows]
    return [
        name
        for name in dict.fromkeys(filter(None, sources))
        if all(source or not row.cells[name] for row, source in zip(rows, sources, strict=True))
    ]


@lru_cache(maxsize=64)
def _unit_columns(header: tuple[str, ...], column: str) -> list[tuple[int, bool]]:
    """Return the position of each column that may hold the unit of `column`, and if it names it."""
    own = []
    general = []
    for position, name in enumerate(header):
        if name == column or not (found := _UNIT.fullmatch(name)):
            continue
        quantity = found[1] or found[2] or ""
        if quantity in ("", "MEASURE", "MEASUREMENT"):
            general.append(position)
        elif any(word.startswith(quantity) or quantity.startswith(word) for word in _words(column)):
            own.append(position)
    start = header.index(column) if general else 0
    general.sort(key=lambda position: (position < start, position))  # a unit follows its number
    return [(position, position in own) for position in own + general]


def _words(name: str) -> list[str]:
    return [name, *(word for word in name.split("_") if len(word) > 2)]


def is_harmless(name: str, position: int) -> bool:
    """Return whether a column holds remarks or the like, or is the index that pandas saves."""
    return bool(_HARMLESS.fullmatch(name) or (position < 2 and UNNAMED.fullmatch(name)))


def without_index(header: Iterable[str]) -> list[str]:
    """Return the names of a table's columns, except the unnamed ones that pandas puts first."""
    return list(dropwhile(UNNAMED.fullmatch, header))


class UnreadColumns:
    """Collects the columns of a table that have content, but which its reader does not use."""

    def __init__(self) -> None:
        self._labels: dict[str, str] = {}
        self._used: set[str] = set()

    def add(self, row: TableRow, used: Iterable[str], positions: Iterable[int] = ()) -> None:
        """Record a row, with the columns that were read from it by name or by position."""
        read = {*used, *(_key(row, position) for position in positions)}
        self._used |= read
        for position, cell in enumerate(row.values[: len(row.header)]):
            key = _key(row, position)
            name = row.header[position]
            if cell and key not in read and not is_harmless(name, position):
                self._labels[key] = row.headings[name] if name else key

    def notes(self) -> Iterator[str]:
        """Yield a warning that names the unread columns, unless all of them are harmless."""
        labels = [
            f"{label} (in some rows)" if key in self._used else label
            for key, label in self._labels.items()
        ]
        if labels:
            yield f"columns that are not used: {', '.join(labels)}"


def _key(row: TableRow, position: int) -> str:
    return row.header[position] or f"column {position + 1}"
