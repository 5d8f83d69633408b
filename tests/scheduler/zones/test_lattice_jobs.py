"""Jobs in a lattice that lose a far sink, or that are bound to a region or to sunlight."""

import numpy as np
import pytest
from msgspec.structs import replace

from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, ground_points_deg
from meshd.orbits.sky.sun import sun_direction, sunlight_margin_km
from meshd.routing.availability import PATIENCE, AwaitedRole, Patience
from meshd.scheduler.jobs.coordinator import deliveries
from meshd.scheduler.jobs.coordinator.thieves import choose_thief
from meshd.scheduler.jobs.holder.held_shard import RunState
from protocols.cid import cid_of
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.types import SECOND, JobId, NodeId
from sim.scenario.actions import Submit
from sim.scenario.workload import job_files, modelled_job
from sim.world import World
from tests.scheduler.zones.zone_worlds import (
    ONE_RING,
    assert_whole,
    hosts_of,
    lattice_and_plan,
    mesh,
    run_until,
    status,
    submit,
)

pytestmark = pytest.mark.long


def position(world: World, site: int) -> np.ndarray:
    return lattice_and_plan(ONE_RING)[0].lattice.positions([site], world.now)


def point_below(world: World, site: int) -> tuple[float, float]:
    longitude, latitude = ground_points_deg(position(world, site), np.array([world.now]))
    return float(latitude[0]), float(longitude[0])


def distance_km(world: World, site: int, region: RegionSpec) -> float:
    """Return the distance from below a satellite to a region's centre, by the law of cosines."""
    here = np.radians(point_below(world, site))
    there = np.radians([region.latitude_deg, region.longitude_deg])
    across = np.cos(here[0]) * np.cos(there[0]) * np.cos(here[1] - there[1])
    cosine = np.sin(here[0]) * np.sin(there[0]) + across
    return EARTH_MEAN_RADIUS_KM * float(np.arccos(min(1.0, cosine)))


def submit_placed(world: World, name: str, placement: PlacementSpec, **asked: float) -> JobId:
    action = Submit(source=name, sink=name, input_bytes=64, **asked)
    inputs, model = job_files(world.seed, action, 0)
    cids = [cid_of(data) for data in inputs]
    spec = modelled_job(action, world.host(name).id, cids, cid_of(model))
    return world.submit(name, replace(spec, placement=placement), [*inputs, model])


def running_sites(world: World, names: list[str]) -> list[int]:
    held = (world.node(name).scheduler.runner.held.values() for name in names)
    return [n for n, shards in enumerate(held) if any(s.state is RunState.RUNNING for s in shards)]


@pytest.mark.extended
@pytest.mark.parametrize("returns", [False, True])
def test_an_unsplit_job_replaces_a_far_sink_only_if_it_stays_silent(
    monkeypatch: pytest.MonkeyPatch, returns: bool
) -> None:
    monkeypatch.setitem(PATIENCE, AwaitedRole.SINK, Patience(40 * SECOND))
    monkeypatch.setattr(deliveries, "DELIVERY_NS", 3 * SECOND)
    world, names = mesh(ONE_RING)
    sink = world.host(names[4]).id
    job = submit(world, names[0], names[4], shards=4)
    world.run_for(SECOND // 2)
    world.kill(names[4])
    world.run_for(20 * SECOND)
    assert world.node(names[0]).membership.verdict(sink) != "gone"
    if returns:
        world.restart(names[4])
    assert_whole(world, job, shards=4)
    assert world.job(job).sink == (sink if returns else world.host(names[0]).id)


@pytest.mark.extended
@pytest.mark.parametrize(("site", "shards"), [(7, 2), (1, 24)], ids=["far", "passing"])
def test_shards_run_only_over_their_region(site: int, shards: int) -> None:
    world, names = mesh(ONE_RING)
    region = RegionSpec(*point_below(world, site), radius_km=300)
    placement = PlacementSpec(region=region)
    job = submit_placed(world, names[0], placement, shards=shards, estimate_s=7.0, deadline_s=700.0)
    used = set()

    def has_ended() -> bool:
        for running in running_sites(world, names):
            used.add(running)
            assert distance_km(world, running, region) <= region.radius_km
        return status(world, job) != "running"

    run_until(world, has_ended, seconds=700)
    assert status(world, job) == "completed"
    assert used == ({site} if shards == 2 else {site, site - 1})


def test_a_shard_of_a_child_is_stolen_only_within_its_region() -> None:
    world, names = mesh(ONE_RING)
    placement = PlacementSpec(region=RegionSpec(*point_below(world, 7), radius_km=4_000))
    submit_placed(world, names[0], placement, shards=1, estimate_s=20.0)
    run_until(world, lambda: list(running_sites(world, names)))
    (host,) = map(world.node, hosts_of(world))
    coordinator = host.scheduler.coordinator
    (child,) = coordinator.store.running.values()
    inside = {world.host(names[site]).id for site in (6, 7, 8)} - {child.shards[0].holder}

    def thief(proposed: NodeId) -> NodeId | None:
        return choose_thief(child, 0, proposed, host.router.cluster, coordinator._loads, world.now)

    assert all(thief(node) == node for node in inside)
    assert thief(world.host(names[5]).id) in inside


def test_shards_run_only_in_sunlight() -> None:
    world, names = mesh(ONE_RING)

    def is_lit(site: int) -> bool:
        sun = sun_direction(np.array([world.now]))
        return sunlight_margin_km(position(world, site), sun)[0] >= 0

    dark = next(site for site in range(14) if not is_lit(site))
    job = submit_placed(world, names[dark], PlacementSpec(sunlit=True), shards=20, estimate_s=2.0)

    def has_ended() -> bool:
        assert all(map(is_lit, running_sites(world, names)))
        return status(world, job) != "running"

    run_until(world, has_ended)
    assert status(world, job) == "completed"
