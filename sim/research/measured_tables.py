"""Parsers for tables of round-trip times (RTTs): LENS, WetLinks, a dish's history, and any other.

The dish's files are those of github.com/sparky8512/starlink-grpc-tools: the CSV output of
`dish_grpc_text.py` and the database of `dish_grpc_sqlite.py`.
"""

import math
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

import numpy as np

from meshd.base.intake.columns import (
    UNNAMED,
    is_unit_column,
    unit_beside,
    used_unit_columns,
    without_index,
)
from meshd.base.intake.dates import with_iso_dates
from meshd.base.intake.no_readings import NoReading, SkippedRows, is_missing, is_sentinel
from meshd.base.intake.tables import TableRow
from meshd.base.intake.zones import IN_ZONE
from meshd.base.names import fold
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.types import MILLISECOND, SECOND, Instant
from sim.research.round_trips import DISH, Notes, Probe, lost_between, packet_probe
from sim.research.study import EPOCH
from sim.research.table_layout import Table, open_table
from sim.scenario.cells import (
    IN_MS,
    cells_of,
    column_like,
    parse_instant,
    parse_number,
    parse_quantity,
    unit_of,
)
from sim.scenario.time_columns import (
    TimeColumns,
    find_time,
    has_no_negative_times,
    is_zone_column,
    second_column,
)

RTT_MS_MAX = 3_600_000
"""Largest round-trip time that a table may contain, in milliseconds."""

_SAMPLE_ROWS = 500
"""Number of rows from which the meaning of a table's columns is inferred."""

_LENS = ({"TIMESTAMP", "RTT"}, {"TIMESTAMP", "RTT_MS"})
"""The columns of a LENS file, apart from the one-way delays in those from irtt."""

_WETLINKS_TIME = "TIMESTAMP(_START)?"
"""Pattern for the name of the timestamp column in WetLinks files."""

_WETLINKS_RTT = "PING_AVG|POP_PING_LATENCY"
"""Pattern for the name of the RTT column in WetLinks files."""

_DISH_RTT = "POP_?PING_?LATENCY_?MS"
"""Pattern for the name of the RTT column in a dish's history or status."""

_DISH_TIME = "DATETIMESTAMP_UTC|TIMESTAMP|TIME"
"""Pattern for the name of the timestamp column in a dish's history or status."""

_HISTORY = ("datetimestamp_utc", "pop_ping_drop_rate", "pop_ping_latency_ms")
"""The leading columns that `dish_grpc_text.py bulk_history` writes."""

_STATUS = (
    *("datetimestamp_utc", "id", "hardware_version", "software_version", "state", "uptime", "snr"),
    *("seconds_to_first_nonempty_slot", "pop_ping_drop_rate", "downlink_throughput_bps"),
    *("uplink_throughput_bps", "pop_ping_latency_ms"),
)
"""The leading columns that `dish_grpc_text.py status` writes."""

_TIME = re.compile("TIME|DATE|STAMP|EPOCH|UTC|ELAPSED|^(T|TS|SECONDS?)(_|$)")
"""Pattern that occurs in the usual names of a column of times."""

_RTT = re.compile("RTT|LATENCY|PING|DELAY|ROUND_?TRIP|RESPONSE")
"""Pattern that occurs in the usual names of a column of RTTs."""

_NOT_RTT = re.compile("LOSS|LOST|DROP|JITTER|DEV|COUNT|SEQ|ONE_?WAY|UPLINK|DOWNLINK|STAMP")
"""Pattern that occurs in the names of columns that are about pings, but hold no RTTs."""

_SEQUENCE = "(ICMP_)?SEQ(UENCE)?(_?(NO|NUM|NUMBER))?"
"""Pattern for the name of a column of sequence numbers."""

_SERIES = "SERIES|DISH|SITE|PRB_ID|TARGET|HOST|SERVER|DST|DST_ADDR|DESTINATION"
"""Pattern for the names of the columns that tell a table's series apart."""

_LOST = re.compile(r"\*|lost|loss|dropped|inf|(request )?timed? ?out\.?", re.IGNORECASE)
"""Pattern for the words that tools write in place of the RTT of a lost packet."""


def table_probes(text: str, columns: str | None, notes: Notes) -> tuple[str, list[Probe]] | None:
    """Parse a table, and return its format's name and its probes, or None if it is not a table.

    Args:
        columns: The value of `--columns`, which names the columns of the time and the RTT.

    Raises:
        ValueError: If a row is invalid, or it is not clear which columns to read.
    """
    text, unreachable = re.subn(r"(?m)^.*\bDISH_UNREACHABLE\b.*$", "", text)
    if unreachable:
        notes["rows in which the dish was unreachable, left out: {}"] = unreachable
    text = with_iso_dates(text)
    table = open_table(text, lambda cells: None if columns else _dish_headings(cells))
    if table is None:
        return None
    if table.lines_above:
        notes["lines above the table, left out: {}"] = table.lines_above

    def has(*patterns: str) -> bool:
        return not columns and all(column_like(table.header, each) for each in patterns)

    if has(f"({_DISH_TIME}){IN_ZONE}", _DISH_RTT):
        _note_other_round_trips(table.header, notes)
        return DISH, _dish_probes(_timed(table.rows, _DISH_TIME, _dish_row, notes), notes)
    if has(_WETLINKS_TIME + IN_ZONE, _WETLINKS_RTT):
        return "WetLinks", _known(_timed(table.rows, _WETLINKS_TIME, _wetlinks_row, notes), notes)
    named = {name for name in table.header if not UNNAMED.fullmatch(name)}
    is_lens = not columns and named - {"UPLINK", "DOWNLINK"} in _LENS
    probes = _any_table(table, columns, notes, is_lens=is_lens)
    if "UPLINK" not in table.header and not any(probe.loss for probe in probes):
        notes["this format lists no lost packets" if is_lens else "no row is a lost packet"] += 1
    return "LENS" if is_lens else "table", probes


def _parsed[T](rows: Iterable[TableRow], parse: Callable[[TableRow], T], notes: Notes) -> list[T]:
    """Return the result of `parse` for each row, but for a few rows without a reading."""
    skipped = SkippedRows()
    results = []
    for row in rows:
        with skipped.row(f"line {row.line}"):
            cells_of(row)
            results.append(parse(row))
    notes.update(skipped.notes(len(results)))
    return results


def _timed[T](
    rows: Iterator[TableRow],
    pattern: str,
    parse: Callable[[Mapping[str, str], TimeColumns], T],
    notes: Notes,
) -> list[T]:
    """Parse the rows of a known format, in which the name of the time column matches `pattern`."""
    sample = list(islice(rows, _SAMPLE_ROWS))
    if not (valid := _parsed(sample, cells_of, notes)):
        return []
    name = column_like(valid[0], pattern) or column_like(valid[0], f"({pattern}){IN_ZONE}")
    time, zone_notes = find_time(name, valid).with_stated_zone(sample[0])
    notes.update(zone_notes)
    return _parsed(chain(sample, rows), lambda row: parse(row.cells, time), notes)


def _known(probes: Iterable[Probe | None], notes: Notes) -> list[Probe]:
    found = list(probes)
    if unknown := found.count(None):
        notes["rows without a round trip or a loss: {}"] += unknown
    return [probe for probe in found if probe is not None]


def _number(cells: Mapping[str, str], pattern: str, most: float = RTT_MS_MAX) -> float:
    """Parse the cell whose column matches `pattern`, or return NaN if it is missing."""
    column = column_like(cells, pattern)
    if not column or is_missing(cells[column]):
        return math.nan
    return parse_number(cells[column], column.lower(), -1, most)


def _loss(cells: Mapping[str, str], pattern: str, whole: float) -> float:
    """Return the lost fraction from a column in which `whole` means all, or NaN if unknown."""
    loss = _number(cells, pattern, whole)
    return loss / whole if loss >= 0 else math.nan


# --- WetLinks -------------------------------------------------------------------------------------


def _wetlinks_row(cells: Mapping[str, str], time: TimeColumns) -> Probe | None:
    """Convert one WetLinks row to a probe, or return None if it has no RTT and is not a total loss.

    This handles the files net_ping, net_traceroute, starlink and analysis_data, which give loss in
    percent.
    """
    mean_ms = _number(cells, _WETLINKS_RTT)
    loss = _loss(cells, "(PING_)?PACKET_LOSS|PING_DROP", 100)
    if not (mean_ms > 0 or loss == 1):
        return None
    at = parse_instant(time.text_in(cells))
    best_ms = _number(cells, "PING_BEST")
    target = cells.get("TARGET") or cells.get("PING_TARGET")
    series = "@".join(filter(None, (cells.get("SITE_NAME"), target, cells.get("HOP"))))
    if loss == 1:
        return packet_probe(at, None, series)
    return Probe(at, mean_ms, best_ms if best_ms > 0 else mean_ms, loss, series)


# --- a dish's history and status ------------------------------------------------------------------


def _dish_headings(cells: list[str]) -> tuple[str, ...] | None:
    """Name the columns of `dish_grpc_text.py`, which writes no header unless it is asked to."""
    if not re.match(r"\d{4}-\d\d-\d\d", cells[0]):
        return None
    if len(cells) > len(_STATUS) and re.fullmatch("[A-Z_]{6,}", cells[4]):
        return _STATUS
    is_history = len(cells) in (8, 9) and {c.lower() for c in cells[6:8]} <= {"", "true", "false"}
    return _HISTORY if is_history else None


def _note_other_round_trips(header: list[str], notes: Notes) -> None:
    """Name the columns beside the dish's own latency that may also hold round trips."""
    own = column_like(header, _DISH_RTT)
    others = [n for n in header if n != own and _RTT.search(n) and not _NOT_RTT.search(n)]
    if others:
        used = f"round trip in {_listed([own])}"
        notes[f"{used}; to use {_listed(others)} instead, give --columns"] += 1


def _dish_row(cells: Mapping[str, str], time: TimeColumns) -> Probe | None:
    """Convert one second of a dish's history or status to a probe, or None if it has no values."""
    at = parse_instant(time.text_in(cells))
    mean_ms = _number(cells, _DISH_RTT)
    loss = _loss(cells, "POP_?PING_?DROP_?RATE", 1)
    series = cells.get("ID", "")
    if loss == 1 or mean_ms < 0:  # during an outage, the status may keep an earlier latency
        return packet_probe(at, None, series)
    return Probe(at, mean_ms, mean_ms, loss, series) if mean_ms > 0 else None


def _dish_probes(rows: Iterable[Probe | None], notes: Notes) -> list[Probe]:
    """Drop repeated seconds, which each run of the recorder reads again from the dish's buffer."""
    probes = _known(rows, notes)
    unique = {(probe.series, probe.sent_at): probe for probe in probes}
    if len(unique) < len(probes):
        notes["rows that repeat a second, left out: {}"] = len(probes) - len(unique)
    notes["each row is a mean over a second, so single pings vary more than is shown here"] += 1
    return list(unique.values())


def database_probes(path: Path, notes: Notes) -> list[Probe]:
    """Read the tables `history` and `status` that `dish_grpc_sqlite.py` writes, as two series.

    Raises:
        ValueError: If the file is not such a database.
    """
    columns = ("TIME", "ID", "POP_PING_DROP_RATE", "POP_PING_LATENCY_MS")
    rows: list[Probe | None] = []
    skipped = SkippedRows()
    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)) as database:
            for table in ("history", "status"):
                found = database.execute(f"SELECT {', '.join(columns)} FROM {table}")
                for number, values in enumerate(found, start=1):
                    cells = dict(zip(columns, map(str, values), strict=True))
                    cells["ID"] = f"{table}@{cells['ID']}"
                    with skipped.row(f"row {number} of {table}"):
                        rows.append(_dish_row(cells, TimeColumns("TIME")))
    except sqlite3.Error as error:
        raise ValueError(f"not a database of starlink-grpc-tools: {error}") from None
    notes.update(skipped.notes(len(rows)))
    return _dish_probes(rows, notes)


# --- any table with a time and a round trip -------------------------------------------------------


class _Columns(NamedTuple):
    """The columns of a table that are read, by normalised name."""

    time: TimeColumns
    rtt: str
    unit: str = ""
    """The unit of the RTTs that `--columns` gives, which overrides the heading's."""
    sequence: str = ""
    is_relative: bool = False
    """Whether the times count from the start of the measurement instead of from 1970."""
    is_from_zero: bool = False
    """Whether no time is negative, apart from sentinels."""


def _any_table(table: Table, wanted: str | None, notes: Notes, *, is_lens: bool) -> list[Probe]:
    """Parse a table with one packet per row, and note how it was understood."""
    sample = list(islice(table.rows, _SAMPLE_ROWS))
    valid = _parsed(sample, cells_of, notes)
    if not valid:
        return []
    values = {
        name: [row[name] for row in valid if not _is_lost(row.get(name, ""))]
        for name in table.header
    }
    columns = _choose_columns(table, valid, values, wanted)
    time, zone_notes = columns.time.with_stated_zone(sample[0])
    columns = columns._replace(time=time)
    notes.update(zone_notes)
    labels = [name for name in table.header if re.fullmatch(_SERIES, name)]
    by_series: dict[str, list[tuple[Probe, int]]] = {}
    logged: dict[str, set[int]] = {}
    parse = partial(_any_row, columns, labels, logged, notes)
    for probe, number in _parsed(chain(sample, table.rows), parse, notes):
        by_series.setdefault(probe.series, []).append((probe, number))
    if not is_lens:
        _note_columns(table, sample, columns, labels, notes)
    if not any(unit_beside(row, columns.rtt, IN_MS.has)[0] for row in sample):
        _check_magnitude(sample[0].headings[columns.rtt], columns, values[columns.rtt])
    probes = []
    for series, rows in by_series.items():
        own, numbers = zip(*sorted(rows, key=lambda row: row[0].sent_at), strict=True)
        # LENS has send times in the files from irtt, which are those with an uplink column.
        is_arrival = "UPLINK" not in table.header if is_lens else _is_stamped_on_arrival(own)
        if is_arrival:
            own = tuple(_with_send_times(own))
            if not is_lens:
                notes["the times are those of the replies, so the round trip is subtracted"] += 1
        probes += [*own, *_missing_packets(own, numbers, logged[series], notes)]
    return probes


def _parse_time(cell: str) -> Instant:
    """Parse a time, including a Unix time with an exponent if it has kept its milliseconds."""
    is_precise = re.fullmatch(r"\d\.\d{12,}e\+?\d\d?", cell, re.IGNORECASE)  # as NumPy writes
    return parse_instant(f"{Decimal(cell):f}" if is_precise else cell)


def _is_lost(cell: str) -> bool:
    return is_missing(cell) or bool(_LOST.fullmatch(cell))


def _any_row(
    columns: _Columns, labels: list[str], logged: dict[str, set[int]], notes: Notes, row: TableRow
) -> tuple[Probe, int]:
    """Return a row's probe and its sequence number, which is 0 if the table has none.

    The number is first added to those `logged` for its series, so that a row which is left out does
    not count as a lost packet.
    """
    cells = row.cells
    series = "@".join(cells[name] for name in labels)
    number = 0
    if columns.sequence:
        with suppress(NoReading):
            number = int(parse_number(cells[columns.sequence], "the sequence", -1, 1e15))
    logged.setdefault(series, set()).add(number)
    at = _any_time(columns, row)
    if columns.is_relative:
        row = _without_units_of(columns.time.time, columns.rtt, row)
    if columns.unit:
        row = row._replace(headings={columns.rtt: f"the round trip in {columns.unit}"})
    is_lost = _is_lost(cells[columns.rtt])
    rtt_ms = 0 if is_lost else parse_quantity(row, columns.rtt, IN_MS, "ms", RTT_MS_MAX)
    if rtt_ms < 0 and rtt_ms != -1:  # -1 is the usual sign of a lost packet
        notes["negative round trips, counted as lost: {}"] += 1
    return packet_probe(at, rtt_ms if rtt_ms > 0 else None, series), number


def _without_units_of(other: str, column: str, row: TableRow) -> TableRow:
    """Hide the columns named `unit` that follow `other`, since both columns hold durations."""
    begin = row.header.index(other)
    end = row.header.index(column)
    hidden = range(begin, end if end > begin else len(row.header))
    names = enumerate(row.header)
    return row._replace(
        header=["" if at in hidden and re.match("UNIT", n) else n for at, n in names]
    )


def _any_time(columns: _Columns, row: TableRow) -> Instant:
    text = columns.time.text_in(row.cells)
    if not columns.is_relative:
        return _parse_time(text)
    if columns.is_from_zero and text.startswith("-") and is_sentinel(text):
        raise NoReading(f"the time is {text}")
    name = columns.time.time
    row = _without_units_of(columns.rtt, name, row)._replace(cells={name: text})
    return parse_instant(EPOCH) + round(parse_quantity(row, name, IN_MS, "s", 1e11) * 1e6)


def _choose_columns(
    table: Table,
    sample: list[Mapping[str, str]],
    values: Mapping[str, list[str]],
    wanted: str | None,
) -> _Columns:
    """Find the columns of a table from `--columns`, or else from their names and first values."""
    counters = [name for name, cells in values.items() if _is_counter(cells)]
    if wanted:
        time, rtt, unit = _named_columns(table.header, wanted)
    else:
        time = _one_column(table, "the time", *_time_candidates(values))
        rtt = _one_column(table, "the round trip", *_rtt_candidates(table, values, time, counters))
        unit = ""
    unnamed = [] if table.has_header else [name for name in counters if name not in (time, rtt)]
    sequence = column_like(values, _SEQUENCE) or next(iter(unnamed), "")
    parts = find_time(time, sample, (rtt, sequence))
    first = next((cell for cell in values[time] if not is_sentinel(cell)), "")
    # A spreadsheet's serial dates, which count days since 1900, must not pass as seconds.
    is_relative = not parts.clock and _mostly(float, [first]) and abs(float(first)) < 20_000
    return _Columns(parts, rtt, unit, sequence, is_relative, has_no_negative_times(values[time]))


def _time_candidates(values: Mapping[str, list[str]]) -> Iterator[list[str]]:
    """Yield the columns that may hold the time, from the most likely group to the least."""
    yield [name for name, cells in values.items() if _mostly(_parse_time, cells)]
    named = [name for name in values if _TIME.search(name) and not _RTT.search(name)]
    named = [name for name in named if not (is_zone_column(name) or is_unit_column(name))]
    yield [name for name in named if name != "DATE"]
    yield list(filter(None, [second_column(values)])) or named


def _rtt_candidates(
    table: Table, values: Mapping[str, list[str]], time: str, counters: list[str]
) -> Iterator[list[str]]:
    """Yield the columns that may hold the RTT, from the most likely group to the least."""
    others = [name for name in values if name != time and not _NOT_RTT.search(name)]
    yield [name for name in others if re.fullmatch("RTT(_[MUN]?S)?", name)]
    numeric = [name for name in others if _mostly(_leading_number, values[name])]
    numeric = [name for name in numeric if not _mostly(_parse_time, values[name])]
    yield [name for name in numeric if _RTT.search(name)]
    yield [name for name in numeric if name == "TIME" or "MS" in name.split("_")]
    yield [] if table.has_header else [name for name in numeric if name not in counters]


def _one_column(table: Table, what: str, *groups: list[str]) -> str:
    """Return the only column in the first group of candidates that is not empty."""
    names = next(filter(None, groups), [])
    if len(names) == 1:
        return names[0]
    problem = f"{_listed(names)} may each be {what}" if names else f"no column seems to be {what}"
    raise ValueError(f"{problem}: {_columns_advice(table.header)}")


def _columns_advice(header: list[str]) -> str:
    advice = "give --columns TIME,RTT by name or number, such as --columns 1,3"
    return f"{advice}; the table has {_listed(header[:30])}"


def _listed(names: Iterable[str]) -> str:
    return ", ".join(name.lower().replace("column_", "column ") or "(unnamed)" for name in names)


def _named_columns(header: list[str], wanted: str) -> tuple[str, str, str]:
    """Parse `TIME,RTT[:UNIT]`, or the same as `time=...,rtt=...`, into two columns and a unit."""
    parts = [part.strip() for part in wanted.split(",")]
    parts.sort(key=lambda part: part.lower().startswith("rtt="))
    if len(parts) != 2:
        raise ValueError(f"--columns takes two columns: {_columns_advice(header)}")
    time, rtt = (re.sub("(?i)^(time|rtt)=", "", part) for part in parts)
    rtt, _, unit = rtt.partition(":")
    if unit and unit.casefold() not in IN_MS.sizes:
        raise ValueError(f"the unit in --columns is {unit!r}, not {IN_MS.advice}")
    by_word = {str(number): name for number, name in enumerate(header, start=1)}
    by_word |= {fold(name): name for name in header}
    for word in (time, rtt):
        if fold(word) not in by_word:
            raise ValueError(f"there is no column {word!r}: {_columns_advice(header)}")
    if by_word[fold(time)] == by_word[fold(rtt)]:
        raise ValueError("--columns names the same column twice")
    return by_word[fold(time)], by_word[fold(rtt)], unit


def _mostly(parse: Callable[[str], object], cells: list[str]) -> bool:
    """Return whether `parse` accepts more than half of the cells."""
    accepted = 0
    for cell in cells:
        try:
            parse(cell)
        except ValueError:
            continue
        accepted += 1
    return 2 * accepted > len(cells)


def _leading_number(cell: str) -> float:
    """Parse a number, ignoring a unit after it."""
    return float(re.sub(r" ?[^\W\d]+$", "", cell.replace("\u2212", "-")))


def _is_counter(cells: list[str]) -> bool:
    """Return whether the cells are whole numbers that mostly rise, or mostly fall, by one."""
    try:
        numbers = [float(cell) for cell in cells]
    except ValueError:
        return False
    if len(numbers) < 2 or not all(number.is_integer() for number in numbers):
        return False
    steps = np.diff(numbers)
    return bool(max((steps == 1).mean(), (steps == -1).mean()) >= 0.5)


def _check_magnitude(heading: str, columns: _Columns, cells: list[str]) -> None:
    """Reject RTTs without a stated unit that are too small or too large to be milliseconds."""
    if columns.unit or unit_of(heading, IN_MS, "ms") == unit_of(heading, IN_MS, "s"):
        return
    numbers = [float(cell) for cell in cells if _mostly(float, [cell]) and float(cell) > 0]
    if numbers and not 1 <= (median := float(np.median(numbers))) <= 10_000:
        example = f"{columns.time.time},{columns.rtt}:{'s' if median < 1 else 'us'}".lower()
        problem = f"round trips of about {median:g} do not seem to be in ms"
        raise ValueError(f"{problem}: give their unit, such as --columns {example}")


def _note_columns(
    table: Table, sample: list[TableRow], columns: _Columns, labels: list[str], notes: Notes
) -> None:
    time = columns.time
    roles = {"time": time.time, "round trip": columns.rtt, "sequence": columns.sequence}
    used = ", ".join(f"{role} in {_listed([name])}" for role, name in roles.items() if name)
    parts = [time.fraction] if columns.is_relative else list(time.names)
    with_units = [time.time] * columns.is_relative + [columns.rtt] * (not columns.unit)
    parts += [each for name in with_units for each in used_unit_columns(sample, name, IN_MS.has)]
    read = (*roles.values(), *parts, *labels)
    unused = [name for name in without_index(table.header) if name not in read]
    notes[f"{used}; not used: {_listed(unused)}" if unused else used] += 1
    if columns.is_relative:
        notes[f"the times have no date, so they count from {EPOCH}, and slots are arbitrary"] += 1


def _is_stamped_on_arrival(probes: tuple[Probe, ...]) -> bool:
    """Return whether the times are clearly those of the replies instead of the requests.

    A tool either sends at a fixed rate, or pauses for a fixed time after each reply. The reading of
    the times under which one of these is steadier is the right one.
    """
    rtt_ms = np.array([probe.rtt_ms for probe in probes])
    step_ms = np.diff([probe.sent_at for probe in probes]) / MILLISECOND
    change_ms = np.diff(rtt_ms)
    known = ~np.isnan(change_ms)
    if known.sum() < 30:
        return False

    def spread(*offsets_ms: FloatArray | float) -> float:
        quartiles = (np.percentile((step_ms - each)[known], (25, 75)) for each in offsets_ms)
        return float(min(map(np.ptp, quartiles)))

    return bool(spread(change_ms, rtt_ms[1:]) < spread(0, rtt_ms[:-1]) / 2)


def _with_send_times(probes: tuple[Probe, ...]) -> Iterator[Probe]:
    """Convert arrival times to send times.

    A lost packet is logged when it times out, so it is moved to one usual interval after the row
    before it.
    """
    stamps = [probe.sent_at for probe in probes]
    usual_ns = int(np.median(np.diff(stamps))) if len(stamps) > 1 else SECOND
    previous: Instant = stamps[0]
    for probe in probes:
        if probe.loss:
            yield probe._replace(sent_at=min(probe.sent_at, previous + usual_ns))
        else:
            yield probe._replace(sent_at=probe.sent_at - round(probe.rtt_ms * MILLISECOND))
        previous = probe.sent_at


def _missing_packets(
    probes: tuple[Probe, ...], numbers: tuple[int, ...], logged: set[int], notes: Notes
) -> Iterator[Probe]:
    """Yield a lost packet for each sequence number that the table skips, and has not `logged`."""
    order = np.argsort([probe.sent_at for probe in probes], kind="stable")
    sent_at = np.array([probes[row].sent_at for row in order])
    steps = np.diff(np.array(numbers)[order])
    if 2 * (steps == 1).sum() < max(steps.size, 1):
        return
    left_out = logged - set(numbers)
    usual_ns = np.median(np.diff(sent_at)[steps == 1])
    # A jump for which too little time has passed is a new run of the tool, not a loss.
    for row in np.flatnonzero((steps > 1) & (np.diff(sent_at) > steps * usual_ns / 2)).tolist():
        count = int(steps[row]) - 1
        start = numbers[order[row]]
        count -= sum(start < number <= start + count for number in left_out)
        if not count:
            continue
        notes["missing sequence numbers, counted as lost: {}"] += count
        yield from lost_between(int(sent_at[row]), int(sent_at[row + 1]), count, probes[0].series)
