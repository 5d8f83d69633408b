"""Finds every key of a document that is unknown, is missing or has a value of the wrong type.

msgspec decides what is valid, but stops at the first error. `shape_faults` therefore descends into
each value that msgspec refuses, and asks again about its parts. `with_units_as_numbers` comes
first, and follows the same types to the keys that take a rate, a size or a duration.
"""

import re
from collections.abc import Container, Iterator
from contextlib import suppress
from functools import cache
from types import UnionType
from typing import Annotated, Any, Literal, NamedTuple, TypeAlias, Union, get_args, get_origin

import msgspec

from meshd.base.names import LISTED_MAX, did_you_mean, nearest
from meshd.base.units import key_parser, rate_as_number, rate_key_unit
from protocols.errors import InputError
from protocols.faults import KeyFault, KeyPath, keyed, parts_of

_Record: TypeAlias = type[msgspec.Struct]

TYPO_LIKENESS = 0.8
"""Minimum similarity, from 0 to 1, at which a key is taken for a misspelling of another."""

SYNONYMS = {
    **dict.fromkeys(("nodes", "hosts"), ("members", "between")),
    **dict.fromkeys(("links", "edges"), ("cables",)),
    **dict.fromkeys(("delay", "latency"), ("light", "contact_light")),
    **dict.fromkeys(("rate", "bandwidth"), ("rate_bps",)),
    "endpoints": ("between",),
}
"""Keys that other network tools use, each with the keys that it may mean here, likeliest first."""


def dotted(place: KeyPath) -> str:
    """Return a key path as it is written in messages, such as `timeline[2].at`."""
    steps = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in place)
    return "".join(steps).removeprefix(".")


def shape_faults(data: Any, kind: Any, *, strict: bool = True) -> list[KeyFault]:
    """Return every fault that prevents `msgspec.convert(data, kind, strict=strict)`."""
    return _faults(data, kind, (), (), strict)


def with_units_as_numbers(data: Any, kind: Any) -> Any:
    """Return data for the type `kind`, with each "2Mb/s", "2MB" or "5m" in the unit of its key.

    Only the fields of records are converted, so a table with the user's own keys stays as it is.
    """
    if isinstance(data, list | tuple) and _item_records(kind, tuple):
        return [with_units_as_numbers(item, inner) for _, item, inner in _items(data, kind)]
    for record in _records(kind) if isinstance(data, dict) else ():
        config = record.__struct_config__
        if data.get(config.tag_field, config.tag) == config.tag:
            return data | {
                key: with_units_as_numbers(_as_number(data[key], key, each.type), each.type)
                for key, each in fields_of(record).items()
                if key in data
            }
    return data


def _as_number(value: Any, key: str, kind: Any) -> Any:
    """Parse a text with a unit if its key takes a number. Validation reports any other text."""
    parse = key_parser(key)
    if parse and isinstance(value, str) and not value.replace(".", "").isdigit():
        with suppress(InputError):
            number = parse(value)
            if str not in _members(kind):
                return int(number) if number.is_integer() else number
    return rate_as_number(value, rate_key_unit(key))


class _Table(NamedTuple):
    """A table of a document, with the record that it should match."""

    place: KeyPath
    record: _Record
    data: dict[str, Any]


def _faults(
    value: Any, kind: Any, place: KeyPath, around: tuple[_Table, ...], strict: bool
) -> list[KeyFault]:
    """Return the faults of a value. `around` has the tables that enclose it, innermost first."""
    try:
        msgspec.convert(value, kind, strict=strict)
        return []
    except (msgspec.ValidationError, UnicodeError) as error:
        refusal = error
    faults: list[KeyFault] = []
    if isinstance(value, dict) and (records := _records(kind)):
        faults += _table_faults(value, records, place, around, strict)
    for step, item, item_kind in _items(value, kind):
        faults += _faults(item, item_kind, (*place, step), around, strict)
    return faults or [_value_fault(value, kind, place, refusal)]


def _items(value: Any, kind: Any) -> Iterator[tuple[str | int, Any, Any]]:
    """Yield the key or index, the value and the type of each item of a mapping or a list."""
    for member in _members(kind):
        inner = get_args(member)
        if get_origin(member) is dict and isinstance(value, dict):
            for key, item in value.items():
                yield key, key, inner[0]
                yield key, item, inner[1]
        elif ... in inner and isinstance(value, list | tuple):
            yield from ((index, item, inner[0]) for index, item in enumerate(value))


def _table_faults(
    data: dict[str, Any],
    records: list[_Record],
    place: KeyPath,
    around: tuple[_Table, ...],
    strict: bool,
) -> Iterator[KeyFault]:
    """Yield the faults of a table that should match a record, or one of a tagged union."""
    record = records[0]
    tag = record.__struct_config__.tag_field
    if tag and tag in data:
        tagged = {str(each.__struct_config__.tag): each for each in records}
        if str(data[tag]) not in tagged:
            yield _fault((*place, tag), _not_among(data[tag], list(tagged)))
            return
        record = tagged[data[tag]]
    elif len(records) > 1:
        yield _fault(place, f"it lacks the key `{tag}`")
        return
    around = (_Table(place, record, data), *around)
    fields = fields_of(record)
    absent = [key for key in fields if key not in data]
    misspelt: list[str] = []
    for key, value in data.items():
        if key in fields:
            meant = _synonyms(key, absent, {})
            for fault in _faults(value, fields[key].type, (*place, key), around, strict):
                hint = f"; or did you mean {meant[0]}?" if meant else ""
                yield KeyFault(fault.place, keyed(t"{fault.message}{hint}"), fault.code)
        elif key != tag:
            hint = _hint(str(key), value, around)
            yield KeyFault((*place, key), f"unknown key {dotted((*place, key))!r}{hint}")
            misspelt += value if isinstance(value, dict) else nearest(str(key), absent, 1, 0.7)
            misspelt += SYNONYMS.get(key, ())
    if missing := [key for key in absent if fields[key].required and key not in misspelt]:
        yield _fault(place, f"it lacks {', '.join(missing)}")


def _fault(place: KeyPath, reason: str) -> KeyFault:
    return KeyFault(place, keyed(t"{dotted(place):key}: {reason}") if place else reason)


def _value_fault(value: Any, kind: Any, place: KeyPath, refusal: Exception) -> KeyFault:
    """Reword msgspec's `refusal` of a value whose parts have no faults of their own."""
    error = str(refusal)
    members = _members(kind)
    choices = [each for one in members if get_origin(one) is Literal for each in get_args(one)]
    descriptions = [each.description for each in members if isinstance(each, msgspec.Meta)]
    reason = error[:1].lower() + re.sub(r" - at `\$(.*)`", r" in item \1", error[1:])
    if choices and value not in choices:
        reason = _not_among(value, choices)
    elif isinstance(value, str) and any(descriptions):
        reason = f"{value!r} is not {next(filter(None, descriptions))}"
    elif "got `str`" in reason and place and rate_key_unit(place[-1]):
        reason = f'{value!r} is not a rate; write one such as "2Mb/s", or a number without quotes'
    elif _records(kind) and isinstance(value, dict):
        check = refusal.__cause__ or refusal  # The record's own check raised this, with its keys.
        keys = [key for key in parts_of(check.args[0])[1::2] if key in value]
        return KeyFault((*place, *keys[:1]), _fault(place, reason).message)
    elif _records(kind) and str not in members:
        reason = f"expected keys and values, got {_described(value)}"
    elif isinstance(value, dict) and _item_records(kind, tuple):
        reason = f"write [[{dotted(place)}]] with double brackets: it is a list of tables"
    elif str in members and re.search("got `(int|float|date|time)", reason):
        reason += "; put the value in quotes"
    elif isinstance(value, str) and any(each in members for each in (int, float, bool)):
        if re.fullmatch(r"[-+]?[\d._]+|true|false", value):
            reason += "; remove the quotes"
        elif place and (parse := key_parser(place[-1])):
            try:
                parse(value)
            except InputError as unreadable:
                reason = unreadable.message
    return _fault(place, reason)


def _not_among(value: Any, choices: list[Any]) -> str:
    names = [each for each in choices if each and isinstance(each, str)]
    hint = did_you_mean(str(value), names) if nearest(str(value), names, 1) else ""
    if len(choices) > LISTED_MAX:
        return f"{value!r} is not a valid value{hint}"
    return (
        f"{value!r} is not one of {', '.join(repr(each) for each in choices if each != '')}{hint}"
    )


def _described(value: Any) -> str:
    if isinstance(value, list):
        return "a list"
    return "nothing" if value is None else f"{type(value).__name__} {str(value)[:40]!r}"


# --- where a key belongs --------------------------------------------------------------------------


def _hint(key: str, value: Any, around: tuple[_Table, ...]) -> str:
    """Return the end of the message about an unknown key: its right spelling or table."""
    here = around[0]
    fields = fields_of(here.record)
    homes = _homes(around)
    if not isinstance(value, dict) and (meant := _synonyms(key, fields, homes)):
        return f"; did you mean {' or '.join(meant)}?"
    spelling = did_you_mean(key, fields)
    if nearest(key, fields, 1, TYPO_LIKENESS):
        return spelling + (f" Otherwise it belongs {homes[key]}" if key in homes else "")
    if key in homes:
        return f"; it belongs {homes[key]}"
    if isinstance(value, dict) and value and value.keys() <= fields.keys():
        return f"; the keys of this table belong {_in_table(here.place)}"
    if near := nearest(key, homes, 1, TYPO_LIKENESS):
        return f"; did you mean {near[0]} {homes[near[0]]}?"
    return spelling


def _synonyms(key: str, fields: Container[str], homes: dict[str, str]) -> list[str]:
    """Return the format's own keys for another tool's key, with their tables if they are elsewhere.

    A key that the format has in another table counts as misplaced, unless this one has a synonym.
    """
    meant: list[str] = []
    for name in SYNONYMS.get(key, ()):
        if name in fields:
            return [*meant, name]
        if name in homes and key not in homes:
            meant.append(f"{name} {homes[name]}")
    return meant


def _homes(around: tuple[_Table, ...]) -> dict[str, str]:
    """Map each key of the format to its nearest tables, by a breadth-first search from each table.

    A key that an enclosing table already has is left out, because it cannot be moved there.
    """
    homes: dict[str, str] = {}
    for table in around:
        homes = dict.fromkeys(table.data.keys() & fields_of(table.record), "") | homes
        level = [(table.place, table.record)]
        while level:
            found: dict[str, list[str]] = {}
            for place, record in level:
                for key in fields_of(record):
                    found.setdefault(key, []).append(_in_table(place))
            homes = {key: " or ".join(tables) for key, tables in found.items()} | homes
            level = [(place + steps, each) for place, one in level for steps, each in _inner(one)]
    return {key: home for key, home in homes.items() if home}


@cache
def _inner(record: _Record) -> list[tuple[KeyPath, _Record]]:
    """Return the relative path and the record of each table in a record, except tagged unions."""
    tables: dict[KeyPath, list[_Record]] = {}
    for key, field in fields_of(record).items():
        tables[key,] = _records(field.type)
        tables[key, 0] = _item_records(field.type, tuple)
        tables[key, "NAME"] = _item_records(field.type, dict)
    return [(place, records[0]) for place, records in tables.items() if len(records) == 1]


def _in_table(place: KeyPath) -> str:
    if not place:
        return "at the top level, above the first table"
    name = ".".join(step for step in place if isinstance(step, str))
    return f"in [[{name}]]" if isinstance(place[-1], int) else f"in [{name}]"


# --- annotations ----------------------------------------------------------------------------------


@cache
def fields_of(record: _Record) -> dict[str, msgspec.structs.FieldInfo]:
    """Return the fields of a record by key. msgspec evaluates all annotations on each call."""
    return {field.encode_name: field for field in msgspec.structs.fields(record)}


def _members(kind: Any) -> list[Any]:
    """Return the alternatives of a type, and the constraints with which they are annotated."""
    if get_origin(kind) in (Annotated, Union, UnionType):
        return [member for part in get_args(kind) for member in _members(part)]
    return [kind]


def _records(kind: Any) -> list[_Record]:
    return [each for each in _members(kind) if hasattr(each, "__struct_fields__")]


def _item_records(kind: Any, container: type) -> list[_Record]:
    """Return the records that a type allows as the items of a `tuple` or of a `dict`."""
    containers = (each for each in _members(kind) if get_origin(each) is container)
    return [record for each in containers for item in get_args(each) for record in _records(item)]
