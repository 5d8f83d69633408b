"""The commands and options of earlier releases that have another spelling today.

A command line is translated before it is parsed. The parser therefore knows only today's spellings,
and so do help, completion, suggestions and the command reference.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import islice

import typer

OLD_COMMANDS = {
    "meshd serve": "meshd model serve",
    "meshd infer": "meshd model infer",
    "meshd model status": "meshd model show",
    "meshd region run": "meshd service run",
    "meshd region ls": "meshd service ls",
    "meshd region status": "meshd service show",
    "meshd service status": "meshd service show",  # What a user of `region status` tries first.
    "meshd region ask": "meshd service ask",
    "meshd region stop": "meshd service stop",
    "meshd send": "meshd letter send",
    "meshd recv": "meshd letter recv",
    "meshd letters": "meshd letter ls",
    "meshd forward": "meshd tunnel forward",
    "meshd proxy": "meshd tunnel proxy",
    "meshd expose": "meshd tunnel expose",
    "meshsim list": "meshsim ls",
}
"""Today's spelling of each command that was renamed."""

OLD_OPTIONS = {
    "meshd run": {"--memory-mb": "--memory", "--output-mb": "--output-size"},
    "meshd job run": {"--memory-mb": "--memory", "--output-mb": "--output-size"},
    "meshd job result": {"--output": "--out", "--outputs": "--out-files"},
    "meshd service run": {"--place": "--region", "--every": "--interval"},
    "meshd model serve": {"--over": "--region", "--stages": "--split", "--memory-mb": "--memory"},
    "meshd model infer": {"--output": "--out"},
    "meshd letter recv": {"--wait": "--timeout", "-n": "-c"},
    "meshd blob get": {"--output": "--out"},
    "meshd operator invite": {"--minutes": "--lifetime", "--days": "--certificate-lifetime"},
    "meshd operator sign": {"--days": "--lifetime"},
    "meshd operator grant": {"--hours": "--lifetime"},
    "meshd operator admit": {"--hours": "--lifetime"},
    "meshd route": {"--k": "--paths"},
    "meshd links": {"--from": "--at"},
    "meshd topology": {"--from": "--at", "--policy": "--isl", "--save": "--out"},
    "meshd export": {"--from": "--at", "--output": "--out"},
    "meshd conjunctions": {"--from": "--at"},
    "meshsim sweep": {"--jobs": "--processes"},
    "meshsim judge": {"--jobs": "--processes", "--from": "--first-seed"},
    "meshsim swarm": {"--jobs": "--processes", "--from": "--first-seed"},
    "meshsim grade": {"--from": "--at", "--every": "--interval"},
    "meshsim fleet": {"--place": "--from"},
    "meshsim trace": {"--from": "--since", "--to": "--until"},
}
"""Today's spelling of each option that was renamed, by today's name of its command.

Every one of these options takes a value.
"""

SYNONYMS = {
    "meshd run": {"--timeout": "--deadline"},
    "meshd job run": {"--timeout": "--deadline"},
}
"""Names that other tools give to an option. They are translated as `OLD_OPTIONS` are."""

UNITS = {"--minutes": "m", "--hours": "h", "--days": "d"}
"""The unit of each old option that takes a bare number where today's option takes a duration."""


def respell_command(program: str, words: Sequence[str]) -> list[str]:
    """Return the words that follow `program` on a command line, with today's command name."""
    for count in (1, 2):
        if today := OLD_COMMANDS.get(" ".join([program, *words[:count]])):
            return [*today.split()[1:], *words[count:]]
    return list(words)


def other_spellings(command: str) -> dict[str, str]:
    """Return today's name for each old name and each synonym of a command's options."""
    return OLD_OPTIONS.get(command, {}) | SYNONYMS.get(command, {})


def respell_options(command: str, words: Sequence[str], with_value: Collection[str]) -> list[str]:
    """Return the words that follow `command` on a command line, with today's option names.

    The values of options and the words after "--" are never translated.

    Args:
        with_value: The command's options that take a value.

    Raises:
        typer.BadParameter: An option is given together with its synonym.
    """
    renamed = other_spellings(command)
    given = set()
    respelled: list[str] = []
    rest = iter(words)
    for word in rest:
        name, attached = _split_option(word)
        given.add(name)
        if word == "--":
            respelled += [word, *rest]
        elif name in renamed:
            value = next(rest, None) if attached is None else attached
            respelled += [renamed[name], *([] if value is None else [_with_unit(name, value)])]
        elif word in with_value:
            respelled += [word, *islice(rest, 1)]
        else:
            respelled.append(word)
    for synonym, option in SYNONYMS.get(command, {}).items():
        if {synonym, option} <= given:
            raise typer.BadParameter(f"it means {option}, so give only one", param_hint=synonym)
    return respelled


def _split_option(word: str) -> tuple[str, str | None]:
    """Split `--name=value` or `-nvalue` into the name and the value, which is None if absent."""
    if not word.startswith("--"):
        return word[:2], word[2:] or None
    name, equals, value = word.partition("=")
    return name, value if equals else None


def _with_unit(option: str, value: str) -> str:
    """Return the value of an old option in the form that today's option takes."""
    if option not in UNITS:
        return value
    try:
        digits = f"{float(value):.12f}"  # A duration has no exponent.
    except ValueError:
        raise typer.BadParameter(f"{value!r} is not a number", param_hint=option) from None
    return digits.rstrip("0").rstrip(".") + UNITS[option]
