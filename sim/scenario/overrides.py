"""Command-line overrides of a scenario's values, such as `--set link.loss=0.01`."""

import re
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any, TypeAlias

import msgspec

from meshd.base.intake.documents import (
    DocumentError,
    parse_toml,
)
from meshd.base.names import did_you_mean
from sim.scenario.errors import ScenarioError
from sim.scenario.files import default_sample_every, scenario_from_mapping
from sim.scenario.schema import Scenario

Override: TypeAlias = tuple[str, str]
"""A scenario's key path, such as `link.loss` or `packets[0].count`, and its new value as text."""

_STEPS = re.compile(r"[^.\[\]]+")
"""A pattern that matches each key or index of a key path such as `packets[0].count`."""

_OPEN_TABLES = ("expect", "liveness", "emulator", "truth", "laser_failures")
"""The tables in which an override may add a key that the scenario does not have yet.

`expect` may name any metric, and the others may be absent. Their keys are validated later, together
with the changed scenario.
"""


def parse_override(text: str) -> tuple[str, tuple[str, ...]]:
    """Split an argument such as `link.loss=0,0.01` into its key path and its values.

    Raises:
        ScenarioError: If the argument is malformed, or a value is missing or repeated.
    """
    path, equals, values = text.partition("=")
    if not path.strip() or not equals:
        raise ScenarioError(f"write PATH=VALUE or PATH=VALUE,VALUE, not {text!r}")
    choices = tuple(value.strip() for value in _split(values))
    if "" in choices:
        raise ScenarioError(f"a value is missing in {text!r}")
    if len(set(choices)) < len(choices):
        raise ScenarioError(f"a value is given twice in {text!r}")
    return path.strip(), choices


def with_overrides(scenario: Scenario, changes: Sequence[Override]) -> Scenario:
    """Return a validated copy of the scenario with the overrides applied.

    Raises:
        ScenarioError: If a value is invalid, or a key is unknown; the nearest key is suggested.
    """
    if not changes:
        return scenario
    mapping: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(scenario))
    mapping = {key: value for key, value in mapping.items() if value is not None}
    for path, text in changes:
        _set(mapping, path, _value(text))
    if "duration" in dict(changes):
        mapping.pop("fitted_duration", None)
    is_default = scenario.sample_every == default_sample_every(scenario)
    if is_default and "sample_every" not in dict(changes):
        del mapping["sample_every"]  # it follows the new duration
    return scenario_from_mapping(mapping)


def _set(mapping: dict[str, Any], path: str, value: Any) -> None:
    steps = _STEPS.findall(path)
    if not steps:
        raise ScenarioError(f"{path!r} is not a key path, such as link.loss")
    table: Any = mapping
    for depth, step in enumerate(steps[:-1], 1):
        key = _key(table, step, path)
        if isinstance(table, dict) and table.get(key) is None:
            table[key] = {}
        table = table[key]
        if not isinstance(table, dict | list):
            raise ScenarioError(f"{'.'.join(steps[:depth])} is not a table or a list", path)
    table[_key(table, steps[-1], path)] = value


def _key(table: dict[str, Any] | list[Any], step: str, path: str) -> str | int:
    if isinstance(table, list):
        if step.isdigit() and int(step) < len(table):
            return int(step)
        message = f"{step!r} is not an index of this list, whose length is {len(table)}"
        raise ScenarioError(f"{message}; indices start at 0", path)
    without_indices = ".".join(each for each in _STEPS.findall(path) if not each.isdigit())
    if step in table or without_indices in _unset_keys() or path.split(".")[0] in _OPEN_TABLES:
        return step
    raise ScenarioError(f"unknown key {step!r}{did_you_mean(step, table)}", path)


@cache
def _unset_keys() -> frozenset[str]:
    """Return the paths of the optional keys, which an encoded scenario omits while unset."""
    return frozenset(_unset_keys_in(msgspec.inspect.type_info(Scenario), ""))


def _unset_keys_in(kind: msgspec.inspect.Type, path: str) -> Iterator[str]:
    match kind:
        case msgspec.inspect.StructType(cls=table, fields=fields):
            declared = {each.name: each.default for each in msgspec.structs.fields(table)}
            for field in fields:
                if declared[field.name] is msgspec.UNSET:
                    yield path + field.encode_name
                yield from _unset_keys_in(field.type, f"{path}{field.encode_name}.")
        case msgspec.inspect.UnionType(types=members):
            for member in members:
                yield from _unset_keys_in(member, path)
        case msgspec.inspect.VarTupleType(item_type=inner) | msgspec.inspect.Metadata(type=inner):
            yield from _unset_keys_in(inner, path)


def _value(text: str) -> Any:
    """Parse text as a TOML value, falling back to a string so that `90s` needs no quotes."""
    try:
        value = parse_toml(f"value = {text}").data["value"]
    except DocumentError:
        return text
    return value if isinstance(value, bool | int | float | str | list | dict) else text


def _split(values: str) -> Iterator[str]:
    """Split at commas that are not inside a list, a table or quotes."""
    depth = 0
    quote = ""
    part = ""
    for letter in values:
        if quote:
            quote = "" if letter == quote else quote
        elif letter in "\"'":
            quote = letter
        depth += (letter in "[{") - (letter in "]}") if not quote else 0
        if letter == "," and not depth and not quote:
            yield part
            part = ""
        else:
            part += letter
    yield part
