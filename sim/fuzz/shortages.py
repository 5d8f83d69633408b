"""Adds a lack of memory or tasks to some of the swarm's scenarios."""

import dataclasses
from collections import Counter
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import SHORTAGE_FAULTS, SHORTAGES_SHARE, FaultScope
from sim.fuzz.sick_disks import FIRST_ONSET_S, aimed_scopes
from sim.scenario.schema import Scenario


def with_shortages(rng: Random, scenario: Scenario, faults: Counter[str]) -> Scenario:
    """Return the scenario, perhaps with up to three shortages, which are counted in `faults`."""
    members = tuple(name for name in scenario.members if name not in scenario.node.asleep)
    if rng.random() >= SHORTAGES_SHARE or scenario.liveness is None or not members:
        return scenario
    finish_s = parse_duration(scenario.liveness.at) / SECOND - 1
    scopes = [
        FaultScope(members, (), FIRST_ONSET_S, finish_s),
        *(dataclasses.replace(scope, names=members) for scope in aimed_scopes(scenario, finish_s)),
    ]
    kinds = rng.choices(list(SHORTAGE_FAULTS), k=rng.randint(1, 3))
    actions = [
        each for kind in kinds for each in SHORTAGE_FAULTS[kind].draw(rng, rng.choice(scopes))
    ]
    faults.update(kinds)
    method = f"{scenario.method} Shortages: {', '.join(kinds)}."
    return replace(scenario, method=method, timeline=(*scenario.timeline, *actions))
