"""Resolution of the node names and wildcard patterns in a scenario to actual node names."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from fnmatch import translate
from itertools import chain

from meshd.base.names import matching_nodes, not_found
from meshd.orbits.sky import Sky
from protocols.errors import NotFound
from sim.engine.medium import ImpairmentTarget
from sim.scenario.actions import Action, Calm, Disturb, NodeSelector
from sim.scenario.errors import ScenarioError, at_key


def as_names(names: NodeSelector) -> tuple[str, ...]:
    """Normalise a node selector to a tuple, wrapping a single name."""
    return (names,) if isinstance(names, str) else names


def link_ends(action: Action) -> tuple[str, ...]:
    """Return the two ends of the link that an action applies to, or () if it names no link."""
    return getattr(action, "between", ()) or ()


def affected_nodes(action: Action) -> tuple[str, ...]:
    """Return the ends of an action's link, or else its `nodes`, or () if it has neither."""
    return link_ends(action) or as_names(getattr(action, "nodes", ()))


def impairment_targets(
    action: Disturb | Calm, index_of: Callable[[str], int]
) -> Sequence[ImpairmentTarget]:
    """Return the link, or else the nodes, of an action whose nodes have exact names."""
    indices = [index_of(name) for name in affected_nodes(action)]
    return [frozenset(indices)] if action.between else indices


def select_nodes(known: Sequence[str] | Sky, wanted: NodeSelector, where: str) -> tuple[str, ...]:
    """Return the names in `known` that match any of the `wanted` names or patterns, in known order.

    `*` and `?` are wildcards. Matching ignores case, and for plain names also accents.

    Raises:
        ScenarioError: If a name or pattern matches no node. `where` is the scenario key to report.
    """
    if isinstance(known, Sky):
        sites = {site for pattern in as_names(wanted) for site in _sites(known, pattern, where)}
        return tuple(known.names[site] for site in sorted(sites))
    with at_key(where):
        return matching_nodes(known, as_names(wanted))


def _sites(sky: Sky, pattern: str, where: str) -> list[int]:
    """Return the sites that a name or pattern matches, skipping the shells that it cannot match."""
    prefix = re.split(r"[*?\[]", pattern.casefold())[0]
    sites: list[int] = []
    if "*" in pattern or "?" in pattern:
        candidates = [range(sky.n_satellites, sky.n_sites)]
        first = 0
        for shell in sky.shells:
            name = f"{shell.name}-".casefold()
            if name.startswith(prefix) or prefix.startswith(name):
                candidates.append(range(first, first + shell.total))
            first += shell.total
        matches = re.compile(translate(pattern.casefold())).match
        sites = [site for site in chain(*candidates) if matches(sky.names[site].casefold())]
    else:
        with suppress(NotFound):
            sites = [sky.index_of(pattern)]
    if not sites:
        error = not_found("unknown-site", "node", pattern, sky.suggested_names())
        raise ScenarioError(error.message, where)
    return sites
