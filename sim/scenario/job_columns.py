"""Finds the columns of a table that give the keys of a job, and reads their cells."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from meshd.base.intake.coordinates import CoordinateColumns, find_coordinates
from meshd.base.intake.key_faults import fields_of
from meshd.base.intake.no_readings import is_missing
from meshd.base.intake.tables import TableRow, column_names
from meshd.base.names import did_you_mean
from meshd.base.units import is_duration, key_parser, parse_bytes, parse_seconds
from protocols.errors import InputError
from protocols.types import SECOND
from sim.scenario.actions import Infer, Submit, TableAction
from sim.scenario.cells import (
    Units,
    parse_id,
    parse_instant,
    parse_number,
    parse_quantity,
    time_units,
)

IN_S = time_units("s", ("d", "h", "min", "s", "ms", "us", "ns"), without="")
"""Units of time, with their sizes in seconds."""

_BYTES_IN = dict.fromkeys(("b", "byte", "bytes"), 1.0) | {
    f"{prefix}{binary}b": float(base**power)
    for power, prefix in enumerate("kmgt", 1)
    for binary, base in (("", 1_000), ("i", 1_024))
}
"""Number of bytes in each unit of size."""

_SIZE_ADVICE = "bytes, kB, MB, GB, KiB, MiB or GiB"
"""The usual units of size, for error messages."""

_IN_BYTES = Units(_BYTES_IN, _SIZE_ADVICE)
"""Units of size, with their sizes in bytes."""

_IN_MIB = Units(
    {unit: _BYTES_IN.get(f"{unit[0]}ib", 1) / 2**20 for unit in _BYTES_IN}, _SIZE_ADVICE
)
"""Units of memory, with their sizes in mebibytes. All are binary, as in `parse_mebibytes`."""

_TOKEN_LIMITS = ("first_token_within", "last_token_within")
"""The keys of `infer` that are durations."""

_TOKEN_COUNTS = ("tokens", "prompt_tokens")
"""The keys of `infer` that are whole numbers."""

_QUANTITIES = (
    dict.fromkeys(("at", "estimate_s", "deadline_s", "checkpoint_s"), (IN_S, "s"))
    | dict.fromkeys(("model_bytes", "input_bytes", "output_bytes"), (_IN_BYTES, "bytes"))
    | dict.fromkeys(("memory_mb", "gpu_memory_mb"), (_IN_MIB, "mb"))
)
"""The units of each key that has any, and its default unit."""

_COUNTS = ("shards", "stages", "cores", "gpus", "priority", "guardians")
"""The keys whose values are whole numbers."""

_FLAGS = ("gather", "sunlit", "speculate")
"""The keys whose values are true or false."""

_TEXTS = ("from", "to", "place", "name", "id", "user", "verify", "on", "operator")
"""The keys whose values are names. `place` is no key of a job, and selects `from`."""

_ATTRIBUTES = (*_COUNTS, *_FLAGS, "name", "id", "user", "verify", "operator")
"""The keys whose names other systems use for values of their own."""

COLUMN_KEYS = (*_QUANTITIES, *_COUNTS, *_FLAGS, *_TEXTS)
"""The keys that a column of a table can give."""

REQUEST_KEYS = ("at", "from", "place", *_TOKEN_COUNTS, *_TOKEN_LIMITS)
"""The keys that a column can give if the table belongs to an `infer` action."""

AXES = {"lat": "latitude", "lon": "longitude"}
"""The keys of `columns` that name the coordinates of a request, each with its axis."""

_OTHER_NAMES = {
    "at": "AT|TIME|TIME_?STAMP|DATE_?TIME|ARRIVAL(_TIME)?|(ARRIVED|SUBMITTED)(_AT)?",
    "place": "PLACE|CITY",
    "tokens": "TOKENS|(NUM_)?(GENERATED|DECODE|OUTPUT|RESPONSE|COMPLETION)_?(TOKENS|LENGTH)",
    "prompt_tokens": "(NUM_)?(PROMPT|CONTEXT|PREFILL|INPUT|REQUEST)_?(TOKENS|LENGTH)",
    "first_token_within": "FIRST_TOKEN_WITHIN(_M?S)?",
    "last_token_within": "LAST_TOKEN_WITHIN(_M?S)?",
}
"""Patterns for the headings of the keys that public traces call by other names."""

_TRUTHS = dict.fromkeys(("true", "yes", "1"), True) | dict.fromkeys(("false", "no", "0"), False)
"""The spellings of true and false, in lower case."""

_WEIGHT = r"(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?"
"""Pattern for a number in a weighted sum."""

_TERM = re.compile(
    rf"\s*([+-]?)\s*(?:({_WEIGHT})\s*(?=[+-]|$)|(?:({_WEIGHT})\s*\*)?([^+*-]+)(?:\*\s*({_WEIGHT}))?)"
)
"""Pattern for a term of a sum. It captures the sign, and a constant or a column between weights."""


class Source(NamedTuple):
    """The origin of one key's values: a column, or a weighted sum of columns."""

    column: str = ""
    """The normalised heading of the column, or "" for a sum."""
    terms: tuple[tuple[float, str], ...] = ()
    """The weight and the column of each term of a sum. The column of a constant is ""."""

    @property
    def columns(self) -> tuple[str, ...]:
        return tuple(filter(None, (self.column, *(column for _, column in self.terms))))


def column_keys(entry: TableAction) -> tuple[str, ...]:
    """Return the keys that the columns of an action's table can give."""
    return REQUEST_KEYS if isinstance(entry, Infer) else COLUMN_KEYS


def keys_of_heading(name: str, keys: Sequence[str]) -> Iterator[str]:
    """Yield the keys for which a normalised heading stands, such as `input_bytes` for INPUT_MB."""
    stem, _, last = name.rpartition("_")
    for key in keys:
        pattern = _OTHER_NAMES.get(key, key.upper().rpartition("_")[0] or key.upper())
        has_unit = key in _QUANTITIES and _QUANTITIES[key][0].has(last)
        if re.fullmatch(pattern, stem if has_unit and stem else name):
            yield key


def find_sources(
    rows: Sequence[TableRow],
    given: Mapping[str, str],
    keys: Sequence[str],
    warn: Callable[[str], None],
) -> dict[str, Source]:
    """Return the source of each key that a table gives.

    Args:
        given: The entry's `columns`, which take precedence over the headings. A key with "" has no
            source.
        keys: The keys that a heading can stand for.
        warn: Is told of each column that has the heading of a key, but not its values.

    Raises:
        ValueError: If a given column is absent, or two columns give the same key.
    """
    row = rows[0]
    chosen = {key: _source(key, text, row) for key, text in given.items() if text}
    taken = {source.column for source in chosen.values()}
    found: dict[str, Source] = {}
    for name, heading in row.headings.items():
        bare = column_names([re.sub(r"[(\[].*", "", heading)])[0]
        for key in keys_of_heading(bare, keys):
            if key in given or name in taken:
                continue
            if reason := _mismatch(key, name, rows, is_foreign=bool(given)):
                warn(f"the column {heading!r} is not taken for `{key}`, because {reason}")
                continue
            if key in found:
                both = f"{row.headings[found[key].column]!r} and {heading!r}"
                raise ValueError(f"the columns {both} each give `{key}`: choose one in `columns`")
            found[key] = Source(name)
    return found | chosen


def _mismatch(key: str, column: str, rows: Sequence[TableRow], *, is_foreign: bool) -> str:
    """Say why a column that nobody has asked for cannot give a key, or return "" if it is to.

    A heading without a unit, such as `Model`, may mean something else, and does if no cell fits.
    A table that needs `columns` was not written for meshsim, so its `id` or `priority` may follow
    other rules. Any other column is meant as its key, and a wrong cell in it is an error.
    """
    is_vague = key in _QUANTITIES and column == key.upper().rpartition("_")[0]
    if not (is_vague or (is_foreign and key in _ATTRIBUTES)):
        return ""
    filled = [row for row in rows if not is_missing(row.cells.get(column, ""))]
    distinct = {row.cells[column]: row for row in filled}
    if key == "id" and len(distinct) < len(filled):
        return "its values are repeated"
    reason = ""
    for cell, row in distinct.items():
        try:
            msgspec.convert(value_of(key, Source(column), row), fields_of(Submit)[key].type)
        except ValueError, InputError, msgspec.ValidationError:
            reason = reason or f"it has {cell[:40]!r} in line {row.line}"
        else:
            if is_vague:
                return ""
    return reason


def coordinate_columns(row: TableRow, given: Mapping[str, Source]) -> tuple[CoordinateColumns, ...]:
    """Return the columns of the latitude and the longitude, or none if the table lacks them.

    Args:
        given: The sources that the entry's `columns` has for both keys of `AXES`, or for neither.
    """
    found = find_coordinates(tuple(row.header)) or ()
    if not given or [axis.degrees for axis in found] == [given[key].column for key in AXES]:
        return found
    return tuple(CoordinateColumns(axis, given[key].column, (), ()) for key, axis in AXES.items())


def _source(key: str, text: str, row: TableRow) -> Source:
    """Parse a value of `columns`, which is a heading or a weighted sum."""
    whole = column_names([text])[0]
    if whole and whole in row.headings:
        has_operator = re.search(r"[+*]|^\s*-", text.replace(row.headings[whole], ""))
        if not has_operator:
            return Source(whole)
    terms: list[tuple[float, str]] = []
    position = 0
    while position < len(text.rstrip()) or not terms:
        found = _TERM.match(text, position)
        if found is None or (terms and not found[1]):
            advice = "write a heading, or a sum such as 0.5 + 0.03 * tokens"
            raise ValueError(f"columns.{key} is {text!r}: {advice}")
        sign, constant, before, heading, after = found.groups("")
        column = column_names([heading])[0]
        if not constant and not (column and column in row.headings):
            hint = did_you_mean(heading.strip(), row.headings.values())
            listed = ", ".join(row.headings.values())
            raise ValueError(
                f"columns.{key} needs the column {heading.strip()!r}{hint}; the table has {listed}"
            )
        terms.append((float(f"{sign}{constant or before or 1}") * float(after or 1), column))
        position = found.end()
    if key in (*_TEXTS, *_FLAGS, *AXES):
        raise ValueError(f"columns.{key} must name one column, since `{key}` cannot be a sum")
    return Source(terms=tuple(terms))


def value_of(key: str, source: Source, row: TableRow) -> str | float | bool | None:
    """Return the value of a key in a row, in the key's own unit, or None if its cell is empty.

    Raises:
        ValueError: If a cell is invalid.
    """
    if key in _TOKEN_LIMITS:
        seconds = value_of("deadline_s", source, row)
        return None if seconds is None else f"{seconds:f}s"
    if source.terms:
        total = sum(
            weight * (_term(key, row, column) if column else 1) for weight, column in source.terms
        )
        return total if key == "at" or key.endswith("_s") else round(total)
    cell = row.cells[source.column]
    heading = row.headings[source.column]
    if is_missing(cell) and (key, cell) != ("verify", "none"):
        return None
    if key in _TEXTS:
        return parse_id(cell, heading) if key in ("id", "user") else str(cell)
    if key in _FLAGS:
        if cell.lower() not in _TRUTHS:
            raise ValueError(f"{heading} is {cell!r}, which is neither true nor false")
        return _TRUTHS[cell.lower()]
    if key in _COUNTS or key in _TOKEN_COUNTS:
        number = parse_number(cell, heading)
        return int(number) if number.is_integer() else number
    return _quantity(key, row, source.column)


def _term(key: str, row: TableRow, column: str) -> float:
    """Parse a cell of a sum. A duration or a date counts in seconds, and a size in bytes."""
    cell = row.cells[column]
    if key.endswith("_s") and re.match(r"\d{4}-\d\d-\d\d", cell):
        return parse_instant(cell) / SECOND
    if is_duration(cell):
        return parse_seconds(cell)
    if re.search(r"\d ?[kKMGT]i?B?$", cell):
        return parse_bytes(cell, least=0)
    return parse_number(cell, row.headings[column])


def _quantity(key: str, row: TableRow, column: str) -> float:
    units, default = _QUANTITIES[key]
    cell = row.cells[column]
    if units is IN_S:
        return parse_seconds(cell) if is_duration(cell) else parse_quantity(row, column, IN_S, "s")
    if bits := re.search(r"(?<![A-Za-z])[KMGT]b\b", f"{row.headings[column]} {cell}"):
        advice = f"write {bits[0].upper()} for bytes"
        raise ValueError(f"{bits[0]} in {row.headings[column]} may mean bits or bytes: {advice}")
    if re.search(r"\d ?[kKMGT]i?$", cell) and (parse := key_parser(key)):
        return parse(cell)
    return round(parse_quantity(row, column, units, default))


def is_unit(word: str) -> bool:
    """Return whether a word names a unit of time or size."""
    return IN_S.has(word) or _IN_BYTES.has(word)
