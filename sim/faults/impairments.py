"""Applies the actions `disturb` and `calm` to the medium that the drivers of a mesh share."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from meshd.orbits.sky import parse_duration
from sim.engine.medium import Impairment, Medium
from sim.scenario.actions import Action, Calm, Disturb, Recover
from sim.scenario.node_selection import affected_nodes, impairment_targets


def change_impairments(
    medium: Medium, action: Disturb | Calm, index_of: Callable[[str], int]
) -> None:
    """Replace or remove the impairment of an action's link, or that of each of its nodes."""
    for target in impairment_targets(action, index_of):
        if isinstance(action, Calm):
            medium.impairments.pop(target, None)
            continue
        medium.impairments[target] = Impairment(
            loss=action.loss,
            burst=action.burst,
            duplicate=action.duplicate,
            reorder=action.reorder,
            corrupt=action.corrupt,
            replay=action.replay,
            delay_ns=parse_duration(action.delay),
            rate=action.rate,
            rate_bps_max=action.rate_bps or inf,
            outbox_bytes=action.outbox_bytes,
        )


class DisturbedTargets:
    """Tracks the disturbed nodes and links, to warn of a `calm` that names the wrong kind."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._targets: set[frozenset[str]] = set()
        """The name of each disturbed node, and the two names of each disturbed link."""

    def on_action(self, action: Action) -> None:
        """Follow an action whose nodes have exact names."""
        if isinstance(action, Recover):
            self._targets.clear()
        if not isinstance(action, Disturb | Calm):
            return
        names = frozenset(affected_nodes(action))
        targets = {names} if action.between else {frozenset([name]) for name in names}
        if isinstance(action, Disturb):
            self._targets |= targets
        elif targets & self._targets:
            self._targets -= targets
        else:
            key = "nodes" if action.between else "between"
            for other in sorted(map(sorted, self._targets)):
                if names.issuperset(other) if action.between else names.intersection(other):
                    self._warn(f"`calm` did nothing: repeat the target of `disturb`, {key}={other}")
