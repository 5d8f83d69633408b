"""The parts of a scenario that the seed randomises: start time, station pairs and failing plane.

Each choice uses its own random stream, so that adding one choice does not change the others.
"""

from collections.abc import Sequence
from random import Random

import msgspec

from meshd.base.mesh_tables import NodePair
from meshd.orbits.sky import format_time, parse_duration
from protocols.types import SECOND
from sim.engine.random_streams import random_stream
from sim.scenario.actions import Disturb, Serve, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

DRAWN_PLANE = "drawn-plane"
"""A special value of `nodes` that selects all satellites of one random orbital plane.

The plane is the same for all actions of a run.
"""

SEEDS_CHANGE_NOTHING = (
    "all seeds have the same sky, pairs and faults, so confidence intervals over seeds are "
    "meaningless; randomise the start time (epoch_within), the pairs (drawn_pairs) or the failing "
    f'plane ("{DRAWN_PLANE}")'
)
"""The warning for a sweep whose scenario gives essentially the same run for every seed."""


def with_drawn_epoch(scenario: Scenario, seed: int) -> Scenario:
    """Return the scenario with a random start time within `epoch_within`, chosen by the seed.

    The result has `epoch_within` cleared, so a second call changes nothing.
    """
    if not scenario.epoch_within:
        return scenario
    seconds = max(1, parse_duration(scenario.epoch_within) // SECOND)
    start = scenario.start + random_stream(seed, "epoch").randrange(seconds) * SECOND
    return msgspec.structs.replace(scenario, epoch=format_time(start), epoch_within="")


def drawn_pairs(rng: Random, stations: Sequence[str], count: int, where: str) -> list[NodePair]:
    """Sample `count` pairs of stations, no two of which consist of the same two stations.

    Raises:
        ScenarioError: If the stations form fewer pairs. `where` is the scenario key to report.
    """
    most = len(stations) * (len(stations) - 1) // 2
    if count > most:
        message = f"cannot choose {count} pairs: {len(stations)} stations form only {most}"
        raise ScenarioError(message, where)
    pairs: dict[frozenset[str], NodePair] = {}
    while len(pairs) < count:
        a, b = rng.sample(stations, 2)
        pairs.setdefault(frozenset((a, b)), (a, b))
    return list(pairs.values())


def drawn_plane(topology: Topology, seed: int, where: str) -> tuple[str, ...]:
    """Return the node names of one random orbital plane, among the planes that have nodes.

    Raises:
        ScenarioError: If the topology has no planes. `where` is the scenario key to report.
    """
    sky = topology.sky
    running = frozenset(topology.names)
    planes = []
    first = 0
    for shell in sky.shells if sky else ():
        for _ in range(shell.planes):
            names = sky.names[first : first + shell.slots] if sky else ()
            planes.append(tuple(name for name in names if topology.is_lazy or name in running))
            first += shell.slots
    if not any(planes):
        message = (
            f"{DRAWN_PLANE} needs a `constellation`; without one, give node names or a pattern"
        )
        raise ScenarioError(message, where)
    return random_stream(seed, "plane").choice([plane for plane in planes if plane])


def do_seeds_matter(scenario: Scenario) -> bool:
    """Return whether different seeds give substantially different runs of the scenario.

    The result is False if all seeds have the same constellation, traffic and faults, and there are
    no jobs and no script. Such runs differ only in their node ids, which decide which end of a link
    dials.
    """
    is_drawn = (
        isinstance(action, Disturb | Submit | Serve) or getattr(action, "nodes", "") == DRAWN_PLANE
        for action in scenario.timeline
    )
    return bool(
        scenario.epoch_within
        or scenario.link.loss
        or scenario.link.access
        or (scenario.truth and scenario.truth.is_random)
        or scenario.laser_failures
        or scenario.jobs
        or scenario.script
        or not scenario.packets
        or any(not flow.pairs for flow in scenario.packets)
        or any(flow.arrivals == "poisson" for flow in scenario.packets)
        or any(flow.arrivals == "poisson" for flow in scenario.letters)
        or any(is_drawn)
    )
