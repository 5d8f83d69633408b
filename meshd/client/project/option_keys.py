"""Derives the keys of each kind of table from the options of its command."""

from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import msgspec
from msgspec import UNSET, Meta

from meshd.client.options.groups import GroupOption, options_of
from meshd.client.options.model import ModelOptions
from meshd.client.options.resident import ResidentRunOptions
from meshd.client.options.service import ServiceOptions
from meshd.client.options.standing import StandingOptions
from meshd.client.project.keys import KeyText, KeyTexts, WorkKind

GROUPS: dict[WorkKind, Any] = {
    "service": ServiceOptions,
    "model": ModelOptions,
    "standing": StandingOptions,
    "resident": ResidentRunOptions,
}
"""The group of options that describes each kind of work."""


def keys_record(kind: WorkKind) -> type[msgspec.Struct]:
    """Return the record that has the valid keys of a kind's tables, with their types."""
    program = KeyTexts if kind in ("model", "resident") else tuple[KeyText, ...]
    options = list(options_of(GROUPS[kind]))
    keys = [("program", program, UNSET), *((each.name, _key_type(each), UNSET) for each in options)]
    names = {each.name: each.key for each in options}
    return msgspec.defstruct(kind, keys, forbid_unknown_fields=True, rename=names)


def _key_type(option: GroupOption) -> Any:
    """Return the type of an option's key. A number may stand for a text, as in `memory = 512`."""
    kind = _value_type(option)
    if option.info.key_type:
        return option.info.key_type
    if get_origin(kind) is Literal:
        numbers = [int(each) for each in get_args(kind) if each.isdecimal()]
        return Literal.__getitem__((*get_args(kind), *numbers))
    if kind in (int, float):
        return Annotated[kind, Meta(ge=option.info.min, le=option.info.max)]
    return {list[str]: KeyTexts, Path: KeyText, str: str | int | float}.get(kind, kind)


def _value_type(option: GroupOption) -> Any:
    """Return the type of an option's value, without the None that stands for its absence."""
    kind = get_args(option.annotation)[0]
    is_optional = type(None) in get_args(kind) and get_origin(kind) in (Union, UnionType)
    return get_args(kind)[0] if is_optional else kind


def as_option(option: GroupOption, value: Any) -> Any:
    """Convert the valid value of a key to that which the command line would give its option."""
    kind = _value_type(option)
    if isinstance(value, dict):
        return [f"{name}={each}" for name, each in value.items()]
    if kind == list[str] or isinstance(value, list):
        return [value] if isinstance(value, str) else value
    return str(value) if get_origin(kind) is Literal else kind(value)
