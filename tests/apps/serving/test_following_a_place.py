"""Services and served models follow a place alike under a contact plan and in a lattice.

The satellites form one ring over the equator. The place is six hops or more from the origin, which
in a lattice is beyond the neighbourhood that the origin knows by gossip.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import groupby, pairwise
from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace

from meshd.orbits.sky.stations import ground_points_deg
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.scenario.actions import Action, Infer, Kill, Serve, ServeModel
from sim.scenario.schema import LinkRules, Scenario
from sim.scenario.topology import Topology, build_topology
from sim.scenario.workload import modelled_service_turn
from tests.sim.operator_steps import start_service

pytestmark = [pytest.mark.long, pytest.mark.parametrize("isl", ["plus-grid", "lattice"])]

RING = "D:1200:0:20/1/0"
"""Twenty satellites 18 degrees apart, of which one rises every six minutes."""

PLACE = RegionSpec(0.0, 2.0, 1_112.0)
"""The circle below the satellites that the station `Place` sees at an elevation of 39.5 degrees."""

REACH_DEG = 10.1
"""The angular radius of that circle, rounded up."""

SECONDS = 130
"""Duration of a run. One satellite sets at the place after 100 s, and the next rises after 60 s."""

MODEL = (
    ServeModel(source="Origin", over=("Place",), at="10s"),
    Infer(source="Place", count=(SECONDS - 20) // 2, rate_hz=0.5, at="20s"),
)
"""The actions that serve a model over the place, and that use it from the station there."""


@dataclass
class Run:
    """The end of a simulation, in which every invariant has been checked."""

    mesh: NodeMesh
    topology: Topology
    work: list[tuple[Instant, str]]
    """The time and the satellite of each answer of the model, or of each turn of the service."""
    reasons: list[str]
    """The reason of each handover."""

    @property
    def longest_pause_ns(self) -> Duration:
        times = [*(at for at, _ in self.work), self.mesh.world.now]
        return max(b - a for a, b in pairwise(times))

    def degrees_from_place(self, at: Instant, name: str) -> float:
        sky = self.topology.sky
        assert sky is not None
        position = sky.states(at)[0][[sky.index_of(name)]]
        longitude, _ = ground_points_deg(position, np.array([at]))
        return abs((float(longitude[0]) - PLACE.longitude_deg + 180) % 360 - 180)


def simulate(
    isl: str,
    timeline: tuple[Action, ...],
    script: dict[int, Callable[[NodeMesh], object]],
    seconds: int = SECONDS,
) -> Run:
    """Run a timeline, and call each function of `script` at its second."""
    scenario = Scenario(
        *("following", "", "", "", f"{seconds}s"),
        constellation=RING,
        stations=("Origin=0,110", "Place=0,2"),
        link=LinkRules(isl=isl, min_elevation_deg=39.5),
        timeline=timeline,
        sample_every="1m",
        mode="full",
    )
    topology = build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> Run:
        runner = ScenarioRunner(scenario, topology, mesh)
        turns: dict[int, tuple[Instant, str]] = {}
        for second in range(seconds):
            await runner.run_until(scenario.start + second * SECOND)
            script.get(second, id)(mesh)
            origin = mesh.world.host("Origin").node
            for service in origin.services.view() if origin else ():
                if service.tenures and (last := service.tenures[-1]).finish:
                    turns.setdefault(service.row.turn, (last.finish, mesh.world.name_of(last.node)))
        reasons = [why for why in reasons_of(mesh) if why != "begun"]
        requests = (await runner.run_to_end()).requests
        assert not any(request.code for request in requests)
        answers = [(each.ended_at, each.node) for each in requests if each.ended_at]
        return Run(mesh, topology, answers or list(turns.values()), reasons)

    return run_mesh(scenario, topology, 1, body)


def reasons_of(mesh: NodeMesh) -> list[str]:
    """Return why each satellite took over the service or the model, as far as the origin knows."""
    if mesh.users is None:
        return [each.why for each in mesh.world.node("Origin").services.view()[0].tenures]
    running = mesh.users.applications.running.get("Origin")
    controller = running and running.serving.controllers.kept["model"]
    return [each.why for each in controller.handovers] if controller else []


def service_over(placement: PlacementSpec) -> Callable[[NodeMesh], None]:
    def start(mesh: NodeMesh) -> None:
        turn, program = modelled_service_turn(1, Serve(source="Origin", estimate_s=1.5))
        turn = replace(turn, placement=placement)
        start_service(mesh.world, "Origin", "count", turn, program, 4 * SECOND, 0)

    return start


def kill_holder(mesh: NodeMesh) -> None:
    if mesh.users is None:
        holder = mesh.world.node("Origin").services.view()[0].row.node
    else:
        controllers = mesh.users.applications.running["Origin"].serving.controllers
        holder = controllers.kept["model"].assignments[0].holder
    assert holder is not None
    mesh.world.kill(mesh.world.name_of(holder))


def follow(
    isl: str,
    what: str,
    *faults: Action,
    script: dict[int, Callable[[NodeMesh], None]] | None = None,
) -> Run:
    """Run a service or a model over the place."""
    if what == "model":
        return simulate(isl, (*MODEL, *faults), dict(script or {}))
    return simulate(isl, faults, {10: service_over(PlacementSpec(region=PLACE)), **(script or {})})


def assert_follows_the_place(run: Run) -> None:
    assert len(list(groupby(name for _, name in run.work))) == 2
    assert max(run.degrees_from_place(*each) for each in run.work) < REACH_DEG


@pytest.mark.extended
@pytest.mark.parametrize("what", ["service", "model"])
def test_each_handover_is_planned_and_causes_no_pause(isl: str, what: str) -> None:
    run = follow(isl, what)
    assert_follows_the_place(run)
    assert set(run.reasons) == {"left"}
    interval_ns = (4 if what == "service" else 2) * SECOND
    assert run.longest_pause_ns < interval_ns + 900 * MILLISECOND


@pytest.mark.extended
@pytest.mark.parametrize("what", ["service", "model"])
def test_the_place_is_followed_after_a_restart_of_the_origin(isl: str, what: str) -> None:
    run = follow(isl, what, Kill(nodes="Origin", at="30s", lasting="20s"))
    assert_follows_the_place(run)
    assert run.longest_pause_ns < 45 * SECOND


@pytest.mark.extended
@pytest.mark.parametrize("what", ["service", "model"])
def test_work_returns_to_the_place_after_its_satellite_is_lost(isl: str, what: str) -> None:
    run = follow(isl, what, script={30: kill_holder})
    assert set(run.reasons) - {"left"}
    at, name = run.work[-1]
    assert run.mesh.world.now - at < 15 * SECOND and run.degrees_from_place(at, name) < REACH_DEG


@pytest.mark.extended
def test_a_model_follows_its_place_after_its_origin_is_lost_for_good(isl: str) -> None:
    run = follow(isl, "model", Kill(nodes="Origin", at="25s"))
    assert_follows_the_place(run)
    assert run.longest_pause_ns < 3 * SECOND


def test_a_service_that_needs_sunlight_never_runs_in_the_dark(isl: str) -> None:
    night = PlacementSpec(region=RegionSpec(0.0, 180.0, 1_700.0), sunlit=True)
    assert not simulate(isl, (), {10: service_over(night)}, seconds=20).work
    day = PlacementSpec(region=PLACE, sunlit=True)
    assert simulate(isl, (), {10: service_over(day)}, seconds=20).work
