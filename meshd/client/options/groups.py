"""Lists the options of a group, builds the group from their values, and derives a job's keys."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass
from functools import reduce
from itertools import chain
from typing import Any, get_args, get_type_hints

from meshd.base.options import Option
from protocols.errors import blaming


@dataclass(frozen=True)
class GroupOption:
    """One option of a group, or of a group within it."""

    name: str
    """The name of its field, which is also that of the command's parameter."""
    annotation: Any
    """The field's type, annotated with an `Option`."""
    default: Any

    @property
    def info(self) -> Option:
        info = get_args(self.annotation)[1]
        assert isinstance(info, Option)
        return info

    @property
    def key(self) -> str:
        """The option's long name without its dashes, which is its key in a project's table."""
        return self.info.names[0].removeprefix("--").partition("/")[0]

    @property
    def argument(self) -> str:
        """The name of the option in a Python call."""
        return self.info.argument or self.key

    @property
    def spellings(self) -> list[str]:
        """The names by which a message may mean the option: its own two, and a job's keys."""
        return [f"--{self.key}", self.argument, *filter(None, (self.info.sets, *self.info.affects))]


def options_of(group: Any) -> Iterator[GroupOption]:
    """Yield the options of a dataclass, in which a field may be another such group."""
    types = get_type_hints(group, include_extras=True)
    for each in fields(group):
        if is_dataclass(types[each.name]):
            yield from options_of(types[each.name])
        else:
            yield GroupOption(each.name, types[each.name], each.default)


def values_of(options: Any) -> Iterator[tuple[GroupOption, Any]]:
    """Yield each option of an assembled group that has a value, with that value as it is read."""
    by_name = {each.name: each for each in options_of(type(options))}
    for name, value in vars(options).items():
        if name not in by_name:
            yield from values_of(value)
        elif value is not None:
            option = by_name[name]
            with blaming(f"--{option.key}"):
                value = option.info.read(value)
            yield option, value


def keys_of(*groups: Any) -> dict[str, Any]:
    """Return the keys of a job file, in nested tables, that some assembled groups set."""
    return nested(chain.from_iterable(map(values_of, groups)))


def nested(values: Iterable[tuple[GroupOption, Any]]) -> dict[str, Any]:
    """Return nested tables that have each value at the key which its option sets."""
    keys: dict[str, Any] = {}
    for option, value in values:
        if option.info.sets:
            *tables, key = option.info.sets.split(".")
            reduce(lambda table, name: table.setdefault(name, {}), tables, keys)[key] = value
    return keys


def arguments_of(options: Any) -> dict[str, Any]:
    """Return the keyword arguments of a Python call that an assembled group stands for."""
    return {option.argument: value for option, value in values_of(options)}


def option_of_key(*groups: Any) -> dict[str, str]:
    """Return the long name of each option of some groups, without dashes, by its `spellings`."""
    options = chain.from_iterable(map(options_of, groups))
    return {key: each.key for each in options for key in each.spellings}


def assemble[Group](group: type[Group], values: Mapping[str, Any]) -> Group:
    """Build a group from values by the names of its options. Others keep their defaults."""
    arguments = {}
    for name, kind in get_type_hints(group).items():
        if isinstance(kind, type) and is_dataclass(kind):
            arguments[name] = assemble(kind, values)
        elif name in values:
            arguments[name] = values[name]
    return group(**arguments)
