"""A scenario's user-written link policy, routing rule and placement rule, such as `mine.py:place`.

When a scenario is opened, the source of these files is embedded in it. The scenario's digest, the
trials of a sweep and the record of a run therefore include that source.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.intake.functions import UserFunction, is_function_name, split_function_name
from meshd.base.names import did_you_mean
from meshd.host.adapters.user_files import read_user_function
from meshd.orbits.contacts.link_policy import BUILT_IN_ROUTING, Lasers
from meshd.orbits.sky import parse_duration
from meshd.scheduler.placement.own_rule import PARAMETERS, check_placement
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.function_objects import FunctionObject, object_named
from sim.scenario.schema import LinkRules, Scenario

KEYS = ("isl", "step", "routing", "sources")
"""The `[link]` keys that concern user functions, which `function_rules` converts for a policy."""

BUILT_IN_PLACEMENT = "meshd"
"""The name of the built-in placement, so that a sweep can compare it with a user's rule."""


def check_names(scenario: Scenario) -> None:
    """Check that `isl`, `routing` and `placement` each name a built-in or a `FILE.py:FUNCTION`.

    Raises:
        ScenarioError: If one has any other value.
    """
    for where, name, known in (
        ("link.isl", scenario.link.isl, get_args(Lasers)),
        ("link.routing", scenario.link.routing, (BUILT_IN_ROUTING,)),
        ("node.placement", scenario.node.placement, (BUILT_IN_PLACEMENT,)),
    ):
        if isinstance(name, str) and name not in known and not is_function_name(name):
            hint = did_you_mean(name, known) or f"; use {', '.join(known)} or FILE.py:FUNCTION"
            raise ScenarioError(f"{name!r} is not a valid value{hint}", where)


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
    if is_function_name(name := scenario.node.placement or ""):
        texts[split_function_name(name)[0]] = _function(name, link, folder, "node.placement").source
    return replace(scenario, link=replace(link, sources=tuple(texts.items()) or UNSET))


def function_rules(link: LinkRules, folder: Path) -> dict[str, Any]:
    """Return the `isl`, `routing` and `step` settings of `[link]` as rules for `policy_with`.

    A user function is taken from `link.sources` if it is embedded there, and otherwise from its
    file in `folder`.

    Raises:
        ScenarioError: If a function cannot be read, or `step` is not a duration.
    """
    rules: dict[str, Any] = {"isl": link.isl, **dict(_functions(link, folder))}
    with at_key("link.step"):
        return rules if link.step is UNSET else rules | {"step_ns": parse_duration(link.step)}


def placement_of(scenario: Scenario, folder: Path) -> UserFunction | None:
    """Return the scenario's own placement rule after trying it, or None for the built-in one.

    Raises:
        ScenarioError: If the function cannot be read, or fails its check.
    """
    if not is_function_name(name := scenario.node.placement or ""):
        return None
    function = _function(name, scenario.link, folder, "node.placement")
    with at_key("node.placement"):
        if isinstance(function, FunctionObject):  # It would learn from the made-up trials.
            function.load_factory(*PARAMETERS)
            return function
        return check_placement(function)


def _functions(link: LinkRules, folder: Path) -> Iterator[tuple[str, UserFunction]]:
    for key in ("isl", "routing"):
        if is_function_name(text := getattr(link, key)):
            yield key, _function(text, link, folder, f"link.{key}")


def _function(text: str, link: LinkRules, folder: Path, where: str) -> UserFunction:
    """Return a caller's object, or a function from `link.sources`, or else one from its file."""
    if given := object_named(text):
        return given
    sources = dict(link.sources or ())
    file, name = split_function_name(text)
    with at_key(where):
        if file in sources:
            return UserFunction(file, name, sources[file])
        return read_user_function(text, folder)
