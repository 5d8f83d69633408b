"""Tests of how a function's signature becomes a command, and of what meshd changes in Click."""

from pathlib import Path
from typing import Annotated

import click
import pytest
from click.testing import CliRunner

import meshd.cli
import sim.cli
from meshd.base.options import Argument, Option
from meshd.cli.parameters import command_of


def sample(
    context: click.Context,
    pattern: Annotated[str, Argument(metavar="GLOB", help="Files.")] = "*",
    out: Annotated[Path | None, Option(help="Target.")] = None,
    folder: Annotated[list[Path] | None, Option(help="Sources.")] = None,
    on: Annotated[list[tuple[str, str]] | None, Option(help="Pairs.")] = None,
    fast: Annotated[bool | None, Option("--fast/--no-fast", help="Speed.")] = None,
    label: Annotated[str, Option(help="Label.")] = "",
    slots: Annotated[int, Option(min=1, help="Slots. Default: one.")] = 1,
    tries: Annotated[int, Option(help="Tries.")] = 3,
) -> None:
    context.obj.update(out=out, folder=folder, on=on, fast=fast, typed=context.params["out"])


SAMPLE = command_of(click.Command, "sample", sample)


def received(line: str) -> dict:
    values: dict = {}
    SAMPLE.main(line.split(), "sample", standalone_mode=False, obj=values)
    return values


def test_an_option_that_is_left_out_is_none() -> None:
    assert set(received("").values()) == {None}


def test_a_function_gets_its_declared_types_and_the_context_keeps_a_typed_path() -> None:
    assert received("--out ./- --folder a --folder b --on x y --no-fast") == {
        "out": Path("-"),
        "typed": "./-",
        "folder": [Path("a"), Path("b")],
        "on": [("x", "y")],
        "fast": False,
    }


def test_an_option_with_a_default_still_needs_its_value() -> None:
    with pytest.raises(click.UsageError, match="requires an argument"):
        received("--tries")


def test_the_help_states_each_default_once_and_no_empty_one() -> None:
    text = " ".join(CliRunner().invoke(SAMPLE, "--help").output.split())
    assert "[GLOB] Files. [default: *]" in text and "Tries. [default: 3]" in text
    assert text.count("[default:") == 2


def test_a_group_lists_its_commands_in_the_order_of_their_use() -> None:
    text = CliRunner().invoke(meshd.cli.build_app("blob"), "blob --help").output
    assert text.index("\n  put ") < text.index("\n  get ") < text.index("\n  keep ")


@pytest.mark.parametrize(("cli", "name"), [(meshd.cli, "version"), (sim.cli, "ls")])
def test_ctrl_c_ends_a_command_in_silence_with_status_130(cli, name: str) -> None:
    def interrupted(**_: object) -> None:
        raise KeyboardInterrupt

    program = cli.PROGRAM.build(name)
    program.commands[name].callback = interrupted
    result = CliRunner().invoke(program, name)
    assert (result.exit_code, result.output) == (130, "")
