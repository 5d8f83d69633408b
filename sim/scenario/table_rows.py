"""Parses a table of requests, in CSV or JSON Lines, into arrival times and values of keys.

The result does not depend on the mesh, so all candidates of a search share one parse.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from meshd.base.intake.columns import UnreadColumns, unit_beside
from meshd.base.intake.dates import unix_instant, with_iso_dates
from meshd.base.intake.no_readings import NoReading, doubtful_values, is_missing
from meshd.base.intake.tables import DELIMITERS, TableRow, by_column, column_names, read_table
from meshd.base.units import is_duration, parse_duration
from protocols.types import SECOND, Duration
from sim.scenario.actions import TableAction
from sim.scenario.cells import cells_of, parse_instant, reading
from sim.scenario.job_columns import (
    AXES,
    column_keys,
    coordinate_columns,
    find_sources,
    is_unit,
    keys_of_heading,
    value_of,
)
from sim.scenario.time_columns import find_time

_TABLES_CACHED_MAX = 4
"""Number of parsed tables that a process keeps."""

_DATE_OR_CLOCK = re.compile(r"\d:\d\d|\d[-/.]\d+[-/.]\d")
"""Pattern for a part of a timestamp, which no number of seconds has."""

_DAY_NUMBER = re.compile(r"[45]\d{4}\.\d{4,}")
"""Pattern for the number of days by which a spreadsheet stores a time from 2009 to 2064."""

_ORIGINS = frozenset(("from", "place"))
"""The keys that say where a request comes from, as coordinates do. A row needs only one."""

_LEAST = {"model_bytes": 1, "input_bytes": 1, "output_bytes": 8, "memory_mb": 16}
"""The smallest sizes that a job can have. A smaller one in a table, such as 0, is rounded up."""

_WORK = ("estimate_s", "tokens")
"""The keys that give the work of a request. A row in which one is 0 or -1 never ran."""


class RequestRow(NamedTuple):
    """One request of a table."""

    after_ns: Duration
    """Time between the start of the table and the request."""
    line: int
    values: Mapping[str, Any]
    """The value of each key that the row gives. `place` also stands for coordinates."""


class RequestTable(NamedTuple):
    """The requests of a table in the order of their arrival, and the warnings about it."""

    rows: Sequence[RequestRow]
    total: int
    """Number of requests in the whole table, of which `rows` may be a part."""
    left_out: int
    """Number of further rows, which never ran."""
    notes: Sequence[str]


def read_requests(text: str, entry: TableAction) -> RequestTable:
    """Return the requests in the table of an action, or in the `part` of it that it chooses.

    Timestamps count from the earliest one, so a trace of any date can be replayed.

    Raises:
        InputError: If the table is invalid. The message gives the line of a wrong row.
        ValueError: If its columns do not suffice, or it has no request.
    """
    table = _whole_table(text, tuple((entry.columns or {}).items()), column_keys(entry))
    if not entry.part:
        return table
    begin, end = map(parse_duration, entry.part)
    inside = (row for row in table.rows if begin <= row.after_ns < end)
    rows = [row._replace(after_ns=row.after_ns - begin) for row in inside]
    if not rows:
        first_s, last_s = (table.rows[index].after_ns / SECOND for index in (0, -1))
        span = f"the table goes from {first_s:,.0f} s to {last_s:,.0f} s"
        raise ValueError(f"no request lies in the `part` from {' to '.join(entry.part)}: {span}")
    return table._replace(rows=rows)


@lru_cache(_TABLES_CACHED_MAX)
def _whole_table(
    text: str, columns: tuple[tuple[str, str], ...], keys: tuple[str, ...]
) -> RequestTable:
    given = dict(columns)
    rows = list(_rows_of(text, given, keys))
    if not rows:
        raise ValueError("the table has a header but no rows")
    with reading("bad-csv", f"line {rows[0].line}"):
        cells_of(rows[0])
    reader = _RowReader(rows, given, keys)
    requests = []
    left_out = []
    for row in rows:
        with reading("bad-csv", f"line {row.line}"):
            if reason := reader.lack_of_work(row):
                left_out.append(f"line {row.line}: {reason}")
            else:
                requests.append(RequestRow(reader.time_of(row), row.line, reader.values_of(row)))
    if not requests:
        raise ValueError(f"no row has any work to do; {left_out[0]}")
    notes = list(reader.notes())
    if left_out:
        notes.append(f"rows that never ran, left out: {len(left_out):,} (first at {left_out[0]})")
    requests.sort(key=lambda each: each.after_ns)
    origin = requests[0].after_ns if reader.has_timestamps else 0
    shifted = [each._replace(after_ns=each.after_ns - origin) for each in requests]
    return RequestTable(shifted, len(shifted), len(left_out), notes)


def _rows_of(text: str, columns: Mapping[str, str], keys: Sequence[str]) -> Iterator[TableRow]:
    """Return the rows below the first line that names a key or one of the entry's `columns`."""
    given = [f"_{name}_" for name in column_names(list(columns.values()))]

    def is_header(names: list[str]) -> bool:
        words = [name for name in names if re.search("[A-Z]", name)]
        return any(
            any(keys_of_heading(name, keys)) or any(f"_{name}_" in each for each in given)
            for name in words
        )

    text = with_iso_dates(text)
    if re.match(r'\s*(\[\s*[\[{]|\{[ \t]*\n|\{\s*"[^"]*"\s*:\s*\{"0")', text):
        raise ValueError("it is one JSON document: save it as CSV, or as JSON Lines")
    if re.match(r'\s*\{\s*"', text):
        return _json_rows(text)
    if not any(delimiter in text for delimiter in DELIMITERS):
        text = text.replace("\n", "\t\n")  # The reader of tables needs two columns.
    return read_table(text, is_header)


def _json_rows(text: str) -> Iterator[TableRow]:
    """Yield the objects of JSON Lines as rows, with a column for every key that any of them has."""
    records = {}
    for number, line in enumerate(text.split("\n"), start=1):
        if line.strip():
            with reading("bad-csv", f"line {number}: not JSON Lines"):
                records[number] = json.loads(line)  # Unlike msgspec, it accepts Python's NaN.
                if not isinstance(records[number], dict):
                    raise ValueError("each line must be one object")
    written = list(dict.fromkeys(key for record in records.values() for key in record))
    header = column_names(written)
    headings = dict(zip(header, written, strict=True))
    for number, record in records.items():
        cells = ["" if record.get(key) is None else str(record[key]).strip() for key in written]
        yield TableRow(number, by_column(header, cells), "", headings, header, cells)


class _RowReader:
    """Reads the rows of one table, and collects what it has to warn of."""

    def __init__(
        self, rows: Sequence[TableRow], columns: Mapping[str, str], keys: Sequence[str]
    ) -> None:
        first = rows[0]
        self._notes: list[str] = []
        self._sources = find_sources(rows, columns, keys, self._notes.append)
        if "at" not in self._sources:
            advice = 'call one `at`, or name it, as in columns = { at = "start" }'
            raise ValueError(f"no column gives the time of a request: {advice}")
        self._time = self._sources.pop("at")
        given_axes = {key: self._sources.pop(key) for key in AXES if key in self._sources}
        is_ignored = columns.get("lat") == ""
        self._axes = () if is_ignored else coordinate_columns(first, given_axes)
        self._headings = first.headings
        self._unread = UnreadColumns()
        self._empty: Counter[str] = Counter()
        self._numbers: dict[str, list[float]] = {}
        self._used = [
            name for source in (self._time, *self._sources.values()) for name in source.columns
        ]
        timed = (row for row in rows if not is_missing(row.cells.get(self._time.column, "")))
        first = next(timed, first)
        parts = self._time.column and find_time(self._time.column, [first.cells], self._used)
        self._has_date_column = bool(parts and parts.date)
        self.has_timestamps = self._is_timestamp(first)
        """Whether the times are dates, and not durations since the start of the table."""
        if parts and self.has_timestamps:
            self._clock, notes = parts.with_stated_zone(first)
            self._notes += notes
            self._used += self._clock.names
        elif _DAY_NUMBER.fullmatch(cell := first.cells.get(self._time.column, "")):
            advice = "if it is a spreadsheet's date, format that column as dates"
            self._notes.append(f"the time {cell} is taken as a duration; {advice}")

    def lack_of_work(self, row: TableRow) -> str:
        """Check the shape of a row. Say what shows that it never ran, or return "" if it did."""
        cells_of(row)
        if row.headings.keys() != self._headings.keys():
            raise ValueError("the table has another header above this row")
        for key in filter(self._sources.__contains__, _WORK):
            try:
                if (value := value_of(key, self._sources[key], row)) in (0, -1):
                    return f"`{key}` is {value:g}"
            except NoReading as error:
                return str(error)
        return ""

    def time_of(self, row: TableRow) -> int:
        """Return the timestamp of a row, or else its time since the start, in nanoseconds."""
        if self.has_timestamps:
            return parse_instant(self._clock.text_in(row.cells))
        if self._is_timestamp(row):
            raise ValueError("its time is a date, but that of the first row is a duration")
        seconds = value_of("at", self._time, row)
        if not isinstance(seconds, float | int):
            raise ValueError("the time of the request is missing")
        if seconds < 0:
            raise ValueError(f"the time is {seconds:g} s, which is before the start")
        return round(seconds * SECOND)

    def values_of(self, row: TableRow) -> dict[str, Any]:
        """Return the value of each key for which a row has a cell that is not empty."""
        values: dict[str, Any] = {}
        units = [unit_beside(row, name, is_unit)[1] for name in self._used]
        for key, source in self._sources.items():
            if (value := value_of(key, source, row)) is None:
                if key not in _ORIGINS:
                    self._empty[row.headings[source.column]] += 1
            else:
                values[key] = _LEAST[key] if value in range(_LEAST.get(key, 0)) else value
                if source.column and not isinstance(value, str | bool):
                    self._numbers.setdefault(row.headings[source.column], []).append(value)
        axes = () if "from" in values else self._axes
        words = [axis.text_in(row) for axis in axes]
        if not all(map(is_missing, words)):
            values["place"] = ",".join(words)
        elif not _ORIGINS & values.keys() and (axes or _ORIGINS & self._sources.keys()):
            self._empty["an origin"] += 1
        if values.keys() >= _ORIGINS:
            raise ValueError("it has both a place and a node in `from`: keep one")
        positions = [position for axis in axes for position in axis.positions]
        self._unread.add(row, (*self._used, *units, *(axis.degrees for axis in axes)), positions)
        return values

    def notes(self) -> Iterator[str]:
        """Yield the warnings about all rows that have been read."""
        yield from self._notes
        yield from self._unread.notes()
        for heading, count in self._empty.items():
            yield f"rows without {heading} take the default of the entry: {count:,}"
        for heading, numbers in self._numbers.items():
            yield from doubtful_values(numbers, heading)

    def _is_timestamp(self, row: TableRow) -> bool:
        """Return whether the time of a row is a date or a Unix time, and not a duration."""
        column = self._time.column
        cell = row.cells[column] if column else ""
        if is_duration(cell) and not self._has_date_column:
            return False
        is_fine = re.search(r"(^|_)[MUN]S$", column) and len(cell.partition(".")[0]) <= 10
        return bool(_DATE_OR_CLOCK.search(cell) or (unix_instant(cell) and not is_fine))
