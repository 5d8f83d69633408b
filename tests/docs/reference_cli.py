"""Generates the command reference, `docs/reference/cli.md`, from the Click commands."""

import re
from collections.abc import Iterator
from functools import cache
from typing import Any

import meshd.cli
import sim.cli
from tests.docs.markdown_tables import anchor, code, page, table

_DEFAULT = re.compile(r" Default: (.+)\.$| \[(?:default: )?([^\]]+)\](?=[.;]|$)")
"""Pattern for a default that a help text states, as `Default: now.` at its end or as `[now]`.

Brackets that are part of an argument's syntax, as in `[HOST:]PORT`, do not match.
"""

INTRODUCTION = """\
`meshd` starts and controls daemons, and `meshsim` runs experiments. `--help` prints the same text
as this page. With `--json`, a command prints only data on standard output, and messages go to
standard error. [Errors](errors.md) lists the exit codes and error codes."""
"""Opening paragraph of the command reference."""


def render() -> str:
    """Return the command reference as Markdown."""
    commands = visible_commands().items()
    index = table(
        ("command", "what it does"),
        ((f"[`{name}`]({anchor(name)})", _summary(command)) for name, command in commands),
    )
    return page(
        "Commands",
        "the commands in `meshd/cli` and `sim/cli`",
        INTRODUCTION,
        index,
        *(_section(name, command) for name, command in commands),
    )


@cache
def visible_commands() -> dict[str, Any]:
    """Return every command of both programs by its full name, such as "meshd job run"."""
    return {
        name: command
        for program, app in (("meshd", meshd.cli.app), ("meshsim", sim.cli.app))
        for name, command in _commands(program, app)
    }


def _commands(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    """Yield the full name and object of every visible command, descending into groups."""
    if not hasattr(command, "commands"):
        yield name, command
        return
    for word, below in command.commands.items():
        if not below.hidden:
            yield from _commands(f"{name} {word}", below)


def _summary(command: Any) -> str:
    return str(command.help or "").split("\n\n")[0]


def _section(name: str, command: Any) -> str:
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    options = [each for each in command.params if each.param_type_name == "option"]
    parts = [f"## {name}"]
    examples: list[str] = []
    for paragraph in str(command.help or "").split("\n\n"):
        text = " ".join(paragraph.split())
        if text.startswith("Example: "):
            examples.append(text.removeprefix("Example: "))
        elif text:
            parts.append(text)
    usage = " ".join([name, *map(_placeholder, arguments), *(["[OPTIONS]"] if options else [])])
    parts.append("\n".join(["```", usage, "```"]))
    if examples:
        parts.append("\n".join(["Example:", "", "```", *examples, "```"]))
    rows = [(code(_placeholder(each)), *_meaning(each)) for each in arguments]
    rows += [(_spelling(each), *_meaning(each)) for each in options]
    if rows:
        parts.append(table(("argument or option", "default", "meaning"), rows))
    return "\n\n".join(parts)


def _placeholder(argument: Any) -> str:
    """Return an argument as a usage line shows it, such as `FILE` or `[NODE]`."""
    name = str(argument.metavar or argument.name.upper())
    name += "..." if argument.nargs == -1 and "..." not in name else ""
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _spelling(option: Any) -> str:
    return ", ".join(code(each) for each in (*option.opts, *option.secondary_opts))


def _meaning(parameter: Any) -> tuple[str, str]:
    """Return the "default" and "meaning" cells for an option or argument.

    A default that is stated in the help text is moved from the text to its own cell.
    """
    text = str(parameter.help or "")
    if found := _DEFAULT.search(text):
        return found[1] or found[2], _DEFAULT.sub("", text)
    default = None if parameter.required else parameter.default
    if callable(default) or default is False or default in (None, "", (), []):
        return "", text
    return code(str(default)), text
