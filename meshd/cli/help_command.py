"""The `meshd help` command, which lists every command with a line of description."""

from typing import Annotated

import click

from meshd.base.options import Argument
from meshd.cli import build_app
from meshd.cli.output import TABLE_COLUMNS
from meshd.host.adapters.terminal import print_line

Words = Annotated[
    list[str] | None,
    Argument(metavar="[COMMAND]...", help="Command to explain. Default: list all commands."),
]


def help_(context: click.Context, words: Words = None) -> None:
    """List every command, or explain one.

    Example: meshd help job run
    """
    if words:
        build_app(*words[:2])([*words, "--help"], prog_name="meshd", standalone_mode=False)
        return
    program = build_app(only_lists=True)
    commands = {
        f"{word} {verb}".strip(): command
        for word, group in program.commands.items()
        for verb, command in getattr(group, "commands", {"": group}).items()
    }
    formatter = context.make_formatter()
    formatter.width = TABLE_COLUMNS
    program.write_sections(formatter, commands)
    print_line(*formatter.getvalue().splitlines())
