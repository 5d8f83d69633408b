"""Finds the faults, and the actions that end faults, which change nothing when they are due."""

from collections.abc import Callable
from typing import get_args

import numpy as np

from meshd.base.units import parse_offset
from meshd.orbits.sky import Sky
from protocols.types import Instant
from sim.faults.impairments import impairment_of
from sim.faults.overlaps import PROCESS_FAULTS, ActiveFaults
from sim.scenario.actions import (
    Action,
    Behave,
    Calm,
    ClearDisk,
    CrashAction,
    Cut,
    Destroy,
    Disturb,
    FaultAction,
    Heal,
    Kill,
    Mend,
    Outage,
    Partition,
    Reboot,
    Relieve,
    RepairGpus,
    Restart,
    Restore,
    Resume,
    Revoke,
    ShareCpu,
    Skew,
    Slow,
    Start,
    Tell,
    TemporaryAction,
    Undrain,
)
from sim.scenario.node_selection import affected_nodes, link_ends, select_nodes
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

_REMEDIES: dict[type, str] = {
    Heal: "`partition`, `outage` or `cut`",
    Mend: "`cut`",
    Restore: "`outage`",
    Calm: "`disturb`",
    Resume: "`pause`, `slow` or `share-cpu`",
    ClearDisk: "`fill-disk`",
    Relieve: "`starve`",
    RepairGpus: "`fail-gpu`",
    Behave: "`swallow` or `falsify`",
    Undrain: "`drain`",
}
"""The actions that end faults, each with the faults that it ends."""

_JUDGED = frozenset((*get_args(FaultAction), *_REMEDIES, Start, Restart)) - {Revoke}
"""The types of action that are judged. A revocation is a request, which has its own answer."""


class IneffectiveFaults:
    """Follows a run's actions, and says why one of them affects none of its nodes or links.

    Args:
        is_up: Returns whether the named node is running. One that is about to start is not.
    """

    def __init__(
        self,
        scenario: Scenario,
        topology: Topology,
        active: ActiveFaults,
        is_up: Callable[[str], bool],
    ) -> None:
        self._scenario = scenario
        self._topology = topology
        self._active = active
        self._is_up = is_up
        asleep = scenario.node.asleep
        self._asleep = set(select_nodes(topology.selectable, asleep, "") if asleep else ())
        self._destroyed: set[str] = set()

    def on_action(self, action: Action) -> None:
        """Follow an action that a driver has performed."""
        if isinstance(action, Start | Restart):
            self._asleep.difference_update(affected_nodes(action))
        elif isinstance(action, Destroy):
            self._destroyed.update(affected_nodes(action))

    def reason(self, action: Action, now: Instant) -> str:
        """Return why an action on named nodes would do nothing now, or "" if it may act."""
        if type(action) not in _JUDGED:
            return ""
        if type(action) in _REMEDIES:
            return "" if self._active.is_ended_by(action) else self._nothing_to_end(action)
        if reason := self._state_of_nodes(action):
            return reason
        if not isinstance(action, TemporaryAction):
            return ""
        if self._active.is_repeat(action):
            return "the same fault was already in force, without an end"
        is_instant = action.lasting and not parse_offset(action.lasting)
        if is_instant and not isinstance(action, CrashAction | Reboot | Skew):
            return "its `for` is 0 s"
        if _is_neutral(action) and not self._active.targets_for(type(action.undo())):
            return "its values are those of a healthy node or link"
        if isinstance(action, Partition | Outage | Cut | Disturb):
            return self._lack_of_links(action, now)
        return ""

    def _nothing_to_end(self, action: Action) -> str:
        """Say what an action would have ended, with a hint if `calm` confuses nodes and links."""
        reason = f"it found no {_REMEDIES[type(action)]} to end"
        for target in self._active.targets_for(Calm) if isinstance(action, Calm) else ():
            if not set(target).isdisjoint(affected_nodes(action)):
                key = "between" if len(target) == 2 else "nodes"
                return f"{reason}: repeat the target of `disturb`, {key}={list(target)}"
        return reason

    def _state_of_nodes(self, action: Action) -> str:
        """Return the state that makes all of an action's nodes immune to it, or ""."""
        names = affected_nodes(action)
        if not names:
            return "it selected no node" if isinstance(action, Restart) else ""
        if self._destroyed.issuperset(names):
            return "its nodes were destroyed"
        is_crashed = self._active.is_crashed
        if isinstance(action, Start | Restart):
            if all(self._is_up(name) and not is_crashed(name) for name in names):
                return "its nodes were running: to restart one, use `kill` with `for`"
        elif isinstance(action, (Tell, *PROCESS_FAULTS)):
            # `ActiveFaults` reports a crash that keeps a fault from lasting for its duration.
            is_reported = not isinstance(action, Tell) and action.lasting
            if all(self._is_asleep(n) or (is_crashed(n) and not is_reported) for n in names):
                return "its nodes were down"
        elif isinstance(action, Kill) and not action.lasting and all(map(self._is_asleep, names)):
            return "its nodes were asleep"
        return ""

    def _is_asleep(self, name: str) -> bool:
        return name in self._asleep and not self._is_up(name)

    def _lack_of_links(self, fault: Partition | Outage | Cut | Disturb, now: Instant) -> str:
        """Say why a fault of links meets no link while it lasts, or return "" if it may."""
        topology = self._topology
        names = set(affected_nodes(fault))
        known = topology.selectable
        count = known.n_sites if isinstance(known, Sky) else len(known)
        if topology.true_sky:
            return ""  # Later versions of the sky may add nodes and contacts.
        if isinstance(fault, Partition) and len(names) == count:
            return "it names every node: name only those of one side"
        if topology.is_lazy or self._scenario.truth:
            return ""  # No plan has the true contacts.
        ends = link_ends(fault)
        if ends and not topology.may_link(ends[0], ends[1], self._scenario.end):
            return ""  # The schedule has warned of this.
        # A link is affected if the fault names this many of its ends.
        named_ends = (2,) if ends else (1,) if isinstance(fault, Partition) else (1, 2)
        if any((a in names) + (b in names) in named_ends for a, b, _ in topology.cables):
            return ""
        if (plan := topology.plan) is not None:
            finish = now + parse_offset(fault.lasting) if fault.lasting else plan.end
            rows = (plan.begin <= finish) & (plan.finish > now)
            sites = [plan.index_of(name) for name in sorted(names.intersection(plan.names))]
            counts = np.isin([plan.a[rows], plan.b[rows]], sites).sum(axis=0)
            if finish > plan.end or np.isin(counts, named_ends).any():
                return ""
        return "it meets no cable or contact while it lasts"


def _is_neutral(fault: TemporaryAction) -> bool:
    """Return whether a fault's values describe normal operation."""
    match fault:
        case Skew():
            return not parse_offset(fault.by) and not round(fault.drift_ppm)
        case Slow():
            return not parse_offset(fault.lag) and fault.speed == 1
        case ShareCpu():
            return not parse_offset(fault.cost)
        case Disturb():
            return impairment_of(fault) == impairment_of(Disturb())
    return False
