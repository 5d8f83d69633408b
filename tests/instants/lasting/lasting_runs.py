"""The run of one cell, which lasts until its user sees the work end."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from protocols.types import SECOND
from sim.drivers.heap.discrete_event import run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.outcomes.outcome import Outcome
from sim.scenario.actions import Infer, Publish, Serve, Standing, UpdateResidentAction
from sim.scenario.files import scenario_from_mapping
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from sim.world import World
from tests.instants.lasting.lasting_axes import BEGIN_S, DISK_FAULTS, FEATURES, MESHES
from tests.instants.lasting.lasting_cells import Cell

SEED = 1

POLL_NS = 10 * SECOND
"""Time between two looks at whether the work has ended."""

RUNNING = "running"


@dataclass(frozen=True, slots=True)
class Ending:
    """What the user finds at the end of a run."""

    states: tuple[str, ...]
    """The state of each job, service, file, letter and request."""
    at_s: float
    """Time since the start of the scenario, rounded up to `POLL_NS`."""

    def __str__(self) -> str:
        return f"{', '.join(self.states)} at {self.at_s:.0f} s"


def scenario_of(cell: Cell) -> Scenario:
    """Return a cell's scenario. The invariants are slow, so only a sick disk has them."""
    feature = FEATURES[cell.feature]
    layout = MESHES[cell.mesh]
    end_s = cell.fault_end_s + layout.recovery_s
    roster = {"roster": "all"} if layout.passes else {}
    keys = {
        "name": str(cell).replace(":", "-"),
        "mode": "full",
        "duration": f"{end_s}s",
        "sample_every": f"{end_s}s",
        "invariants": cell.fault in DISK_FAULTS,
        "node": {"operators": feature.operators, **roster},
        "timeline": feature.timeline + ([cell.fault_action()] if cell.fault else []),
    }
    return scenario_from_mapping(keys | layout.scenario_keys(end_s))


def run_cell(cell: Cell) -> tuple[Ending, Outcome]:
    """Run a cell until nothing is `RUNNING`, or until its time to recover is over."""
    scenario = scenario_of(cell)
    topology = build_topology(scenario, Path())

    async def play(mesh: Any) -> tuple[Ending, Outcome]:
        mesh.world.trace.is_hashed = False
        runner = ScenarioRunner(scenario, topology, mesh)
        await runner.run_until(mesh.start + BEGIN_S * SECOND)
        while True:
            await runner.run_until(min(mesh.now + POLL_NS, scenario.end))
            outcome = await mesh.outcome()
            states = tuple(_states(scenario, outcome, runner))
            if FEATURES[cell.feature].is_overdue:
                states += ("fetched" if _has_results(mesh.world, outcome) else RUNNING,)
            if RUNNING not in states or mesh.now == scenario.end:
                return Ending(states, (mesh.now - mesh.start) / SECOND), await runner.outcome()

    return run_mesh(scenario, topology, SEED, play)


def _states(scenario: Scenario, outcome: Outcome, runner: ScenarioRunner) -> Iterator[str]:
    yield from outcome.broken
    for job in outcome.jobs:
        is_accepted = any(step.what == "accepted" for step in job.steps)
        status = "refused" if job.status == "failed" and not is_accepted else job.status
        yield f"{status} {job.code}".strip() if job.ended_at else RUNNING
    for letter in outcome.letters:
        yield letter.state if letter.settled_at else RUNNING
    for action in scenario.timeline:
        match action:
            case Serve(turns=turns):
                yield "served" if outcome.counters["service_turns"] == turns else RUNNING
            case Infer():
                for request in outcome.requests:
                    yield (request.code or "answered") if request.ended_at else RUNNING
            case Standing():
                results = runner.mesh.recorder.results
                for file in (each for each in scenario.timeline if isinstance(each, Publish)):
                    codes = [result.code for result in results if result.file == file.name]
                    yield " and ".join(codes) or RUNNING
            case UpdateResidentAction():
                yield "updated" if _is_updated(runner.mesh.world, action) else RUNNING


def _has_results(world: World, outcome: Outcome) -> bool:
    """Return whether the node that has accepted the only job calls it completed, with results."""
    (job,) = outcome.jobs
    node = world.host(job.node).node
    view = node and node.scheduler.catalogue.find(job.job)
    return bool(view and node.scheduler.redirected.has_all(view))


def _is_updated(world: World, update: UpdateResidentAction) -> bool:
    """Return whether a program's origin shows that all its nodes have proven the second version."""
    host = world.host(update.source)
    if host.node is None:
        return False
    view = host.node.residents.find(update.name, host.local_time(world.now))
    return {(each.state, each.version) for each in view.nodes} == {("running", 2)}
