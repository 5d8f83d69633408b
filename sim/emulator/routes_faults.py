"""The effect of a scenario's timeline on the emulator's links: which are down, which impaired."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import NamedTuple

from meshd.orbits.sky import parse_duration
from protocols.types import Duration, Instant
from sim.engine.medium import ImpairmentTarget, impairment_between
from sim.faults.overlaps import effective_steps
from sim.scenario.actions import (
    Action,
    Calm,
    Cut,
    Destroy,
    Disturb,
    Heal,
    Kill,
    Mend,
    Outage,
    Partition,
    Recover,
    Restart,
    Restore,
)
from sim.scenario.actions.faults import HealPartition
from sim.scenario.errors import ScenarioError
from sim.scenario.node_selection import affected_nodes, impairment_targets
from sim.scenario.schedule import HOLDER, schedule_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

SUPPORTED_ACTIONS = (
    *(Outage, Restore, Cut, Mend, Partition, Heal),
    *(Kill, Restart, Destroy, Disturb, Calm, Recover),
)
"""The timeline actions that the emulator performs. They act on links, never on programs."""

_UNSUPPORTED_KEYS = (
    *("one_way", "warning", "torn"),
    *("burst", "duplicate", "reorder", "corrupt", "replay", "outbox_bytes"),
)
"""The keys of supported actions that have no effect in the emulator, and are therefore refused."""


class Disturbance(NamedTuple):
    """The impairment that a `disturb` action puts on one link, or on all links of a site."""

    loss: float = 0.0
    delay_ns: Duration = 0
    rate_share: float = 1.0
    rate_bps_max: float = inf

    def remaining_bps(self, rate_bps: float) -> float:
        """Return the data rate that remains of a link's `rate_bps`."""
        return min(rate_bps * self.rate_share, self.rate_bps_max)


CALM = Disturbance()
"""The state of a link that nothing disturbs."""


@dataclass(frozen=True, slots=True, eq=False)
class LinkFaults:
    """The faults that are in force between two actions of the timeline, by site index."""

    absent: frozenset[int] = frozenset()
    """The sites that never return: those destroyed, and those outside the scenario's subset."""
    killed: frozenset[int] = frozenset()
    isolated: frozenset[int] = frozenset()
    """The sites in an outage."""
    partitions: frozenset[frozenset[int]] = frozenset()
    """The sites on one side of each partition."""
    cuts: frozenset[tuple[int, int]] = frozenset()
    """The links that are cut, each with the lower site first."""
    disturbed: Mapping[ImpairmentTarget, Disturbance] = field(default_factory=dict)

    @property
    def down(self) -> frozenset[int]:
        """The sites that have no links at all."""
        return self.absent | self.killed | self.isolated

    def stops(self, sender: int, receiver: int) -> bool:
        """Return whether a fault has taken a link down. With one site twice, it is its own link."""
        if any(
            sender in each or receiver in each for each in (self.absent, self.killed, self.isolated)
        ):
            return True
        is_cut = (min(sender, receiver), max(sender, receiver)) in self.cuts
        return is_cut or any((sender in each) != (receiver in each) for each in self.partitions)

    def disturbance_of(self, sender: int, receiver: int) -> Disturbance:
        """Return the impairment of one direction of a link."""
        return impairment_between(self.disturbed, sender, receiver) or CALM

    def after(self, action: Action, index_of: Callable[[str], int]) -> LinkFaults:
        """Return the faults that are in force after an action whose nodes have exact names."""
        sites = frozenset(map(index_of, affected_nodes(action)))
        match action:
            case Outage():
                return replace(self, isolated=self.isolated | sites)
            case Restore():
                return replace(self, isolated=self.isolated - sites)
            case Kill():
                return replace(self, killed=self.killed | sites)
            case Restart():
                return replace(self, killed=self.killed - sites)
            case Destroy():
                return replace(self, absent=self.absent | sites)
            case Cut():
                return replace(self, cuts=self.cuts | {(min(sites), max(sites))})
            case Mend():
                return replace(self, cuts=self.cuts - {(min(sites), max(sites))})
            case Partition():
                return replace(self, partitions=self.partitions | {sites})
            case HealPartition():
                return replace(self, partitions=self.partitions - {sites})
            case Heal():
                return LinkFaults(self.absent, self.killed, disturbed=self.disturbed)
        return self._after_impairment(action, index_of)

    def _after_impairment(self, action: Action, index_of: Callable[[str], int]) -> LinkFaults:
        """Do what `after` does, for the actions that begin or end a disturbance."""
        match action:
            case Disturb():
                delay_ns = parse_duration(action.delay)
                new = Disturbance(action.loss, delay_ns, action.rate, action.rate_bps or inf)
                added = dict.fromkeys(impairment_targets(action, index_of), new)
                return replace(self, disturbed={**self.disturbed, **added})
            case Calm():
                ended = set(impairment_targets(action, index_of))
                kept = {key: each for key, each in self.disturbed.items() if key not in ended}
                return replace(self, disturbed=kept)
        return LinkFaults(self.absent) if isinstance(action, Recover) else self


def faults_over_time(
    scenario: Scenario, topology: Topology, seed: int, index_of: Callable[[str], int]
) -> dict[Instant, LinkFaults]:
    """Return the faults in force from the start, and from each instant at which they change.

    Raises:
        ScenarioError: If the timeline names an unknown node, or has an action or a key that the
            emulator does not support.
    """
    for number, action in enumerate(scenario.timeline):
        _check_supported(action, f"timeline[{number}]")
    planned = topology.plan.names if topology.plan else ()
    faults = LinkFaults(frozenset(map(index_of, set(planned) - set(topology.names))))
    history = {scenario.start: faults}
    for step in effective_steps(schedule_of(scenario, topology, seed)):
        faults = history[step.at] = faults.after(step.action, index_of)
    return history


def _check_supported(action: Action, where: str) -> None:
    if not isinstance(action, SUPPORTED_ACTIONS):
        known = ", ".join(str(each.__struct_config__.tag) for each in SUPPORTED_ACTIONS)
        raise ScenarioError(f"the emulator performs only these actions: {known}", f"{where}.do")
    if getattr(action, "nodes", None) == HOLDER:
        raise ScenarioError("the emulator runs no shards: name the nodes", f"{where}.nodes")
    for key in _UNSUPPORTED_KEYS:
        if getattr(action, key, None):
            raise ScenarioError(f"the emulator does not model {key}: remove it", f"{where}.{key}")
