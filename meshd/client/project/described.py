"""A standing job, service or model as a command's options or a project's table describe it.

A table has the key `program`, and one for each option in the group of its kind.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, Union, get_args, get_origin

import msgspec
from msgspec import UNSET, Meta

from meshd.client.options.groups import Group, GroupOption, assemble, options_of
from meshd.client.options.model import ModelOptions
from meshd.client.options.service import ServiceOptions
from meshd.client.options.standing import StandingOptions
from meshd.client.project.file import (
    KeyText,
    KeyTexts,
    ProjectFile,
    ProjectTable,
    VariableName,
    WorkKind,
    lacking_table,
)
from meshd.client.project.files import project_files
from meshd.client.project.metadata import project_name
from protocols.errors import InputError, MeshError

GROUPS: dict[WorkKind, Any] = {
    "service": ServiceOptions,
    "model": ModelOptions,
    "standing": StandingOptions,
}
"""The group of options that describes each kind of work."""


@dataclass(frozen=True)
class DescribedWork(Generic[Group]):
    """The name, the program and the options of one item of lasting work."""

    name: str
    program: list[str]
    """The words of its command, or the path of a served model."""
    options: Group
    folder: Path = Path()
    """The folder to which its paths are relative."""
    table: ProjectTable | None = None
    """The table that describes it, without the keys that a command line has overridden."""

    @classmethod
    def from_table(
        cls,
        file: ProjectFile,
        kind: WorkKind,
        name: str,
        given: Mapping[str, Any] | None = None,
        program: list[str] | None = None,
    ) -> DescribedWork[Any]:
        """Read an item from its table, or raise "bad-project".

        Args:
            given: Values by the names of their options' fields, which replace the table's keys.
                Variables are merged by name instead, and None leaves a key out.
            program: The words that replace the table's `program`, if there are any.
        """
        table = file.table(kind, name)
        given = given or {}
        options = {each.key: each for each in options_of(GROUPS[kind])}
        values = {
            options[key].name: _as_option(options[key], value)
            for key, value in table.keys.items()
            if key in options
        }
        if given.get("env"):
            given = {**given, "env": [*values.get("env", ()), *given["env"]]}
        values = {
            field: value for field, value in (values | dict(given)).items() if value is not None
        }
        words = program or table.keys.get("program", [])
        if isinstance(words, str):
            words = [words]
        overridden = {key for key, each in options.items() if each.name in given}
        keys = {key: value for key, value in table.keys.items() if key not in overridden}
        own = ProjectTable(kind, name, table.document, keys)
        work: DescribedWork[Any] = DescribedWork(
            name, list(words), assemble(GROUPS[kind], values), file.folder, own
        )
        return work

    @property
    def project(self) -> str:
        """The name of the project whose table describes the work, or ""."""
        return project_name(self.table.document.data) or "" if self.table else ""

    def lacking_program(self, kind: WorkKind, others: str) -> str:
        """Return the message for work without a command. `others` names what may replace one."""
        if self.table:
            return f"give `program` a command as a list, {others}"
        return f"give a command after a double dash, {others}; {lacking_table(kind, self.name)}"

    def files(self, names: list[str], exclude: list[str], warn: Callable[[str], None]) -> list[str]:
        """Return the paths to send. A project sends hidden files only if it names them."""
        if self.table is None and not exclude:
            return names
        return project_files(self.folder, names, exclude, warn, sends_hidden=self.table is None)

    def reworded(self, message: str) -> str:
        """Return a message about options as one about the keys of the table, if there is one."""
        if (table := self.table) is None:
            return message
        keys = [each.key for each in options_of(GROUPS[table.kind])]
        option = rf"(?<![\w-])--({'|'.join(map(re.escape, keys))})(?![\w-])"
        text = message.removeprefix("the job: ")
        subjects = [key for key in re.findall(option, text) if key in table.keys]
        subjects += (key for key, value in table.keys.items() if _is_quoted(value, text))
        if "meshd " not in text:  # The options of an advised command must stay as they are.
            text = re.sub(option, r"`\1`", text)
        return table.located(subjects[0] if subjects else "", text)

    @contextmanager
    def naming_keys(self) -> Iterator[None]:
        """Reword an error about the work, so that it names the table and the key at fault."""
        try:
            yield
        except MeshError as error:
            if isinstance(error, InputError) or error.code in ("unknown-node", "no-candidates"):
                error.message = "\n".join(map(self.reworded, error.message.split("\n")))
            raise


def keys_record(kind: WorkKind) -> type[msgspec.Struct]:
    """Return the record that has the valid keys of a kind's tables, with their types."""
    program = KeyText if kind == "model" else tuple[KeyText, ...]
    options = list(options_of(GROUPS[kind]))
    keys = [("program", program, UNSET), *((each.name, _key_type(each), UNSET) for each in options)]
    names = {each.name: each.key for each in options}
    return msgspec.defstruct(kind, keys, forbid_unknown_fields=True, rename=names)


def _key_type(option: GroupOption) -> Any:
    """Return the type of an option's key. A number may stand for a text, as in `memory = 512`."""
    kind = _value_type(option)
    if option.key == "env":
        return dict[VariableName, str | int]
    if get_origin(kind) is Literal:
        numbers = [int(each) for each in get_args(kind) if each.isdecimal()]
        return Literal.__getitem__((*get_args(kind), *numbers))
    if kind in (int, float):
        return Annotated[kind, Meta(ge=option.info.min, le=option.info.max)]
    return {list[str]: KeyTexts, Path: KeyText, str: str | int | float}.get(kind, kind)


def _value_type(option: GroupOption) -> Any:
    """Return the type of an option's value, without the None that stands for its absence."""
    kind = get_args(option.annotation)[0]
    is_optional = type(None) in get_args(kind) and get_origin(kind) in (Union, type(int | None))
    return get_args(kind)[0] if is_optional else kind


def _as_option(option: GroupOption, value: Any) -> Any:
    """Convert the valid value of a key to that which the command line would give its option."""
    kind = _value_type(option)
    if option.key == "env":
        return [f"{name}={each}" for name, each in value.items()]
    if kind == list[str]:
        return [value] if isinstance(value, str) else value
    return str(value) if get_origin(kind) is Literal else kind(value)


def _is_quoted(value: Any, message: str) -> bool:
    """Return whether a message quotes a key's value, or one of its values."""
    values = value if isinstance(value, list) else [value]
    return any(repr(str(each)) in message for each in values)
