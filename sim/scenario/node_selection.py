"""Resolution of the node names and wildcard patterns in a scenario to actual node names."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase

from meshd.names import fold, not_found
from sim.scenario.actions import NodeSelector
from sim.scenario.errors import ScenarioError


def as_names(names: NodeSelector) -> tuple[str, ...]:
    """Normalise a node selector to a tuple, wrapping a single name."""
    return (names,) if isinstance(names, str) else names


def select_nodes(known: Sequence[str], wanted: NodeSelector, where: str) -> tuple[str, ...]:
    """Return the names in `known` that match any of the `wanted` names or patterns, in known order.

    `*` and `?` are wildcards. Matching ignores case, and for plain names also accents.

    Raises:
        ScenarioError: If a name or pattern matches no node. `where` is the scenario key to report.
    """
    by_fold = {fold(name): name for name in known}
    chosen: set[str] = set()
    for pattern in as_names(wanted):
        if "*" in pattern or "?" in pattern:
            matches = {name for name in known if fnmatchcase(name.casefold(), pattern.casefold())}
        else:
            matches = {by_fold[fold(pattern)]} if fold(pattern) in by_fold else set()
        if not matches:
            raise ScenarioError(not_found("unknown-site", "node", pattern, known).message, where)
        chosen |= matches
    return tuple(name for name in known if name in chosen)
