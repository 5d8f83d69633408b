"""Small scenarios in which all nodes use a service with guardians, under partitions and lost disks.

Only a minority of the guardians can lose its disks, so every promise must hold without a waiver.
"""

from collections import Counter
from itertools import combinations, pairwise
from random import Random
from typing import Literal

from msgspec.structs import replace

from meshd.base.mesh_tables import Cable
from sim.faults.registry import FAULTS, FaultScope, format_seconds
from sim.fuzz.recovery_time import RECOVERY_S
from sim.fuzz.topologies import RandomTopology, generate_lattice_topology
from sim.scenario.actions import (
    Action,
    AskServiceAction,
    Destroy,
    Serve,
    ShowServiceAction,
    StopServiceAction,
    Wipe,
)
from sim.scenario.schema import LinkRules, Liveness, NodeRules, Scenario

LEDGER_SEEDS = range(6_000_000, 7_000_000)
"""The seeds that have these scenarios."""

LEDGER_SOMETIMES = (
    "a guardian took over a service",
    "a guardian stored a state in a row",
    "a guardian stored a state as a blob",
    "a request to a service had an unknown outcome",
    "a service rejected a request",
    "a service rejected an update",
    "the program of a service was killed",
    "an updated program took a turn",
    "a sealed id was repeated",
)
"""The states that a long campaign of these seeds must reach."""

STARTED_S = 8
"""Time at which the service is started, in seconds after the start of the scenario."""

FAULTS_END_S = 60
"""Time at which all faults have ended, in seconds after the start."""

LATTICE_SHARE = 1 / 8
"""Probability that the mesh is part of a lattice, and not a few cabled nodes."""

PARTITIONS = ("partition", "asymmetric partition", "isolate one", "pointing loss")
"""The kinds of fault of which every scenario has at least one."""

OTHER_FAULTS = (
    *("crash", "several die", "crash during recovery", "pause", "EIO", "ENOSPC", "skew"),
    *("loss", "duplicate", "reorder", "replay", "delay spike"),
)
"""The other temporary faults that a scenario may have."""


def ledger_scenario(rng: Random, name: str, faults: Counter[str]) -> Scenario:
    """Generate a mesh with one service, its requests, and faults that are counted in `faults`."""
    end_s = FAULTS_END_S + RECOVERY_S
    is_lattice = rng.random() < LATTICE_SHARE
    mesh = generate_lattice_topology(rng, FAULTS_END_S, end_s) if is_lattice else _cabled(rng)
    stations = tuple(mesh.fields.get("stations", ()))
    scope = FaultScope(mesh.members, mesh.edges, STARTED_S + 2, FAULTS_END_S - 1, stations)
    sizes: tuple[Literal[3, 5], ...] = (3, 5)
    guardians: Literal[3, 5] = rng.choice(sizes) if len(mesh.members) - len(stations) >= 5 else 3
    timeline = _workload(rng, mesh, guardians) + _lost_disks(rng, mesh, guardians // 2, faults)
    kinds = rng.choices(PARTITIONS, k=rng.randint(1, 3))
    for kind in kinds + rng.sample(OTHER_FAULTS, rng.randint(0, 3)):
        timeline += FAULTS[kind].draw(rng, scope)
        faults[kind] += 1
    return Scenario(
        name=name,
        question="Does a service with guardians apply each request once, whatever fails?",
        method=f"A {mesh.shape} of {len(mesh.members)}; {', '.join(sorted(faults))}.",
        expectation="The answers are linearizable, and the service takes all its turns.",
        duration=f"{end_s}s",
        link=LinkRules(isl=mesh.isl, lost_frames="dropped"),
        node=NodeRules(commit=f"{rng.choice((0, 0, 10, 80))}ms", whole=mesh.whole),
        timeline=tuple(timeline),
        liveness=Liveness(f"{FAULTS_END_S}s", f"{RECOVERY_S}s"),
        sample_every=f"{end_s}s",
        **mesh.fields,
    )


def _cabled(rng: Random) -> RandomTopology:
    members = tuple(f"n{number}" for number in range(rng.randint(3, 6)))
    shape = rng.choice(("ring", "clique"))
    edges = tuple(pairwise((*members, members[0])) if shape == "ring" else combinations(members, 2))
    fields = {"members": members, "cables": tuple(map(Cable, edges))}
    return RandomTopology(shape, members, edges, fields)


def _workload(rng: Random, mesh: RandomTopology, guardians: Literal[3, 5]) -> list[Action]:
    """Generate a service whose turns outlast the faults, and requests that are often repeated."""
    requests = rng.randint(8, 20)
    every_s = rng.choice((2, 5))
    serve = Serve(
        source=rng.choice(mesh.members),
        at=format_seconds(STARTED_S),
        guardians=guardians,
        turns=requests + FAULTS_END_S // every_s,
        every=f"{every_s}s",
        estimate_s=rng.choice((0.05, 0.3, 1.0)),
        state_bytes=rng.choice((64, 64, 40_000)),
    )
    actions: list[Action] = [serve]
    for number in range(requests):
        at_s = rng.uniform(STARTED_S, FAULTS_END_S)
        for source in rng.choices(mesh.members, k=rng.randint(1, 3)):
            ask = AskServiceAction(source=source, id=f"r{number}", at=format_seconds(at_s))
            actions.append(replace(ask, wait=rng.choice(("1s", "10s", "30s"))))
            at_s += rng.uniform(0, rng.choice((0.1, 15)))
    for source in rng.choices(mesh.members, k=4):
        actions.append(ShowServiceAction(source=source, at=_time_from(rng, STARTED_S)))
    if rng.random() < 0.3:
        actions.append(StopServiceAction(source=rng.choice(mesh.members), at=_time_from(rng, 30)))
    return actions


def _lost_disks(rng: Random, mesh: RandomTopology, most: int, faults: Counter[str]) -> list[Action]:
    """Generate the loss of up to `most` disks. The nodes that remain stay connected."""
    names = rng.sample(mesh.members, most if rng.random() < 0.8 else 0)
    actions: list[Action] = []
    for name in names:
        at = _time_from(rng, STARTED_S + 6)
        is_spare = mesh.is_connected_without({name}) and mesh.is_connected_without({*names})
        if is_spare and rng.random() < 0.5:
            actions.append(Destroy(nodes=(name,), at=at))
        else:
            actions.append(Wipe(nodes=(name,), at=at, lasting=format_seconds(rng.uniform(0.2, 4))))
        faults["lost disk"] += 1
    return actions


def _time_from(rng: Random, earliest_s: float) -> str:
    return format_seconds(rng.uniform(earliest_s, FAULTS_END_S - 5))
