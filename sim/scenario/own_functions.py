"""User-written link policies and routing rules in a scenario: `isl = "mine.py:four_nearest"`.

When a scenario is opened, the source of these files is embedded in it. The scenario's digest, the
trials of a sweep and the record of a run therefore include that source.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

from msgspec import UNSET
from msgspec.structs import replace

from meshd.adapters.user_files import read_user_function
from meshd.contacts.link_policy import BUILT_IN_ROUTING, Lasers
from meshd.intake.functions import UserFunction, is_function_name, split_function_name
from meshd.names import did_you_mean
from meshd.sky import parse_duration
from protocols.errors import MeshError
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import LinkRules, Scenario

KEYS = ("isl", "step", "routing", "sources")
"""The `[link]` keys that concern user functions, which `function_rules` converts for a policy."""


def check_names(link: LinkRules) -> None:
    """Check that `isl` and `routing` each name a built-in policy or a `FILE.py:FUNCTION`.

    Raises:
        ScenarioError: If either has any other value.
    """
    for key, known in (("isl", get_args(Lasers)), ("routing", (BUILT_IN_ROUTING,))):
        name = getattr(link, key)
        if name not in (None, UNSET, *known) and not is_function_name(name):
            hint = did_you_mean(name, known) or f"; use {', '.join(known)} or FILE.py:FUNCTION"
            raise ScenarioError(f"{name!r} is not a valid value{hint}", f"link.{key}")


def with_sources(scenario: Scenario, folder: Path) -> Scenario:
    """Return the scenario with the current source of its user functions in `link.sources`.

    Raises:
        ScenarioError: If a function's file cannot be read from `folder`.
    """
    link = replace(scenario.link, sources=UNSET)
    texts = {
        split_function_name(getattr(link, key))[0]: function.source
        for key, function in _functions(link, folder)
    }
    return replace(scenario, link=replace(link, sources=tuple(texts.items()) or UNSET))


def function_rules(link: LinkRules, folder: Path) -> dict[str, Any]:
    """Return the `isl`, `routing` and `step` settings of `[link]` as rules for `policy_with`.

    A user function is taken from `link.sources` if it is embedded there, and otherwise from its
    file in `folder`.

    Raises:
        ScenarioError: If a function cannot be read, or `step` is not a duration.
    """
    rules: dict[str, Any] = {"isl": link.isl, **dict(_functions(link, folder))}
    try:
        return rules if link.step is UNSET else rules | {"step_ns": parse_duration(link.step)}
    except MeshError as error:
        raise ScenarioError(error.message, "link.step") from None


def _functions(link: LinkRules, folder: Path) -> Iterator[tuple[str, UserFunction]]:
    sources = dict(link.sources or ())
    for key in ("isl", "routing"):
        if not is_function_name(text := getattr(link, key)):
            continue
        file, name = split_function_name(text)
        try:
            held = file in sources
            yield (
                key,
                UserFunction(file, name, sources[file])
                if held
                else read_user_function(text, folder),
            )
        except MeshError as error:
            raise ScenarioError(error.message, f"link.{key}") from None
