"""Execution of one seed's random scenario, until it ends or an invariant is violated."""

import traceback
from dataclasses import dataclass, field
from pathlib import Path

from protocols.errors import MeshError
from sim.drivers.heap import discrete_event
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.fuzz.generator import generate_scenario
from sim.fuzz.pairs import capabilities_of
from sim.invariants.invariant import Violation
from sim.invariants.waivers import waivers_in
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from sim.world import World


@dataclass(slots=True)
class SeedResult:
    """The result of running one seed: any violation, and statistics of the run's coverage."""

    seed: int
    violated: str = ""
    """Name of the violated invariant, or the type and place of an exception; "" if it passed."""
    details: str = ""
    faults: dict[str, int] = field(default_factory=dict)
    reached: dict[str, int] = field(default_factory=dict)
    """Number of times that the run reached each labelled state of interest."""
    checks: int = 0
    events: int = 0
    trace_hash: str = ""
    shape: str = ""
    capabilities: tuple[str, ...] = ()
    """The capabilities that the run exercised, as named in `sim.fuzz.pairs`."""
    waivers: dict[str, int] = field(default_factory=dict)
    """Number of failed checks that each waiver excused."""
    cpu_s: float = field(default=0.0, compare=False)
    """CPU time that a campaign took for the seed, including the imports that it needed first."""


def run_seed(seed: int) -> SeedResult:
    """Generate the random scenario of a seed, run it, and return the result.

    Raises:
        MeshError: If the scenario cannot be run. The message names the seed.
    """
    generated = generate_scenario(seed)
    try:
        result = run_scenario(generated.scenario, seed)
    except MeshError as error:
        raise MeshError(error.code, f"seed {seed}: {error.message}") from error
    result.faults = dict(generated.faults)
    result.shape = generated.shape
    return result


def run_scenario(scenario: Scenario, seed: int, folder: Path = Path()) -> SeedResult:
    """Run a scenario with the heap driver, and return any violation or exception in the result.

    Raises:
        MeshError: If the scenario cannot be run.
    """
    result = SeedResult(seed)
    worlds: list[World] = []
    topology = build_topology(scenario, folder)

    async def body(mesh: Mesh) -> None:
        assert isinstance(mesh, NodeMesh)
        worlds.append(mesh.world)
        await ScenarioRunner(scenario, topology, mesh).run_to_end()

    try:
        discrete_event.run_mesh(scenario, topology, seed, body)
    except Violation as violation:
        result.violated = violation.invariant
        result.details = str(violation)
    except MeshError:
        raise
    except Exception as error:  # noqa: BLE001 - any exception in a node is a finding
        where = traceback.extract_tb(error.__traceback__)[-1]
        result.violated = f"{type(error).__name__} in {Path(where.filename).name}:{where.name}"
        result.details = f"{result.violated}, line {where.lineno}: {error}"
    for world in worlds:  # none if the mesh could not start
        result.events = world.events
        result.trace_hash = world.trace.hash
        if world.checker:
            result.checks = world.checker.checks
            reached = sorted(world.checker.reached.items())
            result.reached = {state: count for state, count in reached if count}
    result.waivers = waivers_in(result.reached)
    result.capabilities = capabilities_of(scenario, result.reached)
    return result
