"""Jobs that cannot be split, in a region beyond the reach of gossip, under both geometries."""

from collections.abc import Iterable
from functools import cache
from typing import Any

import numpy as np
import pytest
from msgspec.structs import replace

from meshd.orbits.contacts import ContactPlan, build_plan, policy_with
from meshd.orbits.sky import WALKER_EPOCH, find_city, parse_time, sky_from_preset
from meshd.orbits.sky.regions import find_region
from meshd.orbits.sky.stations import ground_points_deg
from meshd.routing.lattice_spec import LatticeSpec
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.zones.scout import LOOKUPS_MAX, SEARCH_BACKOFF
from protocols.cid import cid_of
from protocols.forward import site_address
from protocols.jobspec import JobSpec, PlacementSpec, RegionSpec, ShardSpec
from protocols.types import HOUR, MINUTE, SECOND, JobId
from sim.lazy_world import LazyWorld
from sim.scenario.lattice_plan import plan_of_lattice
from sim.world import World
from sim.world_options import WorldOptions

pytestmark = pytest.mark.long

both_geometries = pytest.mark.parametrize("isl", ["plus-grid", "lattice"])

START = WALKER_EPOCH + 12 * HOUR + 5 * MINUTE
HOME = "s-1-1"
FAR = 7
"""The site that is opposite `HOME` in a ring of 14, and so seven hops away."""


@cache
def ring(isl: str) -> tuple[LatticeSpec | None, ContactPlan]:
    sky = sky_from_preset("D:1200:55:14/1/0", [])
    policy = policy_with(sky, {"isl": isl})
    spec = LatticeSpec.of(sky, policy)
    span = START, START + 14 * MINUTE
    return spec, plan_of_lattice(spec.lattice, *span) if spec else build_plan(sky, policy, *span)


def mesh(isl: str, vacant: Iterable[int] = ()) -> World:
    spec, plan = ring(isl)
    world = World(1, plan, physics=WorldOptions(lattice=spec))
    for site, name in enumerate(plan.names):
        if site not in vacant:
            world.add(name, name, WorkPolicy(1))
    world.start()
    world.run_for(5 * SECOND)
    return world


def below(world: World, site: int, radius_km: float) -> PlacementSpec:
    at = np.array([world.now])
    position = world.node(HOME).cluster.geometry.positions_km(np.array([site]), at)
    longitude, latitude = (float(each[0]) for each in ground_points_deg(position, at))
    return PlacementSpec(region=RegionSpec(latitude, longitude, radius_km=radius_km))


def submit(world: World, placement: PlacementSpec, home: str = HOME, **keys: Any) -> JobId:
    model = b"a program"
    spec = JobSpec("far", "onnx", (ShardSpec(),), model=cid_of(model), estimate_s=5.0)
    return world.submit(home, replace(spec, placement=placement, **keys), [model])


def holder_when(world: World, job: JobId, phase: str, seconds: int = 60) -> str:
    """Run until a job's first shard is in a phase, and return the name of its holder."""
    for _ in range(seconds * 4):
        world.run_for(SECOND // 4)
        view = world.job(job)
        if view and view.rows[0].phase.name == phase:
            return world.name_of(view.rows[0].holder)
    raise AssertionError(f"the shard was not {phase} in time")


@both_geometries
@pytest.mark.parametrize(
    ("keys", "radius_km", "sites"),
    [
        ({"live_output": True}, 1_000, [FAR]),
        ({"piped": True, "guardians": 1}, 1_000, [FAR]),
        ({"verify": "dup"}, 4_000, [FAR - 1, FAR, FAR + 1]),
    ],
    ids=["live output", "worker of an executor", "verify"],
)
def test_a_shard_runs_in_a_far_region(
    isl: str, keys: dict[str, Any], radius_km: float, sites: list[int]
) -> None:
    world = mesh(isl)
    names = [ring(isl)[1].names[site] for site in sites]
    known = world.node(HOME).cluster.directory.members
    assert isl != "lattice" or not any(world.host(name).id in known for name in names)
    job = submit(world, below(world, FAR, radius_km), **keys)
    assert holder_when(world, job, "HELD", seconds=4) in names
    assert holder_when(world, job, "DELIVERED") in names


@both_geometries
@pytest.mark.parametrize("fault", ["the holder is lost", "the coordinator restarts"])
def test_a_far_shard_survives(isl: str, fault: str) -> None:
    world = mesh(isl)
    job = submit(world, below(world, FAR, 4_000), live_output=True, guardians=1)
    holder = holder_when(world, job, "HELD")
    if fault == "the holder is lost":
        world.kill(holder)
        assert holder_when(world, job, "DELIVERED", seconds=120) != holder
    else:
        world.kill(HOME)
        world.restart(HOME)
        holder_when(world, job, "DELIVERED", seconds=120)


@pytest.mark.extended
@both_geometries
def test_a_shard_waits_until_a_far_satellite_enters_its_region(isl: str) -> None:
    world = mesh(isl)
    placement = below(world, FAR, 2_300)
    world.kill(ring(isl)[1].names[FAR])
    job = submit(world, placement, live_output=True)
    assert holder_when(world, job, "DELIVERED", seconds=200) == ring(isl)[1].names[FAR - 1]


def test_lookups_are_bounded_and_back_off_while_nobody_answers() -> None:
    world = mesh("lattice", vacant=range(1, 14))
    scout = world.node(HOME).scheduler.coordinator.scout
    sites = [*range(1, 14)]
    first = scout.look_up(lambda: sites, world.now)
    assert len(first) == LOOKUPS_MAX and first[0].destination == site_address(1)
    asked_at = []
    for second in range(1, 200):
        scout.look_up(lambda at=second: asked_at.append(at) or sites, world.now + second * SECOND)
    assert asked_at[:2] == [2, 6]
    assert max(np.diff(asked_at)) <= SEARCH_BACKOFF.limit_ns // SECOND


@pytest.mark.extended
def test_a_live_shard_from_sydney_runs_over_europe_among_the_million() -> None:
    sky = sky_from_preset("spacex-odc", [find_city("Sydney")])
    spec = LatticeSpec.of(sky, policy_with(sky, {}))
    dusk = parse_time("2027-01-01T17:00:00Z")
    work = WorkPolicy(1), WorkPolicy(0)
    world = LazyWorld(1, (dusk, dusk + HOUR), WorldOptions(lattice=spec), work)
    europe = find_region("europe")
    job = submit(world, PlacementSpec(region=europe), "Sydney", live_output=True)
    site = world.lattice.index_of(holder_when(world, job, "DELIVERED", seconds=20))
    at = np.array([world.now])
    longitude, latitude = ground_points_deg(world.lattice.positions([site], at), at)
    assert -30 < longitude[0] < 70 and latitude[0] > 30
