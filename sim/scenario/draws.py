"""What a seed draws of a scenario: its start, the pairs of a flow, and the plane that fails.

Each draw has a stream of its own, so that asking for one more changes no other.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import msgspec

from meshd.sky import format_time, parse_duration
from protocols.types import SECOND
from sim.engine.random_streams import random_stream
from sim.scenario.actions import Disturb, Serve, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import NodePair, Scenario
from sim.scenario.topology import Topology

DRAWN_PLANE = "drawn-plane"
"""As `nodes`: all satellites of one orbital plane, the same one throughout a run."""

SEEDS_CHANGE_NOTHING = (
    "all seeds have the same sky, pairs and faults, so intervals over them say nothing; have the "
    f'seed draw the start (epoch_within), the pairs (drawn_pairs) or a plane ("{DRAWN_PLANE}")'
)


def with_drawn_epoch(scenario: Scenario, seed: int) -> Scenario:
    """The scenario with the start that this seed gives it, and nothing of it left to draw."""
    if not scenario.epoch_within:
        return scenario
    seconds = max(1, parse_duration(scenario.epoch_within) // SECOND)
    start = scenario.start + random_stream(seed, "epoch").randrange(seconds) * SECOND
    return msgspec.structs.replace(scenario, epoch=format_time(start), epoch_within="")


def drawn_pairs(rng: Random, stations: Sequence[str], count: int, where: str) -> list[NodePair]:
    """So many pairs, no two of the same stations. Raises ScenarioError if there are fewer."""
    most = len(stations) * (len(stations) - 1) // 2
    if count > most:
        raise ScenarioError(f"{len(stations)} stations make {most} pairs, not {count}", where)
    pairs: dict[frozenset[str], NodePair] = {}
    while len(pairs) < count:
        a, b = rng.sample(stations, 2)
        pairs.setdefault(frozenset((a, b)), (a, b))
    return list(pairs.values())


def drawn_plane(topology: Topology, seed: int, where: str) -> tuple[str, ...]:
    """The nodes of one plane, of all planes that have any. Raises ScenarioError without planes."""
    sky = topology.sky
    running = frozenset(topology.names)
    planes = []
    first = 0
    for shell in sky.shells if sky else ():
        for _ in range(shell.planes):
            names = sky.names[first : first + shell.slots] if sky else ()
            planes.append(tuple(name for name in names if name in running))
            first += shell.slots
    if not any(planes):
        message = f"{DRAWN_PLANE} needs a `constellation`; else name the nodes, or give a pattern"
        raise ScenarioError(message, where)
    return random_stream(seed, "plane").choice([plane for plane in planes if plane])


def do_seeds_matter(scenario: Scenario) -> bool:
    """False where all seeds have the same sky, traffic and faults, and no jobs or script.

    They then differ in the ids of nodes, and so in which end of a link dials.
    """
    is_drawn = (
        isinstance(action, Disturb | Submit | Serve) or getattr(action, "nodes", "") == DRAWN_PLANE
        for action in scenario.timeline
    )
    return bool(
        scenario.epoch_within
        or scenario.link.loss
        or scenario.jobs
        or scenario.script
        or not scenario.packets
        or any(not flow.pairs for flow in scenario.packets)
        or any(is_drawn)
    )
