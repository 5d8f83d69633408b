"""Reads the tables `[tool.meshd.KIND.NAME]` of a pyproject.toml, and checks their keys."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import GenericAlias
from typing import Any

import msgspec

from meshd.base.intake.documents import DocumentError, ParsedDocument, parse_toml
from meshd.base.intake.key_faults import dotted, fields_of, shape_faults
from meshd.base.names import did_you_mean, nearest
from meshd.client.project.keys import KINDS, WorkKind
from meshd.host.adapters.user_files import read_user_settings
from protocols.errors import InputError, MeshError, faults_of, reword
from protocols.faults import KeyFault, parts_of

PROJECT_FILE = "pyproject.toml"
"""Name of the file that describes a Python project."""

_OWN = ("tool", "meshd")
"""The path of the table that has a table for each kind."""

_SUBJECT_OF_CODE = {"unknown-node": "--on", "bad-requirement": "--with", "no-candidates": ""}
"""The option, if any, that is at fault in each error which is about a table but has no key."""


@dataclass(frozen=True)
class ProjectTable:
    """The table of one item of lasting work, whose keys have valid names and types."""

    kind: WorkKind
    name: str
    document: ParsedDocument
    keys: dict[str, Any]
    overridden: frozenset[str] = frozenset()
    """The keys that the options of a command, or the arguments of a call, have replaced."""

    @property
    def place(self) -> tuple[str, ...]:
        """The path of the table in its file."""
        return (*_OWN, self.kind, self.name)

    def located(self, key: str, message: str) -> str:
        """Return a message that begins with the file, line and path of a key, or of the table."""
        path = dotted((*self.place, key) if key else self.place)
        return self.document.located(self.document.line(path), f"{path}: {message}")

    def error(self, key: str, message: str) -> InputError:
        """Return the error "bad-project" for a key, with its file, line and path."""
        fault = KeyFault(self.place, self.located(key, message))
        return InputError("bad-project", fault.message, faults=[fault])

    @contextmanager
    def naming_keys(self, options: Mapping[str, str]) -> Iterator[None]:
        """Reword an error about the work, so that it names the line and the key at fault.

        Args:
            options: The table's key for each name by which a message may mean it.
        """
        try:
            yield
        except MeshError as error:
            if error.faults or isinstance(error, InputError) or error.code in _SUBJECT_OF_CODE:
                subject = _SUBJECT_OF_CODE.get(error.code, "")
                error.faults = [self._named(each, subject, options) for each in faults_of(error)]
                reword(error, ParsedDocument({}).report(error.faults))
            raise

    def _named(self, fault: KeyFault, subject: str, options: Mapping[str, str]) -> KeyFault:
        """Return a fault in the table's terms, unless it has them or the table is not its cause."""
        from meshd.client.options.naming import find_option, reworded

        options = {**options, "command": "program"}
        meant = (dotted(fault.place) or subject, *parts_of(fault.message)[1::2])
        keys = (find_option(each, options)[0] for each in meant)
        key = next((each for each in keys if each in {*self.keys, *self.overridden}), "")
        if fault.place == self.place or key in self.overridden:
            return fault
        text = reworded(fault.message, options, "`{}`").removeprefix(f"`{key}`: ")
        return KeyFault(self.place, self.located(key, text))

    @property
    def warnings(self) -> list[str]:
        """Warnings about keys of the table that have slipped below the header of its `env`."""
        advice = "this only sets a variable; if you mean the program's key, move it out of `env`"
        known = fields_of(_records()[self.kind])
        slipped = [key for key in self.keys.get("env", ()) if key in known]
        return [self.located(f"env.{key}", advice) for key in slipped]


@dataclass(frozen=True)
class ProjectFile:
    """A project's pyproject.toml, all of whose tables for meshd have valid keys."""

    folder: Path
    document: ParsedDocument
    tables: dict[WorkKind, dict[str, ProjectTable]]
    """The tables by kind and name. Every kind is present."""

    @classmethod
    def from_folder(cls, folder: Path) -> ProjectFile:
        """Read the pyproject.toml in a folder.

        Raises:
            InputError: "unreadable-file", or "bad-project" if the file is not TOML or its
                `[tool.meshd]` is invalid. The message lists every error with its line and key.
        """
        path = folder / PROJECT_FILE
        try:
            document = parse_toml(read_user_settings(path), str(path))
            tool = document.data.get("tool")
            own = tool.get("meshd", {}) if isinstance(tool, dict) else {}
            document.check([*shape_faults({"tool": {"meshd": own}}, _schema()), *_strays(document)])
        except DocumentError as error:
            raise InputError("bad-project", str(error)) from None
        tables = {
            kind: {
                name: ProjectTable(kind, name, document, keys)
                for name, keys in own.get(kind, {}).items()
            }
            for kind in KINDS
        }
        return cls(folder, document, tables)

    def table(self, kind: WorkKind, name: str) -> ProjectTable:
        """Return the table of an item, or raise "bad-project" if there is none."""
        tables = self.tables[kind]
        if name not in tables:
            message = f"there is no table [{dotted((*_OWN, kind, name))}]"
            raise InputError(
                "bad-project", self.document.located(None, message + did_you_mean(name, tables))
            )
        return tables[name]


def has_table(folder: Path, kind: WorkKind, name: str) -> bool:
    """Return whether a folder's pyproject.toml describes an item.

    Raises:
        InputError: "bad-project" if the file is not TOML, or its `[tool.meshd]` is invalid.
    """
    return (folder / PROJECT_FILE).exists() and name in ProjectFile.from_folder(folder).tables[kind]


def lacking_table(kind: WorkKind, name: str) -> str:
    """Return the clause which says that the current folder does not describe an item."""
    return f"this folder has no {PROJECT_FILE} with the table [{dotted((*_OWN, kind, name))}]"


@cache
def _records() -> dict[WorkKind, type[msgspec.Struct]]:
    """Return the record of each kind's keys. Importing their options would slow every client."""
    from meshd.client.project.option_keys import keys_record

    return {kind: keys_record(kind) for kind in KINDS}


@cache
def _schema() -> type[msgspec.Struct]:
    """Return the record of a whole file, without the tables of other tools."""
    kinds: list[Any] = [
        (kind, GenericAlias(dict, (str, each)), {}) for kind, each in _records().items()
    ]
    own = msgspec.defstruct("Kinds", kinds, forbid_unknown_fields=True)
    return msgspec.defstruct("Project", [("tool", msgspec.defstruct("Tool", [("meshd", own)]))])


def _strays(document: ParsedDocument) -> Iterator[KeyFault]:
    """Yield a fault for each table of one kind whose header has a wrong `tool.meshd`."""
    for path in document.lines:
        steps = tuple(path.split("."))
        is_near = len(steps) in (2, 3) and nearest(steps[-2], ["meshd"], 1, 0.7)
        if is_near and (kind := steps[-1].lower()) in KINDS and steps[:2] != _OWN:
            yield KeyFault(steps, f"unknown table {path!r}; did you mean {dotted((*_OWN, kind))}?")
