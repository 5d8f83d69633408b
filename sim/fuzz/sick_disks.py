"""Adds full, locked and hanging disks to some of the swarm's scenarios."""

from collections import Counter
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import SICK_DISK_FAULTS, SICK_DISKS_SHARE, FaultScope
from sim.scenario.actions import Action, Serve, Submit
from sim.scenario.schema import Scenario

FIRST_ONSET_S = 10
"""Earliest time at which a disk falls sick, in seconds after the start of the scenario."""

AIMED_SHARE = 2 / 3
"""Probability that a fault strikes the origin or the sink of some work, soon after it begins."""

AIMED_WITHIN_S = 3
"""Time after the beginning of that work within which such a fault begins."""


def with_sick_disks(rng: Random, scenario: Scenario, faults: Counter[str]) -> Scenario:
    """Return the scenario, perhaps with up to three sick disks, which are counted in `faults`."""
    if rng.random() >= SICK_DISKS_SHARE or scenario.liveness is None:
        return scenario
    finish_s = parse_duration(scenario.liveness.at) / SECOND - 1
    aimed = aimed_scopes(scenario, finish_s)
    members = tuple(name for name in scenario.members if name not in scenario.node.asleep)
    anywhere = [FaultScope(members, (), FIRST_ONSET_S, finish_s)] if members else aimed
    if not anywhere:
        return scenario
    kinds = rng.choices(list(SICK_DISK_FAULTS), k=rng.randint(1, 3))
    actions: list[Action] = []
    for kind in kinds:
        scope = rng.choice(aimed if aimed and rng.random() < AIMED_SHARE else anywhere)
        actions += SICK_DISK_FAULTS[kind].draw(rng, scope)
    faults.update(kinds)
    method = f"{scenario.method} Sick disks: {', '.join(kinds)}."
    return replace(scenario, method=method, timeline=(*scenario.timeline, *actions))


def aimed_scopes(scenario: Scenario, finish_s: float) -> list[FaultScope]:
    """Return a scope for each job and service: the nodes at its ends, in its first seconds."""
    scopes = []
    for work in (*scenario.jobs, *scenario.timeline):
        if isinstance(work, Submit | Serve):
            ends = (work.source, work.sink) if isinstance(work, Submit) else (work.source,)
            names = tuple(name for name in ends if name not in scenario.node.asleep)
            begin_s = max(FIRST_ONSET_S, parse_duration(work.at) / SECOND)
            if names and begin_s + AIMED_WITHIN_S < finish_s:
                scopes.append(FaultScope(names, (), begin_s, finish_s, onset_s=AIMED_WITHIN_S))
    return scopes
