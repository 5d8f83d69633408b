"""One scenario under the heap and under the full driver, for sim/outcomes/parity.py to compare."""

from collections.abc import Callable
from pathlib import Path

from sim.drivers.daemons import simulated_time
from sim.drivers.heap import discrete_event
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.outcomes.outcome import Outcome
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology


def both(scenario: Scenario, seed: int) -> tuple[Outcome, Outcome]:
    """The outcomes of a scenario under the heap and under the full driver."""
    return carried(discrete_event.run_mesh, scenario, seed), carried(
        simulated_time.run_mesh, scenario, seed
    )


def carried(carry: Callable[..., Outcome], scenario: Scenario, seed: int) -> Outcome:
    """The outcome under one driver."""
    setting = build_topology(scenario, Path())

    async def body(mesh: Mesh) -> Outcome:
        return await ScenarioRunner(scenario, setting, mesh).run_to_end()

    return carry(scenario, setting, seed, body)


def largest_gap_ns(differences_ns: list[int]) -> int:
    """Return the largest of the drivers' time differences, whatever its sign, or 0 if none."""
    return max(map(abs, differences_ns), default=0)
