"""Sample scenarios for the emulator, and route planners that are built from them."""

from pathlib import Path
from typing import Any

import msgspec

from protocols.types import SECOND
from sim.emulator.routes import RoutePlanner
from sim.emulator.schedule import Route
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology

CITIES = ("London", "Sydney")
IRIDIUM = {"constellation": "iridium", "stations": CITIES}
LATTICE = {"constellation": "starlink-1", "stations": CITIES, "link": {"isl": "lattice"}}
DIAMOND = {
    "members": ["a", "b", "c", "d"],
    "cables": [
        {"between": list(ends), "light": light}
        for ends, light in (("ab", "1ms"), ("bd", "2ms"), ("ac", "5ms"), ("cd", "5ms"))
    ],
}
"""Two paths from a to d: one of 3 ms through b, and one of 10 ms through c."""


def scenario_of(keys: dict[str, Any]) -> Scenario:
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "routes")
    return msgspec.convert({**texts, "duration": "1s", **keys}, Scenario)


def planner_of(base: dict[str, Any], folder: Path = Path(), **keys: Any) -> RoutePlanner:
    scenario = scenario_of(base | keys)
    return RoutePlanner.from_scenario(scenario, build_topology(scenario, folder), 1)


def route_at(planner: RoutePlanner, source: str, target: str, at_s: float = 0) -> Route:
    at = round(at_s * SECOND)
    (route,) = planner.routes([(planner.index_of(source), planner.index_of(target))], at, at + 1)
    return route
