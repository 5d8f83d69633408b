"""Reads tables of a computer's telemetry, whose rows each have a time, a load and a temperature."""

import math
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np

from meshd.base.intake.columns import is_unit_column, unit_beside, used_unit_columns, without_index
from meshd.base.intake.dates import with_iso_dates
from meshd.base.intake.no_readings import (
    NoReading,
    SkippedRows,
    doubtful_values,
    is_missing,
    is_sentinel,
)
from meshd.base.intake.tables import TableRow
from meshd.base.names import fold
from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K
from protocols.types import SECOND
from sim.research.table_layout import open_table
from sim.scenario.cells import (
    cells_of,
    heading_with_unit,
    parse_instant,
    parse_number,
    reading,
    time_units,
    unit_of,
)
from sim.scenario.time_columns import (
    TimeColumns,
    find_time,
    has_no_negative_times,
    is_zone_column,
    second_column,
)

SHORTEST_S = 60
"""Shortest run that is accepted, in seconds. The times of a shorter one are usually days."""

FEWEST_ROWS = 10
"""Smallest number of usable rows in a run."""

GAP_STEPS = 10
"""Number of a table's usual intervals beyond which a pause between two rows is reported."""

_IN_S = time_units("s", ("ms", "s", "min", "h", "d"), without="m")
"""Units of elapsed time, with their sizes in seconds."""

_IN_W = {"w": 1.0, "watt": 1.0, "watts": 1.0, "kw": 1e3, "mw": 1e-3}
"""Units of power, with their sizes in watts. No computer on a satellite is metered in megawatts."""

_IN_A = {"a": 1.0, "amp": 1.0, "amps": 1.0, "ma": 1e-3}
"""Units of current, with their sizes in amperes."""

_SCALES = (
    dict.fromkeys(("c", "degc", "celsius"), (1.0, ZERO_CELSIUS_K))
    | dict.fromkeys(("k", "kelvin", "kelvins"), (1.0, 0.0))
    | dict.fromkeys(("f", "degf", "fahrenheit"), (5 / 9, ZERO_CELSIUS_K - 32 * 5 / 9))
)
"""The size of a degree and the zero point, both in kelvins, of each unit of temperature."""

_ELAPSED = re.compile(r"(?i)[+-]?\d{0,9}(\.\d*)?(e-\d+|e\+?0?[0-8])?|\d\.\d{12,}e\+\d+")
"""Pattern of a time that is a plain number. It excludes a rounded Unix time, such as 1.69E+09."""

_NUMBER_AND_UNIT = re.compile(r"(.*\d) ?[°º]?([^\W\d_]+)")
"""Pattern of a cell that names its own unit, such as `35 °C`."""

_ROLES = {
    "time": "TIME|DATE|STAMP|EPOCH|UTC|ELAPSED|^(T|SECONDS|MINUTES|HOURS)(_(S|MIN|H))?$",
    "load": "LOAD|POWER|WATT|CURRENT",
    "temperature": "TEMP|CELSIUS|KELVIN",
}
"""The three columns in the order of `--columns`, each with a pattern for its usual names."""

_IS_UNIT: dict[str, Callable[[str], bool]] = {
    "time": _IN_S.has,
    "load": lambda word: word.casefold() in _IN_W | _IN_A,
    "temperature": lambda word: word.lstrip("°º").casefold() in _SCALES,
}
"""The test of whether a word is a unit of each of the three columns."""

_ADVICE = "give --columns TIME,LOAD,TEMPERATURE by name or number, such as --columns 1,3:W,2:C"
"""The remedy for a table whose columns or units are not clear."""


class TelemetryRun(NamedTuple):
    """One run of a computer, in order of time. Each load lasts until the next row."""

    name: str
    seconds: FloatArray
    """The time of each row since the first."""
    load_w: FloatArray
    """The whole power that the computer draws, including what it draws when idle."""
    temperature_k: FloatArray
    notes: tuple[str, ...] = ()
    """Sentences on how the table was understood, and on what was left out."""


class _Column(NamedTuple):
    """A column that is read, by its normalised name, with the unit that `--columns` gives it."""

    name: str
    unit: str = ""


def read_telemetry(path: Path, columns: str | None, volts: float | None) -> TelemetryRun:
    """Read a table of time, load and temperature.

    Args:
        columns: The value of `--columns`. Without it, the columns are found by their names.
        volts: The supply voltage, if the load is a current.

    Raises:
        InputError: "bad-telemetry" if a row is invalid or the columns are not clear, and
            "unreadable-file".
    """
    with reading("bad-telemetry", path):
        table = open_table(with_iso_dates(read_user_text(path)), lambda _: None)
        rows = list(table.rows) if table else []
        if table is None or not rows:
            raise ValueError("it is not a table with a time, a load and a temperature in each row")
        chosen = list(_named(table.header, columns) if columns else _detected(table.header))
        if len({column.name for column in chosen}) < len(_ROLES):
            raise ValueError(f"one column cannot have two meanings: {_ADVICE}")
        for row in rows:
            with reading("bad-telemetry", f"line {row.line}"):
                cells_of(row)
        time = find_time(chosen[0].name, [row.cells for row in rows], dict(chosen))
        time, zone_notes = time.with_stated_zone(rows[0])
        notes = [_describe_columns(rows, chosen, time), *zone_notes]
        if table.lines_above:
            notes.append(f"lines above the table, left out: {table.lines_above}")
        full = [r for r in rows if not any(is_missing(r.cells.get(c.name, "")) for c in chosen)]
        if len(full) < len(rows):
            notes.append(f"rows that lack a value, left out: {len(rows) - len(full)}")
        values = _values(full, chosen, time, volts, notes)
        return _in_order(str(path), values, notes)


def _describe_columns(rows: list[TableRow], chosen: list[_Column], time: TimeColumns) -> str:
    """Return the note that names the columns of each value, and those that are not used."""
    is_elapsed = not time.clock and _ELAPSED.fullmatch(rows[0].cells[time.time])
    parts = [[column.name] for column in chosen]
    parts[0] = [time.time, time.fraction] if is_elapsed else list(time.names)
    for names, column, is_unit in zip(parts, chosen, _IS_UNIT.values(), strict=True):
        if not column.unit:
            names += used_unit_columns(rows, column.name, is_unit)
    listed = (" and ".join(filter(None, names)) for names in parts)
    used = ", ".join(f"{role} in {names}" for role, names in zip(_ROLES, listed, strict=True))
    named = filter(None, without_index(rows[0].cells))
    unused = [name for name in named if not any(name in each for each in parts)]
    return (f"{used}; not used: {', '.join(unused)}" if unused else used).lower()


def _detected(header: list[str]) -> Iterator[_Column]:
    plain = [name for name in header if not (is_unit_column(name) or is_zone_column(name))]
    for role, pattern in _ROLES.items():
        names = [name for name in plain if re.search(pattern, name.replace("PAYLOAD", ""))]
        if role == "time":
            second = second_column(header)
            times = [name for name in names if name not in ("DATE", "HOURS", "MINUTES", second)]
            names = times or ([second] if second else names)
        if len(names) != 1:
            problem = f"{' and '.join(names).lower()} may each" if names else "no column seems to"
            raise ValueError(f"{problem} be the {role}: {_advice(header)}")
        yield _Column(names[0])


def _named(header: list[str], wanted: str) -> Iterator[_Column]:
    parts = wanted.split(",")
    if len(parts) != len(_ROLES):
        raise ValueError(f"--columns takes three columns: {_advice(header)}")
    by_word = {str(number): name for number, name in enumerate(header, start=1)}
    by_word |= {fold(name): name for name in header}
    for part in parts:
        word, _, unit = part.partition(":")
        if fold(word.strip()) not in by_word:
            raise ValueError(f"there is no column {word!r}: {_advice(header)}")
        yield _Column(by_word[fold(word.strip())], unit.strip())


def _advice(header: list[str]) -> str:
    return f"{_ADVICE}; the table has {', '.join(header[:30]).lower()}"


def _values(
    rows: list[TableRow],
    columns: list[_Column],
    parts: TimeColumns,
    volts: float | None,
    notes: list[str],
) -> list[tuple[int, float, float]]:
    """Return the nanoseconds, watts and kelvins of each row, and add notes on sentinels."""
    time, load, temperature = columns
    times = [row.cells[time.name] for row in rows]
    # A sentinel would pass as an elapsed time, even in a column of dates or of Unix times.
    has_dates = any(re.search(r":|^\d{10}", cell) for cell in times if not is_sentinel(cell))
    is_from_zero = has_no_negative_times(times)
    skipped = SkippedRows()
    values = []
    loads = []
    for row, cell in zip(rows, times, strict=True):
        with skipped.row(f"line {row.line}"):
            if is_sentinel(cell) and (has_dates or (is_from_zero and cell.startswith("-"))):
                raise NoReading(f"the time is {cell}")
            at = _time_ns(row, time, parts)
            values.append((at, _load_w(row, load, volts), _kelvin(row, temperature)))
            loads.append(parse_number(_with_unit(row, load, "load")[0], "the load", 0, 1e9))
    notes += [*skipped.notes(len(values)), *doubtful_values(loads, "the load")]
    return values


def _with_unit(row: TableRow, column: _Column, role: str) -> tuple[str, str]:
    """Return a cell's number and its unit in lower case, which is "" if nothing names one.

    The unit stands in the cell, in `--columns`, in a column of its own, or at the end of the
    heading, as in `load_w` and `Temperature (°C)`. A last word that is no unit is a part of the
    name, unless it is in brackets.
    """
    cell = row.cells[column.name]
    found = _NUMBER_AND_UNIT.fullmatch(cell)
    unit = found[2] if found else column.unit or unit_beside(row, column.name, _IS_UNIT[role])[0]
    if unit:
        return found[1] if found else cell, unit.lstrip("°º").casefold()
    heading = row.headings[column.name].casefold()
    if bracketed := re.search(r"[(\[] ?(?:[°º]|deg(?:rees)? )?(.*?) ?[)\]]", heading):
        return cell, bracketed[1]
    last = re.split(r"[\W_]", heading)[-1]
    return cell, last if last in (*_IN_W, *_IN_A, *_SCALES) else ""


def _time_ns(row: TableRow, column: _Column, parts: TimeColumns) -> int:
    cell = parts.text_in(row.cells)
    found = _NUMBER_AND_UNIT.fullmatch(cell)
    if found and (size_s := _IN_S.sizes.get(found[2].casefold())) and _ELAPSED.fullmatch(found[1]):
        return round(parse_number(found[1], "the time") * size_s * SECOND)
    if not _ELAPSED.fullmatch(cell):
        return parse_instant(cell)
    heading = f"time ({column.unit})" if column.unit else heading_with_unit(row, column.name, _IN_S)
    return round(parse_number(cell, "the time") * unit_of(heading, _IN_S, "s") * SECOND)


def _load_w(row: TableRow, column: _Column, volts: float | None) -> float:
    number, unit = _with_unit(row, column, "load")
    what = f"the load in {column.name.lower()}"
    if unit not in _IN_W | _IN_A:
        # A bare "power" or "load" is as often a setting or a percentage as it is watts.
        raise ValueError(f"{what} needs one of the units W, kW, mW, A and mA: {_ADVICE}")
    if unit in _IN_A and not volts:
        raise ValueError(f"{what} is a current: give its voltage with --volts")
    if unit in _IN_W and volts:
        raise ValueError(f"{what} is a power, so --volts has no effect: leave it out")
    return parse_number(number, what, 0, 1e9) * (_IN_A[unit] * volts if volts else _IN_W[unit])


def _kelvin(row: TableRow, column: _Column) -> float:
    number, unit = _with_unit(row, column, "temperature")
    if (unit or "c") not in _SCALES:
        raise ValueError(f"the temperature's unit is {unit!r}, not C, K or F: {_ADVICE}")
    size, zero_k = _SCALES[unit or "c"]
    what = f"the temperature in {(unit or 'c').upper()}"
    least, most = (math.floor((kelvin - zero_k) / size) for kelvin in (150, 450))
    return zero_k + size * parse_number(number, what, least, most)


def _in_order(name: str, values: list[tuple[int, float, float]], notes: list[str]) -> TelemetryRun:
    """Return the run that the rows make up, with notes on disorder, repeats and gaps."""
    ordered = sorted(dict.fromkeys(values))
    if len(ordered) < len(values):
        notes.append(f"rows that repeat another, left out: {len(values) - len(ordered)}")
    if ordered != list(dict.fromkeys(values)):
        notes.append("the rows were sorted by time")
    if len(ordered) < FEWEST_ROWS:
        raise ValueError(f"it has {len(ordered)} usable rows, and a run needs {FEWEST_ROWS}")
    seconds = np.array([(row[0] - ordered[0][0]) / SECOND for row in ordered])
    steps = np.diff(seconds)
    if not steps.all():
        raise ValueError(
            f"two rows differ at {seconds[np.argmin(steps)]:g} s after the first: give each run "
            "its own file, and write the times with all their digits"
        )
    if seconds[-1] < SHORTEST_S:
        raise ValueError(
            f"the run lasts {seconds[-1]:.3g} s, and needs {SHORTEST_S} s; if its times are not "
            "seconds, give their unit, such as --columns 1:h,3,2"
        )
    if gaps := int((steps > GAP_STEPS * np.median(steps)).sum()):
        notes.append(f"gaps, in which the load is held: {gaps}, of up to {steps.max():,.0f} s")
    _, load_w, temperature_k = (np.array(each, dtype=float) for each in zip(*ordered, strict=True))
    return TelemetryRun(name, seconds, load_w, temperature_k, tuple(notes))
