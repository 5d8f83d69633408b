"""A standing job, service or model as a command's options or a project's table describe it."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from meshd.client.options.groups import assemble, option_of_key, options_of
from meshd.client.options.naming import naming_options
from meshd.client.project.file import ProjectFile, ProjectTable, lacking_table
from meshd.client.project.files import project_files
from meshd.client.project.keys import WorkKind
from meshd.client.project.metadata import project_name
from meshd.client.project.option_keys import GROUPS, as_option
from protocols.faults import keyed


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
    """The table that describes it, if there is one."""
    is_command: bool = False
    """Whether a model's `program` is a command, because it follows a double dash or is a list."""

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
        is_command = not isinstance(words, str)
        overridden = frozenset(key for key, each in options.items() if each.name in given)
        own = replace(table, overridden=overridden)
        group = assemble(GROUPS[kind], values)
        words = list(words) if is_command else [words]
        return DescribedWork(name, words, group, file.folder, own, is_command)

    @property
    def project(self) -> str:
        """The name of the project whose table describes the work, or ""."""
        return (project_name(self.table.document.data) or "") if self.table else ""

    def lacking_program(self, kind: WorkKind, others: str) -> str:
        """Return the message for work without a command. `others` names what may replace one."""
        if self.table:
            return keyed(t"give `program` a command as a list, {others}")
        lacking = lacking_table(kind, self.name)
        return keyed(t"give a command after a double dash, {others}; {lacking}")

    def files(self, names: list[str], exclude: list[str], warn: Callable[[str], None]) -> list[str]:
        """Return the paths to send. A project sends hidden files only if it names them."""
        if self.table is None and not exclude:
            return names
        return project_files(self.folder, names, exclude, warn, sends_hidden=self.table is None)

    @contextmanager
    def naming_keys(self) -> Iterator[None]:
        """Reword an error about the work, so that it names the option or the table's key."""
        group = type(self.options)
        in_table = self.table.naming_keys(option_of_key(group)) if self.table else nullcontext()
        with naming_options(group), in_table:
            yield
