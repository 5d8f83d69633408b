"""A standing job, service or model as a command's options or a project's table describe it."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshd.client.options.groups import assemble, options_of
from meshd.client.project.file import ProjectFile, ProjectTable, lacking_table
from meshd.client.project.files import project_files
from meshd.client.project.keys import WorkKind
from meshd.client.project.metadata import project_name
from meshd.client.project.option_keys import GROUPS, as_option
from protocols.errors import InputError, MeshError


@dataclass(frozen=True)
class DescribedWork[Group]:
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
                Variables are merged by name instead.
            program: The words that replace the table's `program`, if there are any.
        """
        table = file.table(kind, name)
        given = given or {}
        options = {each.key: each for each in options_of(GROUPS[kind])}
        values = {
            options[key].name: as_option(options[key], value)
            for key, value in table.keys.items()
            if key in options
        }
        if given.get("env"):
            given = {**given, "env": [*values.get("env", ()), *given["env"]]}
        values |= given
        words = program or table.keys.get("program", [])
        if isinstance(words, str):
            words = [words]
        overridden = {key for key, each in options.items() if each.name in given}
        keys = {key: value for key, value in table.keys.items() if key not in overridden}
        own = ProjectTable(kind, name, table.document, keys)
        return DescribedWork(name, list(words), assemble(GROUPS[kind], values), file.folder, own)

    @property
    def project(self) -> str:
        """The name of the project whose table describes the work, or ""."""
        return (project_name(self.table.document.data) or "") if self.table else ""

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
        key = subjects[0] if subjects else ""
        return table.located(key, text.removeprefix(f"`{key}`: "))

    @contextmanager
    def naming_keys(self) -> Iterator[None]:
        """Reword an error about the work, so that it names the table and the key at fault."""
        try:
            yield
        except MeshError as error:
            if isinstance(error, InputError) or error.code in ("unknown-node", "no-candidates"):
                error.message = "\n".join(map(self.reworded, error.message.split("\n")))
            raise


def _is_quoted(value: Any, message: str) -> bool:
    """Return whether a message quotes a key's value, or one of its values."""
    values = value if isinstance(value, list) else [value]
    return any(repr(str(each)) in message for each in values)
