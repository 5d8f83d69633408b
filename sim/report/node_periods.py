"""Finds the periods in which the nodes of a finished run had a fault or a ground pass."""

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from protocols.types import Instant
from sim.outcomes.outcome import Outcome, TimelineEvent

CRASHES = ("kill", "destroy", "wipe", "rollback", "restore-backup")
"""The faults during which a node is down."""

_ENDED_BY = {
    **dict.fromkeys(CRASHES, ("restart", "start")),
    **dict.fromkeys(("pause", "slow", "share-cpu"), ("resume", "reboot", *CRASHES)),
    **dict.fromkeys(("swallow", "falsify"), ("behave",)),
    "drain": ("undrain", "reboot", *CRASHES),
    "outage": ("restore", "heal"),
    "cut": ("mend", "heal"),
    "partition": ("heal",),
    "disturb": ("calm",),
    "fill-disk": ("clear-disk",),
    "starve": ("relieve",),
    "fail-gpu": ("repair-gpus",),
}
"""The actions that end each lasting fault. A timeline does not show which `skew` ends another."""


class NodePeriod(NamedTuple):
    """A fault or a pass of one node."""

    begin: Instant
    finish: Instant
    name: str
    """The action that began the fault, or the site at the other end of the pass."""


def actions_at(node: str, actions: Iterable[TimelineEvent]) -> list[TimelineEvent]:
    """Return the actions that name a node, or which end the faults of all nodes."""
    return [
        each
        for each in actions
        if node in each.nodes or (not each.nodes and each.what in ("heal", "recover"))
    ]


def fault_periods(actions: Iterable[TimelineEvent], finish: Instant) -> list[NodePeriod]:
    """Return the lasting faults among the actions at one node. Open ones last until `finish`."""
    periods = []
    active: list[TimelineEvent] = []
    for action in actions:
        periods += [NodePeriod(f.at, action.at, f.what) for f in active if _ends(action, f)]
        active = [fault for fault in active if not _ends(action, fault)]
        if action.what in _ENDED_BY:
            active.append(action)
    return sorted(periods + [NodePeriod(fault.at, finish, fault.what) for fault in active])


def _ends(action: TimelineEvent, fault: TimelineEvent) -> bool:
    if fault.what == "destroy" or action.what not in ("recover", *_ENDED_BY[fault.what]):
        return False
    if action.what == "heal" and action.nodes:
        return fault.what == "partition" and set(action.nodes) == set(fault.nodes)
    if action.what in ("mend", "calm") and len(action.nodes) == len(fault.nodes) == 2:
        return set(action.nodes) == set(fault.nodes)
    return True


def pass_periods(
    node: str, plan: ContactPlan | None, outcome: Outcome, *, is_listed: bool = False
) -> list[NodePeriod]:
    """Return a node's contacts between a satellite and a station during a run, in time order.

    Args:
        is_listed: Whether the scenario lists its contacts. It then has no stations, so every
            contact counts as a pass, unless it lasts for the whole run.
    """
    if plan is None or node not in plan.names:
        return []
    site = plan.names.index(node)
    is_ground = np.array(plan.kinds) == "ground"
    rows = np.flatnonzero((plan.a == site) | (plan.b == site))
    running = frozenset(outcome.nodes)
    by_peer: dict[str, list[NodePeriod]] = {}
    if is_listed:
        is_pass = (plan.begin[rows] > outcome.start) | (plan.finish[rows] < outcome.finish)
    else:
        is_pass = is_ground[plan.a[rows]] != is_ground[plan.b[rows]]
    for row in rows[is_pass]:
        peer = plan.names[plan.a[row] + plan.b[row] - site]
        begin = max(int(plan.begin[row]), outcome.start)
        finish = min(int(plan.finish[row]), outcome.finish)
        if begin < finish and peer in running:
            passes = by_peer.setdefault(peer, [])
            if passes and passes[-1].finish == begin:  # A contact has one row for each data rate.
                begin = passes.pop().begin
            passes.append(NodePeriod(begin, finish, peer))
    return sorted(each for passes in by_peer.values() for each in passes)
