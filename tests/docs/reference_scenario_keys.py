"""Generates the page of scenario keys from the types, defaults and docstrings of the schema."""

import inspect
import json
from collections.abc import Iterable, Iterator
from typing import get_args

import msgspec
from msgspec import inspect as types

from meshd.base.mesh_tables import Hardware
from meshd.orbits.contacts.link_policy import LinkPolicy
from sim.scenario.actions import Action
from sim.scenario.actions.base import TemporaryNodeAction
from sim.scenario.schema import LinkRules, NodeRules, Scenario
from tests.docs.markdown_tables import anchor, code, field_docs, page, table, with_units
from tests.docs.reference_config import describe

INTRODUCTION = """\
This page lists every key of a scenario. [Scenarios](../simulation/scenarios.md) shows how to write
and run one, and [Drivers](../simulation/drivers.md#what-each-can-do) says which keys need a certain
driver.

A time or duration is text with a unit, such as `"250ms"`, `"90s"` or `"2h"`. A key that selects
nodes takes a name, a pattern such as `"iridium-4-*"`, or a list of those."""

ACTIONS = """\
Each `[[timeline]]` table names an action in `do`. A request about a job that a daemon would refuse
has no effect. Many actions share these keys:"""

FILLED_IN = ("sources", "outlines")
"""The fields that meshsim sets when it opens a scenario, and that users do not write."""

OVERRIDES = {LinkRules: LinkPolicy, Hardware: NodeRules}
"""The record that a table overrides. It explains the keys that have no docstring of their own."""

FURTHER_READING = {
    "laser_failures": "[Lasers that fail](../simulation/faults.md#lasers-that-fail)",
    "link": "the [link policy](constellations.md#link-policy) and "
    "[access profiles](../research/access.md)",
    "node": "[spacecraft files](../research/spacecraft.md)",
    "programs": "[Programs in a scenario](../simulation/emulator.md#programs-in-a-scenario)",
    "truth": "[Passes that differ from the plan](../simulation/truth.md)",
}


def render() -> str:
    """Return the page of scenario keys as Markdown.

    Raises:
        KeyError: If a key has no docstring.
    """
    actions = sorted(get_args(Action), key=lambda action: action.__struct_config__.tag)
    return page(
        "Scenario keys",
        "`sim/scenario/schema.py` and `sim/scenario/actions`",
        INTRODUCTION,
        "## Top-level keys",
        inspect.getdoc(Scenario),
        _table(_rows(Scenario)),
        *_table_sections(),
        "## Timeline actions",
        ACTIONS,
        _table(_rows(TemporaryNodeAction)),
        *(part for action in actions for part in _action_section(action)),
    )


def _table_sections() -> Iterator[str]:
    """Yield the heading, the description and the keys of each table other than the actions."""
    for field in types.type_info(Scenario).fields:
        record = _record_in(field.type)
        if record is None or record.tag:
            continue
        yield f"## `{field.name}`"
        yield inspect.getdoc(record.cls)
        if field.name in FURTHER_READING:
            yield f"See also {FURTHER_READING[field.name]}."
        yield _table(_rows(record.cls))


def _action_section(action: type[msgspec.Struct]) -> Iterator[str]:
    """Yield the heading, the description and the keys of an action. Shared keys are only named."""
    shared = _rows(TemporaryNodeAction)
    rows = _rows(action)
    yield f"### `{action.__struct_config__.tag}`"
    yield inspect.getdoc(action)
    yield f"Shared keys: {', '.join(row[0] for row in rows if row in shared)}."
    if own := [row for row in rows if row not in shared]:
        yield _table(own)


def _table(rows: Iterable[tuple[str, ...]]) -> str:
    return table(("key", "default", "value", "meaning"), rows)


def _rows(record: type) -> list[tuple[str, ...]]:
    docs = field_docs(OVERRIDES.get(record, record)) | field_docs(record)
    return [
        (_key(record, field), _default(field), _value(field.type, field.name), docs[field.name])
        for field in types.type_info(record).fields
        if field.name not in FILLED_IN
    ]


def _key(record: type, field: types.Field) -> str:
    """Return the name of a key, as a link if a section of the page describes its table."""
    if record is not Scenario or _record_in(field.type) is None:
        return code(field.encode_name)
    heading = {"jobs": "submit", "timeline": "Timeline actions"}.get(field.name, field.name)
    return f"[`{field.name}`]({anchor(heading)})"


def _record_in(kind: types.Type) -> types.StructType | None:
    """Return the first record in a type, which may be optional or a list."""
    match kind:
        case types.UnionType(types=(inner, *_)) | types.VarTupleType(item_type=inner):
            return _record_in(inner)
    return kind if isinstance(kind, types.StructType) else None


def _default(field: types.Field) -> str:
    if field.required:
        return "required"
    is_shown = isinstance(field.default, str | int | float) and field.default != ""
    return code(json.dumps(field.default)) if is_shown else ""


def _value(kind: types.Type, key: str) -> str:
    """Describe the type of a key and its bounds in words."""
    match kind:
        case types.Metadata(type=inner):
            return _value(inner, key)
        case types.UnionType(types=members):
            words = (_value(each, key) for each in members if not isinstance(each, types.NoneType))
            return " or ".join(dict.fromkeys(words))
        case types.StructType() | types.DictType():
            return "table"
        case types.TupleType(item_types=(types.StrType(), types.StrType())):
            return "pair of texts"
        case types.VarTupleType(item_type=item):
            return f"list: {_value(item, key)}"
        case types.IntType(ge=int(low), le=int(high)) if key.endswith("_bytes"):
            return f"number of bytes, {low} to {with_units(high, 'bytes')}"
        case types.FloatType(ge=low, le=high) if key.endswith("_bps"):
            bounds = f", {low} to {high:g}" if high else " above 0"
            return f'rate such as `"2Mb/s"`, or number{bounds}'
        case types.FloatType(ge=low, lt=high) if high is not None:
            return f"number, {low} to below {high}"
    return describe(kind)
