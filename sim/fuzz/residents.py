"""Adds a resident program, with good and bad updates and stops, to some generated scenarios."""

from random import Random
from typing import Any

from msgspec.structs import replace

from meshd.base.units import parse_duration
from protocols.types import SECOND
from sim.faults.registry import format_seconds
from sim.scenario.actions import (
    Action,
    Pause,
    RevertResidentAction,
    StartResidentAction,
    StopResidentAction,
    UpdateResidentAction,
)
from sim.scenario.node_selection import as_names
from sim.scenario.schema import Scenario

RESIDENTS_FIRST_SEED = 140
"""The first seed of each million that may have a resident program."""

RESIDENTS_SHARE = 1 / 3
"""Probability that such a seed has one, if its scenario lists its members."""

FIRST_START_S = 5
"""Earliest time at which the program is started, in seconds after the start of the scenario."""

PROVING_MAX_S = 20
"""Longest time that a version needs to be proven, which a mesh's time to recover must cover."""

PAUSED_SHARE = 1 / 2
"""Probability that a node is paused while it tries an update that crashes."""

FLEET_CHANGES_SHARE = 2 / 3
"""Probability that a program is also taken over, reverted, or loses some of its nodes."""


def with_residents(rng: Random, scenario: Scenario) -> Scenario:
    """Return the scenario, perhaps with a program that is updated and stopped among its faults."""
    if rng.random() >= RESIDENTS_SHARE or not scenario.members or scenario.liveness is None:
        return scenario
    fleet = scenario.members[:: scenario.node.operators or 1]  # Operators take turns at the nodes.
    origin = rng.choice((fleet[0], rng.choice(fleet)))
    nodes = tuple(rng.sample(fleet, min(len(fleet), rng.randint(2, 4))))
    busy_s = parse_duration(scenario.liveness.at) / SECOND
    start_s = rng.choice((FIRST_START_S, rng.uniform(FIRST_START_S, busy_s / 3)))
    first = _version(rng, busy_s, is_good=rng.random() < 0.9)
    actions: list[Action] = [
        StartResidentAction(source=origin, on=nodes, at=format_seconds(start_s), **first)
    ]
    for _ in range(rng.randint(1, 4)):
        at = format_seconds(rng.uniform(start_s, busy_s - 1))
        if rng.random() < 0.25:
            source = rng.choice((origin, origin, rng.choice(nodes)))
            actions.append(StopResidentAction(source=source, at=at))
        else:
            canary = tuple(rng.sample(nodes, min(len(nodes), rng.choice((0, 1, 1, 2)))))
            keys = _version(rng, busy_s, is_good=rng.random() < 0.5)
            actions.append(UpdateResidentAction(source=origin, canary=canary, at=at, **keys))
    for update in [each for each in actions if isinstance(each, UpdateResidentAction)]:
        if update.behaviour == "crash" and rng.random() < PAUSED_SHARE:
            actions += _pause_in_trial(rng, update, nodes, busy_s)
    return replace(scenario, timeline=(*scenario.timeline, *actions))


def with_fleet_changes(rng: Random, scenario: Scenario) -> Scenario:
    """Return the scenario, perhaps with takeovers, reverts and nodes that leave its program."""
    start = next((a for a in scenario.timeline if isinstance(a, StartResidentAction)), None)
    if start is None or scenario.liveness is None or rng.random() >= FLEET_CHANGES_SHARE:
        return scenario
    start_s = parse_duration(start.at) / SECOND
    busy_s = parse_duration(scenario.liveness.at) / SECOND
    fleet = scenario.members[:: scenario.node.operators or 1]
    nodes = as_names(start.on)
    origins = [start.source]
    actions: list[Action] = []
    for at_s in sorted(rng.uniform(start_s, busy_s - 2) for _ in range(rng.randint(2, 4))):
        at = format_seconds(at_s)
        source = rng.choice((origins[-1], rng.choice(origins)))
        some = tuple(rng.sample(nodes, rng.randint(1, len(nodes))))
        change = rng.choice(("take over", "take over", "take out", "revert"))
        if change == "take over":  # Two that nearly coincide may arrive in either order.
            for delay_s in (0, rng.choice((0.001, 0.02, 1)))[: rng.randint(1, 2)]:
                origins.append(rng.choice(some if delay_s else fleet))
                keys = _version(rng, busy_s, is_good=rng.random() < 0.7)
                keys |= {"on": some, "take_over": True, "at": format_seconds(at_s + delay_s)}
                actions.append(StartResidentAction(source=origins[-1], **keys))
        elif change == "revert":
            actions.append(RevertResidentAction(source=source, version=1, at=at))
        else:
            actions.append(StopResidentAction(source=source, on=some[:1], at=at))
            if rng.random() < 0.5:
                later = format_seconds(rng.uniform(at_s, busy_s - 1))
                keys = _version(rng, busy_s, is_good=True)
                actions.append(UpdateResidentAction(source=source, on=some[:1], at=later, **keys))
    return replace(scenario, timeline=(*scenario.timeline, *actions))


def _pause_in_trial(
    rng: Random, update: UpdateResidentAction, nodes: tuple[str, ...], busy_s: float
) -> list[Pause]:
    """Return a pause that hides an update's crash until its proof is due, if there is time."""
    at_s = (parse_duration(update.at) + rng.random() * parse_duration(update.fails_after)) / SECOND
    length_s = parse_duration(update.healthy_after) / SECOND + rng.uniform(1, 3)
    if at_s + length_s >= busy_s:
        return []
    node = rng.choice(update.canary or nodes)
    return [Pause(nodes=(node,), at=format_seconds(at_s), lasting=format_seconds(length_s))]


def _version(rng: Random, busy_s: float, *, is_good: bool) -> dict[str, Any]:
    """Return the keys of a version. A bad one usually fails before it is proven."""
    proving_s = rng.uniform(1, min(busy_s / 8, PROVING_MAX_S))
    keys = {
        "healthy_after": format_seconds(proving_s),
        "program_bytes": rng.choice((1_000, 70_000)),
    }
    if is_good:  # Frequent heartbeats would make a long run slow.
        return keys | {"watchdog": format_seconds(rng.choice((0, 0, busy_s / 10)))}
    behaviour = rng.choice(("crash", "hang", "fill"))
    if behaviour == "fill":
        keys["folder_mb"] = rng.choice((10, 4_096))  # The larger folder fills the disk.
    return keys | {
        "behaviour": behaviour,
        "fails_after": format_seconds(proving_s * rng.choice((0.01, 0.2, 0.5, 0.5, 3))),
        "watchdog": format_seconds(proving_s / 4 if behaviour == "hang" else 0),
    }
