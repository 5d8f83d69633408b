"""Rebuilds the aliases of the `type` statement (PEP 695), which `pickle` sends only by name.

An alias evaluates its value on first use. It can therefore be built empty and filled afterwards,
which lets the value refer to the alias itself and to its type parameters.
"""

import typing
from annotationlib import Format, call_evaluate_function
from types import SimpleNamespace
from typing import Any

_STARS = {typing.TypeVar: "", typing.TypeVarTuple: "*", typing.ParamSpec: "**"}
"""The prefix of each kind of type parameter."""


def describe_alias(alias: Any) -> tuple[str, list[Any]]:
    """Return a statement that declares an alias, and the list `parts` to which it refers."""
    parts: list[Any] = []

    def text_of(value: object) -> str:
        parts.append(value)
        return f"parts[{len(parts) - 1}]"

    parameters = []
    for each in alias.__type_params__:
        text = _STARS[type(each)] + each.__name__
        if getattr(each, "evaluate_bound", None):
            text += f": {text_of(_evaluated(each.evaluate_bound))}"
        elif constraints := getattr(each, "__constraints__", ()):
            text += f": ({', '.join(map(text_of, constraints))})"
        if each.has_default():
            text += f" = {text_of(_evaluated(each.evaluate_default))}"
        parameters.append(text)
    header = alias.__name__ + (f"[{', '.join(parameters)}]" if parameters else "")
    return f"type {header} = {text_of(_evaluated(alias.evaluate_value))}", parts


def _evaluated(evaluate: Any) -> Any:
    """Return a deferred value, or its text if it uses a name that exists only for type checkers."""
    try:
        return call_evaluate_function(evaluate, Format.VALUE)
    except NameError:
        return call_evaluate_function(evaluate, Format.STRING)


def make_alias(statement: str, name: str, module: str, parts: list[Any]) -> Any:
    """Return an alias whose value is in a list that is still empty."""
    names: dict[str, Any] = {"__name__": module, "parts": parts}
    exec(statement, names)
    return names[name]


def finish_alias(_alias: Any, state: tuple[list[Any], list[Any]]) -> None:
    """Fill the list of an alias."""
    parts, values = state
    parts[:] = values


def parameters_of(alias: Any) -> SimpleNamespace:
    """Return the type parameters of an alias as attributes."""
    return SimpleNamespace({each.__name__: each for each in alias.__type_params__})
