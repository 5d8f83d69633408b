"""Derives a Click command from the signature of its function.

Each parameter is annotated with its type and an `Option` or `Argument`, except that one of type
`click.Context` receives the context. The type may be optional, or a list if it can be repeated.
"""

from collections.abc import Callable
from inspect import Parameter, signature
from pathlib import Path
from types import NoneType
from typing import Any, Literal, Union, get_args, get_origin

import click
from click.shell_completion import CompletionItem

from meshd.base.options import Argument, Option


def command_of[Command: click.Command](
    cls: type[Command], name: str, function: Callable[..., None], **settings: Any
) -> Command:
    """Return the command that calls a function.

    Args:
        settings: Further arguments of `cls`, such as `help`.
    """
    declared = signature(function, eval_str=True).parameters.values()
    contexts = [each.name for each in declared if each.annotation is click.Context]
    parameters = {each.name: _parameter(each) for each in declared if each.name not in contexts}

    def call(**parsed: Any) -> None:
        values = {key: value_of(parameters[key], value) for key, value in parsed.items()}
        function(**values, **dict.fromkeys(contexts, click.get_current_context()))

    return cls(name, callback=call, params=list(parameters.values()), **settings)


def value_of(parameter: click.Parameter, parsed: Any) -> Any:
    """Convert a value of `Context.params` to the type that the command's function declares.

    The context keeps a path as it was typed, since a `Path` cannot tell `./-` from `-`, nor
    `name/` from `name`. A list without items becomes None.
    """

    def convert(item: Any) -> Any:
        return Path(item) if isinstance(parameter.type, click.Path) else item

    if parameter.multiple or parameter.nargs == -1:
        return [convert(item) for item in parsed] or None
    return None if parsed is None else convert(parsed)


class _Positional(click.Argument):
    """An argument whose help shows whether it is optional, and its default."""

    def make_metavar(self, ctx: click.Context) -> str:
        metavar = super().make_metavar(ctx)
        return metavar if self.required or metavar.startswith("[") else f"[{metavar}]"

    def get_error_hint(self, ctx: click.Context | None) -> str:
        return f"'{self.human_readable_name}'"  # Click's hint would be a list of choices.

    def get_help_record(self, ctx: click.Context) -> tuple[str, str]:
        metavar, text = super().get_help_record(ctx)
        has_default = not self.required and self.default
        return metavar, f"{text}  [default: {self.default}]" if has_default else text


def _parameter(declared: Parameter) -> click.Parameter:
    """Return Click's option or argument for a parameter of a function."""
    kind, info = get_args(declared.annotation)
    if get_origin(kind) is Union:
        (kind,) = (each for each in get_args(kind) if each is not NoneType)
    is_list = get_origin(kind) is list
    if is_list:
        (kind,) = get_args(kind)
    settings: dict[str, Any] = {
        "type": _type(kind, info),
        "metavar": info.metavar,
        "help": info.help,
        "required": declared.default is Parameter.empty,
    }
    if not settings["required"]:
        settings["default"] = (declared.default or ()) if is_list else declared.default
    if complete := info.autocompletion:
        settings["shell_complete"] = lambda context, _, typed: [
            word for word in complete(context) if word.startswith(typed)
        ]
    elif kind is str or get_origin(kind) is tuple:
        # Many texts may name a file, such as a scenario, a catalogue or a program to run.
        settings["shell_complete"] = lambda _, __, typed: [CompletionItem(typed, type="file")]
    if not isinstance(info, Option):
        return _Positional([declared.name], nargs=-1 if is_list else 1, **settings)
    return click.Option(
        [declared.name, *(info.names or ["--" + declared.name.replace("_", "-")])],
        is_flag=kind is bool or None,  # With False, Click would make the value optional.
        multiple=is_list,
        show_default=declared.default != "" and "Default:" not in info.help,
        show_envvar=True,
        **settings,
        **info.extra,
    )


def _type(kind: Any, info: Argument) -> Any:
    """Return what Click takes as the `type` of a single value."""
    if info.parser:
        return info.parser
    if get_origin(kind) is Literal:
        return click.Choice(get_args(kind))
    if get_origin(kind) is tuple:
        return get_args(kind)
    if info.min is not None or info.max is not None:
        bounded: Any = click.IntRange if kind is int else click.FloatRange
        return bounded(info.min, info.max)
    return click.Path() if kind is Path else kind
