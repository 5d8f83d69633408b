"""The history of a scenario that may fail, from a run that no invariant interrupts."""

from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from sim.drivers.heap import discrete_event
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.history.entries import History
from sim.invariants.invariant import Violation
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology


def history_of_run(scenario: Scenario, seed: int, folder: Path = Path()) -> History:
    """Run a scenario without the nodes' invariants, and return the history of its clients.

    The programs that use streams and models always check what they receive. If one of them ends
    the run, the history ends there too.

    Raises:
        MeshError: If the scenario cannot be run.
    """
    unchecked = replace(scenario, invariants=False)
    topology = build_topology(unchecked, folder)
    meshes: list[NodeMesh] = []

    async def body(mesh: Mesh) -> None:
        assert isinstance(mesh, NodeMesh)
        meshes.append(mesh)
        await ScenarioRunner(unchecked, topology, mesh).run_until(scenario.end)

    with suppress(Violation):
        discrete_event.run_mesh(unchecked, topology, seed, body)
    return meshes[0].history.entries
