"""Reads and validates the table `[tool.meshd.resident.NAME]` of a project's pyproject.toml."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

from meshd.base.intake.documents import DocumentError, ParsedDocument, parse_toml
from meshd.base.intake.key_faults import KeyFault, dotted, fields_of, shape_faults
from meshd.base.names import did_you_mean, nearest
from meshd.base.program_styles import Library
from meshd.base.units import parse_mebibytes, parse_seconds
from meshd.host.adapters.user_files import read_user_settings
from protocols.errors import InputError
from protocols.jobspec import ResidentSpec

PROJECT_FILE = "pyproject.toml"
"""Name of the file that describes a Python project."""

OPTION_OF_TABLE_KEY = {
    "file": "files",
    "with": "requirements",
    "secret": "secrets",
    "port": "ports",
    "service": "services",
    "healthy-after": "healthy_after_s",
    "watchdog": "watchdog_s",
    "memory": "memory_mb",
    "folder-size": "folder_mb",
    "shm-size": "shm_mb",
}
"""The argument of `Mesh.start_resident` for each key of the table that has another name."""

_TABLES = ("tool", "meshd", "resident")
"""The path of the table that has a table for each program."""

_LISTS = ("on", "file", "with", "secret", "port", "service")
"""The keys that take a list, for which one string may stand."""

_QUANTITIES: dict[str, Callable[[str], float]] = {
    **dict.fromkeys(("healthy-after", "watchdog"), parse_seconds),
    **dict.fromkeys(("memory", "folder-size", "shm-size"), parse_mebibytes),
}
"""The parser of each key that takes a time or a size."""

_Text: TypeAlias = Annotated[str, Meta(min_length=1, description="a valid value")]
_Texts: TypeAlias = _Text | tuple[_Text, ...]
_Variable: TypeAlias = Annotated[
    str, Meta(pattern=r"\A[A-Za-z_][A-Za-z0-9_]*\Z", description="the name of a variable")
]


class _Keys(msgspec.Struct, forbid_unknown_fields=True, rename="kebab"):
    """The keys of one program, which are `program` and long options of `meshd resident run`."""

    program: _Texts | None = None
    on: _Texts = ()
    file: _Texts = ()
    requirements: _Texts = msgspec.field(default=(), name="with")
    env: dict[_Variable, str | int] = {}
    secret: _Variable | tuple[_Variable, ...] = ()
    port: _Texts = ()
    service: _Texts = ()
    healthy_after: str | float = ""
    watchdog: str | float = ""
    memory: str | int = ""
    folder_size: str | int = ""
    library: Library | None = None
    image: _Text | None = None
    user: str | int = ""
    entrypoint: str | tuple[str, ...] = ""
    shm_size: str | int = ""
    network: Literal["host", "none"] | None = None


class _Meshd(msgspec.Struct, forbid_unknown_fields=True):
    resident: dict[str, _Keys] = {}


class _Tool(msgspec.Struct):
    meshd: _Meshd


class _Project(msgspec.Struct):
    tool: _Tool


@dataclass(frozen=True)
class ResidentTable:
    """The valid table of one program, with the file in which it stands."""

    name: str
    document: ParsedDocument
    arguments: dict[str, Any]
    """The table's values, by the names of the arguments of `Mesh.start_resident`."""

    def located(self, key: str, message: str) -> str:
        """Return a message that begins with the file, the line and the path of a key."""
        path = dotted((*_TABLES, self.name, key))
        return self.document.located(self.document.line(path), f"{path}: {message}")

    @property
    def warnings(self) -> list[str]:
        """Warnings about keys of the program that have slipped below the header of its `env`."""
        advice = "this only sets a variable; if you mean the program's key, move it out of `env`"
        slipped = [key for key in self.arguments.get("env", ()) if key in fields_of(_Keys)]
        return [self.located(f"env.{key}", advice) for key in slipped]

    @contextmanager
    def naming_keys(self, overridden: set[str]) -> Iterator[None]:
        """Reword an error about an argument that the table has set, so that it names the key."""
        keys = [
            key for key in fields_of(_Keys) if _option(key) in self.arguments.keys() - overridden
        ]
        try:
            yield
        except InputError as error:
            lines = [self._reworded(line, error.code, keys) for line in error.message.split("\n")]
            raise InputError(error.code, "\n".join(lines)) from None

    def _reworded(self, line: str, code: str, keys: list[str]) -> str:
        """Return one line of an error, with the key that is its subject if that is in `keys`."""
        text = line.removeprefix("the job: ")
        option = "requirements" if code == "bad-requirement" else "program"
        if subject := re.match(r"(?:limits\.)?(\w+)\S*: |'(\w+)'", text):
            name = subject[1] or subject[2]
            name = "folder_mb" if name == "scratch_mb" else name
            if name in map(_option, fields_of(_Keys)):
                option = name
                text = text.removeprefix(f"{name}: ")
        key = next((each for each in keys if _option(each) == option), None)
        return line if key is None else self.located(key, with_table_keys(text))


def with_table_keys(message: str) -> str:
    """Replace the quoted names of arguments in a message with the keys of the table."""
    for key in fields_of(_Keys):
        message = message.replace(f"'{_option(key)}'", f"`{key}`")
    return message


def has_table(project: Path, name: str) -> bool:
    """Return whether a folder's pyproject.toml describes a program.

    Raises:
        InputError: "bad-project" if the file is not TOML, or its `[tool.meshd]` is invalid.
    """
    path = project / PROJECT_FILE
    return path.exists() and name in _read_tables(path)[1]


def read_table(project: Path, name: str) -> ResidentTable:
    """Read the table of a program from the pyproject.toml in a folder.

    Raises:
        InputError: "unreadable-file", or "bad-project" if the table is missing or invalid. The
            message lists every error with its line and key.
    """
    document, tables = _read_tables(project / PROJECT_FILE)
    place = (*_TABLES, name)
    if name not in tables:
        message = f"there is no table [{dotted(place)}]{did_you_mean(name, tables)}"
        raise InputError("bad-project", document.located(None, message))
    arguments: dict[str, Any] = {}
    faults = []
    for key, value in tables[name].items():
        try:
            arguments[_option(key)] = _argument(key, value)
        except InputError as error:
            faults.append(KeyFault((*place, key), f"{dotted((*place, key))}: {error.message}"))
    for variable in arguments.get("secrets", ()):
        if variable in arguments.get("env", ()):
            path = (*place, "env", variable)
            advice = "a secret takes its value from your environment, so remove it here"
            faults.append(KeyFault(path, f"{dotted(path)}: {advice}"))
    if faults:
        raise InputError("bad-project", document.report(faults))
    return ResidentTable(name, document, arguments)


def _option(key: str) -> str:
    return OPTION_OF_TABLE_KEY.get(key, key)


def _argument(key: str, value: Any) -> Any:
    """Convert the value of a key, whose type is valid, or raise an `InputError`."""
    if key in _QUANTITIES:
        return _QUANTITIES[key](str(value))
    if key in _LISTS and isinstance(value, str):
        value = [value]
    if key in ("port", "service"):  # Otherwise only the daemon would check them.
        for fault in shape_faults(value, fields_of(ResidentSpec)[_option(key)].type):
            raise InputError("bad-project", fault.message)
    return value


def _read_tables(path: Path) -> tuple[ParsedDocument, dict[str, dict[str, Any]]]:
    """Return a file, and its table for each program, whose keys have valid names and types."""
    try:
        document = parse_toml(read_user_settings(path), str(path))
        tool = document.data.get("tool")
        own = tool.get("meshd", {}) if isinstance(tool, dict) else {}
        document.check([*shape_faults({"tool": {"meshd": own}}, _Project), *_strays(document)])
    except DocumentError as error:
        raise InputError("bad-project", str(error)) from None
    return document, own.get("resident", {})


def _strays(document: ParsedDocument) -> Iterator[KeyFault]:
    """Yield a fault for each table of programs whose header has a wrong `tool.meshd`."""
    for path in document.lines:
        steps = tuple(path.split("."))
        is_near = len(steps) in (2, 3) and nearest(steps[-2], ["meshd"], 1, 0.7)
        if is_near and steps[-1].lower() == "resident" and steps[:2] != _TABLES[:2]:
            yield KeyFault(steps, f"unknown table {path!r}; did you mean {dotted(_TABLES)}?")
