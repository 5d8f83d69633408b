"""Reads a table of requests as jobs with arrival times, and scales their load."""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from random import Random
from typing import Any, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from meshd.base.intake.columns import UnreadColumns, unit_beside
from meshd.base.intake.dates import unix_instant, with_iso_dates
from meshd.base.intake.no_readings import doubtful_values, is_missing
from meshd.base.intake.tables import DELIMITERS, TableRow, column_names, read_table
from meshd.base.names import fold
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.stations import GroundStation, great_circle_km
from protocols.errors import NotFound
from protocols.types import SECOND, Duration
from sim.scenario.actions import Infer, Submit, TableAction
from sim.scenario.cells import cells_of, parse_instant, reading
from sim.scenario.files import action_from_mapping, check_action
from sim.scenario.job_columns import (
    AXES,
    Source,
    column_keys,
    coordinate_columns,
    find_sources,
    is_unit,
    keys_of_heading,
    value_of,
)
from sim.scenario.time_columns import find_time

TABLE_JOBS_MAX = 1_000_000
"""Maximum number of jobs from one table, after its load has been scaled."""

_DATE_OR_CLOCK = re.compile(r"\d:\d\d|\d[-/.]\d+[-/.]\d")
"""Pattern for a part of a timestamp, which no number of seconds has."""

_DAY_NUMBER = re.compile(r"[45]\d{4}\.\d{4,}")
"""Pattern for the number of days by which a spreadsheet stores a time from 2009 to 2064."""

_ORIGINS = frozenset(("from", "place"))
"""The keys that say where a request comes from, as coordinates do. A row needs only one."""


class TimedJob(NamedTuple):
    """A job of a table, with its arrival time."""

    after_ns: Duration
    """Time between the start of the table and the job's submission."""
    job: TableAction


def read_jobs(
    text: str,
    entry: TableAction,
    stations: Sequence[GroundStation],
    resolve: Callable[[TableAction], TableAction],
    warn: Callable[[str], None],
) -> list[TimedJob]:
    """Return the jobs of a table in the order of their arrival.

    Timestamps count from the earliest one, so a trace of any date can be replayed.

    Args:
        entry: The action that names the table, and gives the defaults.
        stations: The stations among which a request with a place finds the nearest.
        resolve: Checks the nodes of a job, and returns it with their exact names.
        warn: Is told of unused columns, empty cells and doubtful values.

    Raises:
        InputError: If the table is invalid. The message gives the line of a wrong row.
        ValueError: If its columns do not suffice.
    """
    rows = _rows_of(text, entry)
    first = next(rows, None)
    if first is None:
        raise ValueError("the table has a header but no rows")
    with reading("bad-csv", f"line {first.line}"):
        cells_of(first)
    reader = _JobReader(first, entry, stations)
    jobs = []
    for row in chain([first], rows):
        with reading("bad-csv", f"line {row.line}"):
            jobs.append(TimedJob(reader.time_of(row), reader.checked(resolve(reader.job_of(row)))))
    for note in reader.notes():
        warn(note)
    jobs.sort(key=lambda each: each.after_ns)
    origin = jobs[0].after_ns if reader.has_timestamps else 0
    return [TimedJob(after_ns - origin, job) for after_ns, job in jobs]


def with_load(jobs: Sequence[TimedJob], load: float, rng: Random) -> list[TimedJob]:
    """Thin out or repeat sorted jobs, so that there are `load` times as many in the same time.

    A random sample of the jobs makes up the fraction. The copies of a job have no id, and arrive
    at equal gaps until the next job does, which keeps the bursts and pauses of the trace.

    Raises:
        ValueError: If there would be more than `TABLE_JOBS_MAX` jobs, or none.
    """
    total = round(load * len(jobs))
    if not 0 < total <= TABLE_JOBS_MAX:
        limit = f"a table may give 1 to {TABLE_JOBS_MAX:,}"
        raise ValueError(f"a load of {load:g} gives {total:,} jobs, but {limit}")
    whole, rest = divmod(total, len(jobs))
    sampled = set(rng.sample(range(len(jobs)), rest))
    scaled = []
    for index, (after_ns, job) in enumerate(jobs):
        count = whole + (index in sampled)
        gap_ns = jobs[min(index + 1, len(jobs) - 1)].after_ns - after_ns
        for copy in range(count):
            each = replace(job, id="") if copy and isinstance(job, Submit) else job
            scaled.append(TimedJob(after_ns + gap_ns * copy // count, each))
    return scaled


def _rows_of(text: str, entry: TableAction) -> Iterator[TableRow]:
    """Return the rows below the first line that names a key or one of the entry's `columns`."""
    given = [f"_{name}_" for name in column_names(list((entry.columns or {}).values()))]

    def is_header(names: list[str]) -> bool:
        words = [name for name in names if re.search("[A-Z]", name)]
        return any(
            any(keys_of_heading(name, column_keys(entry)))
            or any(f"_{name}_" in each for each in given)
            for name in words
        )

    if not any(delimiter in text for delimiter in DELIMITERS):
        text = text.replace("\n", "\t\n")  # The reader of tables needs two columns.
    return read_table(with_iso_dates(text), is_header)


class _JobReader:
    """Turns the rows of one table into jobs, and collects what it has to warn of."""

    def __init__(
        self, first: TableRow, entry: TableAction, stations: Sequence[GroundStation]
    ) -> None:
        self._sources = find_sources(first, entry.columns or {}, column_keys(entry))
        if "at" not in self._sources:
            advice = 'call one `at`, or name it, as in columns = { at = "start" }'
            raise ValueError(f"no column gives the time of a request: {advice}")
        self._time = self._sources.pop("at")
        given_axes = {key: self._sources.pop(key) for key in AXES if key in self._sources}
        self._axes = coordinate_columns(first, given_axes)
        self._headings = first.headings
        self._stations = stations
        self._nearest: dict[str, str] = {}
        plain = replace(
            entry, at="0s", table=msgspec.UNSET, columns=msgspec.UNSET, load=msgspec.UNSET
        )
        self._defaults: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(plain))
        self._unread = UnreadColumns()
        self._empty: Counter[str] = Counter()
        self._ids: set[tuple[str, str]] = set()
        self._numbers: dict[str, list[float]] = {}
        self.has_timestamps = _is_timestamp(self._time, first)
        """Whether the times are dates, and not durations since the start of the table."""
        self._used = [
            name for source in (self._time, *self._sources.values()) for name in source.columns
        ]
        self._notes: list[str] = []
        if self.has_timestamps:
            parts = find_time(self._time.column, [first.cells], self._used)
            self._clock, self._notes = parts.with_stated_zone(first)
            self._used += self._clock.names
        elif _DAY_NUMBER.fullmatch(cell := first.cells.get(self._time.column, "")):
            advice = "if it is a spreadsheet's date, format that column as dates"
            self._notes.append(f"the time {cell} is taken as a duration; {advice}")

    def time_of(self, row: TableRow) -> int:
        """Return the timestamp of a row, or else its time since the start, in nanoseconds."""
        cells = cells_of(row)
        if row.headings.keys() != self._headings.keys():
            raise ValueError("the table has another header above this row")
        if self.has_timestamps:
            return parse_instant(self._clock.text_in(cells))
        if _is_timestamp(self._time, row):
            raise ValueError("its time is a date, but that of the first row is a duration")
        seconds = value_of("at", self._time, row)
        if not isinstance(seconds, float | int):
            raise ValueError("the time of the request is missing")
        if seconds < 0:
            raise ValueError(f"the time is {seconds:g} s, which is before the start")
        return round(seconds * SECOND)

    def job_of(self, row: TableRow) -> TableAction:
        """Return the job of a row, with the entry's defaults for the keys that the row lacks."""
        values: dict[str, Any] = {}
        units = [unit_beside(row, name, is_unit)[1] for name in self._used]
        for key, source in self._sources.items():
            if (value := value_of(key, source, row)) is None:
                if key not in _ORIGINS:
                    self._empty[row.headings[source.column]] += 1
            else:
                values[key] = value
                if source.column and not isinstance(value, str | bool):
                    self._numbers.setdefault(row.headings[source.column], []).append(value)
        place = values.pop("place", "")
        axes = () if "from" in values else self._axes
        words = [axis.text_in(row) for axis in axes]
        if not all(map(is_missing, words)):
            place = ",".join(words)
        elif not (place or "from" in values) and (axes or _ORIGINS & self._sources.keys()):
            self._empty["an origin"] += 1
        if place and "from" in values:
            raise ValueError("it has both a place and a node in `from`: keep one")
        if place:
            values["from"] = self._station_at(place)
        positions = [position for axis in axes for position in axis.positions]
        self._unread.add(row, (*self._used, *units, *(axis.degrees for axis in axes)), positions)
        keys = self._defaults | values
        if not keys["from"]:
            raise ValueError("the request has no origin: give `from`, or a place in the table")
        if keys["do"] == "infer":
            return _request_with(keys)
        return _job_with(keys | {"to": keys["to"] or keys["from"]})

    def checked(self, job: TableAction) -> TableAction:
        """Return a job, or raise `ValueError` if it would merge with an earlier one of its id."""
        if isinstance(job, Infer):
            return job
        if job.id and (job.source, job.id) in self._ids:
            raise ValueError(f"an earlier row has the id {job.id!r} too, and one id is one job")
        self._ids.add((job.source, job.id))
        return job

    def notes(self) -> Iterator[str]:
        """Yield the warnings about all rows that have been read."""
        yield from self._notes
        yield from self._unread.notes()
        for heading, count in self._empty.items():
            yield f"rows without {heading} take the default of the entry: {count:,}"
        for heading, numbers in self._numbers.items():
            yield from doubtful_values(numbers, heading)

    def _station_at(self, place: str) -> str:
        """Return the name of the station that is called `place`, or else is nearest to it."""
        if not self._stations:
            raise ValueError("a request with a place needs `stations`, and the scenario has none")
        if place not in self._nearest:
            named = [each for each in self._stations if fold(each.name) == fold(place)]
            try:
                point = named[0] if named else point_of(place)
            except NotFound as error:
                raise ValueError(f"{error.message} (a place may be coordinates)") from None
            nearest = min(named or self._stations, key=lambda each: great_circle_km(each, point))
            self._nearest[place] = nearest.name
        return self._nearest[place]


def _job_with(keys: dict[str, Any]) -> Submit:
    """Build and check a job. The search for all its faults is slow, so only a bad row has it."""
    try:
        job = msgspec.convert(keys, Submit)
    except msgspec.ValidationError:
        action_from_mapping(keys)
        raise
    check_action(job, "")
    return job


def _request_with(keys: dict[str, Any]) -> TableAction:
    """Build and check a request to a language model."""
    if not keys["tokens"]:
        raise ValueError("the request has no tokens to generate: give `tokens`, or a column")
    return cast(Infer, action_from_mapping(keys))


def _is_timestamp(time: Source, row: TableRow) -> bool:
    """Return whether the time of a row is a date or a Unix time, and not a duration."""
    cell = row.cells[time.column] if time.column else ""
    is_fine = re.search(r"(^|_)[MUN]S$", time.column) and len(cell.partition(".")[0]) <= 10
    return bool(_DATE_OR_CLOCK.search(cell) or (unix_instant(cell) and not is_fine))
