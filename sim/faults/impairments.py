"""Applies the actions `disturb` and `calm` to the medium that the drivers of a mesh share."""

from collections.abc import Callable
from math import inf

from meshd.orbits.sky import parse_duration
from sim.engine.medium import Impairment, Medium
from sim.scenario.actions import Calm, Disturb
from sim.scenario.node_selection import impairment_targets


def change_impairments(
    medium: Medium, action: Disturb | Calm, index_of: Callable[[str], int]
) -> None:
    """Replace or remove the impairment of an action's link, or that of each of its nodes."""
    for target in impairment_targets(action, index_of):
        if isinstance(action, Calm):
            medium.impairments.pop(target, None)
        else:
            medium.impairments[target] = impairment_of(action)


def impairment_of(action: Disturb) -> Impairment:
    """Return the impairment that a fault gives to its links."""
    return Impairment(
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
