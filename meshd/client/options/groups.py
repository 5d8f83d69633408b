"""Lists the options of a group, and builds the group from their values."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass
from typing import Any, get_args, get_type_hints

from meshd.base.options import Option


@dataclass(frozen=True)
class GroupOption:
    """One option of a group, or of a group within it."""

    name: str
    """The name of its field, which is also that of the command's parameter."""
    annotation: Any
    """The field's type, annotated with a `typer.Option`."""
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


def options_of(group: Any) -> Iterator[GroupOption]:
    """Yield the options of a dataclass, in which a field may be another such group."""
    types = get_type_hints(group, include_extras=True)
    for each in fields(group):
        if is_dataclass(types[each.name]):
            yield from options_of(types[each.name])
        else:
            yield GroupOption(each.name, types[each.name], each.default)


def assemble[Group](group: type[Group], values: Mapping[str, Any]) -> Group:
    """Build a group from values by the names of its options. Others keep their defaults."""
    arguments = {}
    for name, kind in get_type_hints(group).items():
        if isinstance(kind, type) and is_dataclass(kind):
            arguments[name] = assemble(kind, values)
        elif name in values:
            arguments[name] = values[name]
    return group(**arguments)
