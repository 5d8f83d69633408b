"""Small meshes whose passes differ from their prediction, for tests of what runs across them."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from protocols.types import MINUTE, SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.experiment import run_experiment
from sim.outcomes.outcome import Outcome
from sim.scenario.files import ScenarioFile
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology, build_topology
from sim.world import World
from tests.sim.modes.drawn_traffic import scenario_with

Windows = list[tuple[int, int]]
"""The start and end of each contact between two nodes, in seconds."""

Contacts = dict[str, Windows]
"""The contacts of a mesh of one-letter nodes. Each key names two of them."""

ERRORS: dict[str, Callable[[int, int], Windows]] = {
    "late-20": lambda begin, finish: [(begin + 20, finish)],
    "late-120": lambda begin, finish: [(begin + 120, finish)],
    "ends-5-early": lambda begin, finish: [(begin, finish - 5)],
    "ends-120-early": lambda begin, finish: [(begin, finish - 120)],
    "shifted-ahead": lambda begin, finish: [(begin - 120, finish - 120)],
    "shifted-back": lambda begin, finish: [(begin + 120, finish + 120)],
    "interrupted": lambda begin, finish: [(begin, begin + 10), (begin + 40, finish)],
}
"""What remains of a predicted pass under each error."""

CASES = [
    *((error, 150) for error in (*ERRORS, "lost")),
    ("shifted-ahead", 40),
    ("shifted-back", 40),
]
"""Errors, each with a length of passes in seconds. The short ones miss their prediction wholly."""

HARD_CASES = [("late-120", 150), ("interrupted", 150), ("lost", 40), ("shifted-ahead", 40)]
"""A few cases of different kinds, for tests that take longer."""

BREAKS = {
    "interrupted": ([(0, 600), (1_500, 1_600)], [(0, 15), (45, 600), (1_500, 1_600)]),
    "late": ([(0, 15), (20, 600)], [(0, 15), (60, 600)]),
    "ends-early": ([(0, 40), (45, 600)], [(0, 15), (45, 600)]),
}
"""Predicted and actual contacts with a gap that is unexpected, but shorter than a stream lasts."""


def passes(length_s: int, count: int = 6) -> Windows:
    """Return passes that begin every 900 s, the first at time 0."""
    return [(900 * number, 900 * number + length_s) for number in range(count)]


def with_error(windows: Windows, error: str) -> Windows:
    """Apply an error to all passes but the first. The error "lost" takes only the second."""
    first, *later = windows
    if error == "lost":
        return [first, *later[1:]]
    return [first, *(part for window in later for part in ERRORS[error](*window))]


def world_of(
    predicted: Contacts, actual: Contacts, rate_bytes: float = 1e9, ahead: str = ""
) -> World:
    """Return a world that has run for 5 s, with invariants.

    Args:
        actual: The contacts of those pairs that do not follow the prediction.
        rate_bytes: The number of bytes that each link carries in a second.
        ahead: The nodes whose clocks are a minute ahead.
    """
    scenario, setting = prepare(predicted, actual, rate_bytes, {})
    setting = replace(setting, clock_errors_ns=dict.fromkeys(ahead, MINUTE))
    world = build_world(scenario, setting, 1)
    run_to(world, 5)
    return world


def outcome_of(predicted: Contacts, actual: Contacts, *timeline: Any, **keys: Any) -> Outcome:
    """Run the actions of a timeline in the world that `world_of` describes."""
    scenario, setting = prepare(predicted, actual, 1e9, {"timeline": list(timeline), **keys})
    return run_experiment(ScenarioFile(Path("x.toml"), "-", scenario), "heap", 1, setting=setting)


def run_to(world: World, second: float) -> None:
    world.run_until(round(second * SECOND))


def prepare(
    predicted: Contacts, actual: Contacts, rate_bytes: float, keys: dict[str, Any]
) -> tuple[Scenario, Topology]:
    """Return the scenario and the topology of the world that `world_of` describes."""
    end_s = max(finish for windows in predicted.values() for _, finish in windows)
    common = {
        "epoch": "1970-01-01T00:00:00Z",
        "duration": f"{end_s}s",
        "members": sorted(set("".join(predicted))),
        "mode": "full",
        "sample_every": "1h",
        "node": {"roster": "all"},
        **keys,
    }
    scenarios = [
        scenario_with({**common, "contacts": _tables(contacts)})
        for contacts in (predicted, predicted | actual)
    ]
    settings = [build_topology(scenario, Path()) for scenario in scenarios]
    plan, truth = (
        replace(each.plan, rate_bps=np.full(len(each.plan.a), 8.0 * rate_bytes))
        for each in settings
        if each.plan is not None
    )
    return scenarios[0], replace(settings[0], plan=plan, truth=truth, predicted=plan)


def _tables(contacts: Contacts) -> list[dict[str, Any]]:
    return [
        {"between": list(pair), "from": f"{begin}s", "to": f"{finish}s"}
        for pair, windows in contacts.items()
        for begin, finish in windows
    ]
