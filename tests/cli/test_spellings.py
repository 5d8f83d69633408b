"""Tests that each idea has one spelling, and that the old spellings work but are never shown."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
import typer
from typer._click.exceptions import UsageError
from typer._completion_classes import BashComplete

import sim.cli
from meshd.cli import MeshCommand, build_app
from meshd.cli.old_spellings import OLD_COMMANDS, OLD_OPTIONS, UNITS
from protocols.errors import InputError
from tests.cli.conftest import Homes, meshd
from tests.docs.blocks import PAGES, ROOT
from tests.docs.reference_cli import visible_commands

PROGRAMS: dict[str, Any] = {
    "meshd": typer.main.get_command(build_app()),
    "meshsim": typer.main.get_command(sim.cli.app),
}

RENAMED = [
    (command, old, new) for command, table in OLD_OPTIONS.items() for old, new in table.items()
]
"""Each old option with its command and today's spelling."""

OPTIONS = [
    (name, option)
    for name, command in visible_commands().items()
    for option in command.params
    if option.param_type_name == "option"
]
"""Each visible option with the name of its command."""

RETIRED = {old for _, old, _ in RENAMED if old.startswith("--")} - {
    flag for _, option in OPTIONS for flag in option.opts
}
"""The old options that no command has today, with any meaning."""

IDEAS = {
    "--region": r"over (this region|which)|ask for this region|^A continent",
    "--out": r"^(\w+ )?([Ff]ile|Folder) to write|^(Write|Save) .* to this (file,|\.npz)",
    "--at": r"^(Start|Departure) time|^Start of the (?!period)",
    "--for": r"^(Length of the (period|screening|outage)|Time span)",
    "--interval": r"^(Time between|Interval (between two|at which each))",
    "--lifetime": r"^Lifetime of the (token|certificate)|before the letter expires",
    "--memory": r"^Memory (limit|that each shard)",
    "--split": r"pipeline stages",
    "--paths": r"umber of (\S*disjoint|parallel) (shortest )?paths",
    "--processes": r"^Number of (local )?(worker )?processes",
    "--isl": r"^Policy that chooses the inter-satellite",
}
"""The one flag for each idea, with a pattern for the help texts that express the idea."""


def parsed(line: str, monkeypatch: pytest.MonkeyPatch) -> tuple[str, dict[str, Any]]:
    """Return the command that a line selects, and the values that its function would get."""

    def report(_: Any, context: Any) -> tuple[str, dict[str, Any]]:
        return context.command_path, context.params

    monkeypatch.setattr(MeshCommand, "invoke", report)
    monkeypatch.setattr(sim.cli._Simulating, "invoke", report)
    program, *words = line.split()
    return PROGRAMS[program].main(words, program, standalone_mode=False)


def required_arguments(command: str) -> str:
    """Return a value for each argument that the command needs."""
    needed = [each for each in visible_commands()[command].params if each.required]
    return " ".join(getattr(each.type, "choices", ["x"])[0] for each in needed)


def offered(line: str, incomplete: str) -> set[str]:
    """Return what the shell is offered for the word `incomplete` at the end of a line."""
    program, *words = line.split()
    completion = BashComplete(PROGRAMS[program], {}, program, "")
    return {item.value for item in completion.get_completions(words, incomplete)}


def old_spellings_in(text: str) -> list[str]:
    """Return the old commands in a text, the old options that follow a command, and `RETIRED`."""
    patterns = [*OLD_COMMANDS, *RETIRED]
    patterns += [rf"{command}\b(?:(?! -- )[^`\n|;&])* {old}" for command, old, _ in RENAMED]
    text = text.replace("\\\n", "")
    return [found for each in patterns for found in re.findall(rf"{each}(?![\w-])", text)]


@pytest.mark.parametrize(("old", "new"), OLD_COMMANDS.items())
def test_an_old_command_is_the_new_one(old: str, new: str, monkeypatch) -> None:
    arguments = required_arguments(new)
    assert parsed(f"{old} {arguments}", monkeypatch) == parsed(f"{new} {arguments}", monkeypatch)
    assert parsed(f"{old} {arguments}", monkeypatch)[0] == new


@pytest.mark.parametrize(("command", "old", "new"), RENAMED)
def test_an_old_option_is_the_new_one(command: str, old: str, new: str, monkeypatch) -> None:
    start = f"{command} {required_arguments(command)}"
    expected = parsed(f"{start} {new} 7{UNITS.get(old, '')}", monkeypatch)
    assert expected != parsed(start, monkeypatch)
    assert parsed(f"{start} {old} 7", monkeypatch) == expected
    assert parsed(f"{start} {old}{'=' * old.startswith('--')}7", monkeypatch) == expected
    with pytest.raises(UsageError, match="requires an argument"):
        parsed(f"{start} {old}", monkeypatch)


def test_values_and_the_arguments_of_a_program_are_not_translated(monkeypatch) -> None:
    line = "meshd region run serve --kind --every --place --place -- sleep --every=1"
    _, values = parsed(line, monkeypatch)
    assert (values["name"], values["kind"], values["place"]) == ("serve", "--every", "--place")
    assert (list(values["command"]), values["every"]) == (["sleep", "--every=1"], "10s")
    _, values = parsed("meshd serve m --over -17.8,179.9 --region Oslo --over=Lima", monkeypatch)
    assert list(values["over"]) == ["-17.8,179.9", "Oslo", "Lima"]


@pytest.mark.tokens
def test_a_lifetime_is_the_same_as_a_number_and_as_a_duration(tmp_path: Path, capfd) -> None:
    def run(*words: str) -> str:
        PROGRAMS["meshd"].main(["operator", *words, "--json"], standalone_mode=False)
        return capfd.readouterr().out

    run("init", str(tmp_path / "acme"))
    admit = ("admit", "read", "--operator", str(tmp_path / "acme"), "--at", "2026-06-28T12:00:00Z")
    for given in ("--hours=1.5", "--hours=15e-1", "--lifetime=1h30m"):
        assert json.loads(run(*admit, given))["until"].startswith("2026-06-28T13:30:00")
    wrong = [f"--hours={hours}" for hours in ("0", "-1", "8761", "nan", "inf", "1h30")]
    for given in (*wrong, "--lifetime=2", "--lifetime=366d"):
        with pytest.raises((InputError, UsageError)):
            run(*admit, given)


def test_an_interval_is_a_duration_or_a_number_of_seconds(monkeypatch) -> None:
    for text in ("0.25", "250ms"):
        assert parsed(f"meshd ping a --interval {text}", monkeypatch)[1]["interval"] == 0.25
    for text in ("61", "2m", "nan", "-1"):
        with pytest.raises(UsageError, match="between 0 and 60 seconds"):
            parsed(f"meshd ping a --interval {text}", monkeypatch)


@pytest.mark.long
def test_a_daemon_answers_an_old_command_as_it_answers_the_new_one(daemons: Homes) -> None:
    for old in ("letters", "region ls", "region status x", "model status x", "forward --list"):
        name = next(name for name in OLD_COMMANDS if f"meshd {old} ".startswith(f"{name} "))
        new = f"meshd {old}".replace(name, OLD_COMMANDS[name]).split()[1:]
        run = meshd(*old.split(), "--json", home=daemons["dave"])
        assert run == meshd(*new, "--json", home=daemons["dave"])
        assert run.code in (0, 4)


def test_old_commands_are_neither_completed_nor_suggested(monkeypatch) -> None:
    for old, new in OLD_COMMANDS.items():
        group, _, verb = old.rpartition(" ")
        assert verb not in offered(group, "")
        assert new.split()[-1] in offered(new.rpartition(" ")[0], "")
        with pytest.raises(UsageError) as typo:
            parsed(f"{old}x", monkeypatch)
        assert f"'{verb}'" not in typo.value.format_message()


def test_old_options_are_neither_completed_nor_suggested(monkeypatch) -> None:
    for command, old, new in RENAMED:
        assert offered(command, "-") & {old, new} == {new}
        with pytest.raises(UsageError) as typo:
            parsed(f"{command} --{old.lstrip('-')}x", monkeypatch)
        assert old not in re.findall(r"[\w-]+", typo.value.format_message())


def test_no_help_shows_an_old_spelling() -> None:
    for name, command in visible_commands().items():
        text = " ".join([command.help, *(each.help or "" for each in command.params)])
        assert old_spellings_in(text) == [], name
        assert not OLD_OPTIONS.get(name, {}).keys() & set(re.findall(r"[\w-]+", text)), name


@pytest.mark.long
def test_only_the_page_on_earlier_releases_and_the_table_have_old_spellings() -> None:
    sources = [path for name in ("meshd", "sim") for path in (ROOT / name).rglob("*.py")]
    sources += (ROOT / "meshd/dashboard/web/src").rglob("*.jsx")
    found = {
        str(path.relative_to(ROOT)): old
        for path in (*PAGES, *sources)
        if (old := old_spellings_in(path.read_text(encoding="utf-8")))
    }
    assert found.pop("meshd/cli/old_spellings.py")
    assert found.pop("docs/reference/earlier-releases.md")
    assert found == {}


@pytest.mark.parametrize(("flag", "pattern"), IDEAS.items(), ids=IDEAS)
def test_an_idea_has_one_flag_in_all_commands(flag: str, pattern: str) -> None:
    flags = [(name, each.opts[0]) for name, each in OPTIONS if re.search(pattern, each.help)]
    assert len(flags) > 1
    assert [each for each in flags if each[1] != flag] == []


def test_an_option_has_one_long_name_and_the_same_short_name_everywhere() -> None:
    shorts = defaultdict(set)
    for name, option in OPTIONS:
        (long,) = [flag for flag in option.opts if flag.startswith("--")]
        shorts[long] |= set(option.opts) - {long}
        assert long != "--out" or "-o" in option.opts, name
    assert {long: each for long, each in shorts.items() if len(each) > 1} == {}


def test_groups_share_their_verbs() -> None:
    verbs = {name.split()[2] for name in visible_commands() if name.count(" ") == 2}
    assert {"ls", "show"} <= verbs
    assert verbs.isdisjoint({"list", "status", "info", "describe", "remove", "delete"})
