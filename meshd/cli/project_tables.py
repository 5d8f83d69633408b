"""Lets the commands `run` and `update` read their work from a table of pyproject.toml."""

from pathlib import Path
from typing import Annotated

import click

from meshd.base.options import Option
from meshd.cli.parameters import value_of
from meshd.client.project.described import DescribedWork
from meshd.client.project.file import ProjectFile, has_table
from meshd.client.project.keys import WorkKind

ProjectFolder = Annotated[
    Path | None,
    Option(
        "--project",
        metavar="FOLDER",
        help="Folder whose pyproject.toml describes the program. Paths are relative to it. "
        "Default: the current folder, if no program is given.",
    ),
]


def describe[Group](
    context: click.Context, kind: WorkKind, typed: DescribedWork[Group], project: Path | None
) -> DescribedWork[Group]:
    """Return the work of a command: as it was typed, or from its table with the typed options."""
    if project is None and (typed.program or not has_table(Path(), kind, typed.name)):
        return typed
    file = ProjectFile.from_folder(project or Path())
    given = {
        each.name: value_of(each, context.params[each.name]) for each in given_options(context)
    }
    return DescribedWork.from_table(file, kind, typed.name, given, typed.program)


def given_options(context: click.Context) -> list[click.Parameter]:
    """Return the parameters that are on the command line, even if with their default values."""
    return [
        each
        for each in context.command.params
        if context.get_parameter_source(each.name) is click.ParameterSource.COMMANDLINE
    ]
