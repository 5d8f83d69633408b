"""Tests of services on a simulated ring of twelve satellites that passes over London."""

from functools import cache

import msgspec
import pytest

from meshd.core import (
    BlobStored,
    DrainChanged,
    Draining,
    JobForgotten,
    Note,
    Persist,
    RetiredSite,
    RetirementsChanged,
    ServiceEnded,
    ServiceRequested,
    ServiceWanted,
)
from meshd.orbits.contacts import ContactPlan, build_plan, policy_with
from meshd.orbits.contacts.coverage import coverage_of
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.services.service import REQUESTS_MAX, Service
from meshd.scheduler.services.unguarded import SERVICES_KEPT_MAX, SERVICES_MAX
from protocols.jobspec import JobSpec, PlacementSpec, RegionSpec, ShardSpec
from protocols.outage import PlannedOutage
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.operator_steps import announce_outage
from tests.sim.sample_worlds import add_sites

pytestmark = pytest.mark.long

RING = "D:550:90:12/1/0"
"""The constellation code of twelve satellites in one polar orbit at 550 km."""

START = parse_time("2026-01-01T04:50:00Z")
"""The time at which the simulation starts."""

LONDON = RegionSpec(51.5, -0.1, 1_700.0)
"""The region over which the service must stay."""


@cache
def ring() -> ContactPlan:
    sky = sky_from_preset(RING, [find_city("London")])
    policy = policy_with(sky, {"min_elevation_deg": 5.0})
    return build_plan(sky, policy, START, START + 40 * MINUTE)


def service_world(region: RegionSpec | None = LONDON, every_ns: Duration = 20 * SECOND) -> World:
    """Return a world in which the London station manages a service "count" over `region`."""
    world = World(3, ring(), physics=WorldOptions(roster="all"))
    add_sites(world, WorkPolicy(1, ("wasm",)), WorkPolicy(0))
    world.start()
    world.run_for(5 * SECOND)
    home = world.host("London")
    model = home.blobs.put(b"model")
    spec = JobSpec(
        "count", "wasm", (ShardSpec(),), model=model, placement=PlacementSpec(region=region)
    )
    world.inject(home, BlobStored(model, 5))
    world.inject(home, ServiceWanted("count", msgspec.msgpack.encode(spec), every_ns))
    return world


def service_view(world: World) -> Service:
    (view,) = world.node("London").services.view()
    return view


def test_a_service_is_handed_over_before_its_satellite_leaves() -> None:
    world = service_world(every_ns=30 * SECOND)
    times = coverage_of(ring(), LONDON)
    world.run_for(15 * MINUTE)
    view = service_view(world)
    assert len(view.tenures) >= 3 and view.row.turn >= 29
    for tenure in view.tenures:
        site = ring().index_of(world.name_of(tenure.node))
        until = times.until(site, tenure.begin)
        assert until is not None and tenure.finish <= until
    assert max(each.gap_ns for each in view.tenures if each.why != "begun") < 100 * MILLISECOND
    assert not view.code


def test_the_next_satellite_resumes_from_the_last_state_when_one_is_lost() -> None:
    world = service_world()
    world.run_for(3 * MINUTE)
    before = service_view(world).row
    assert before.node is not None
    world.kill(world.name_of(before.node))
    world.run_for(5 * MINUTE)
    # An invariant of the simulator checks that each state follows from the last one.
    after = service_view(world).row
    assert after.turn > before.turn + 5 and after.node != before.node
    assert service_view(world).tenures[1].why not in ("left", "begun")


def test_a_service_outlives_a_restart_of_its_daemon() -> None:
    world = service_world()
    world.run_for(3 * MINUTE + 500 * MILLISECOND)
    turn = service_view(world).row.turn
    world.kill("London")
    world.run_for(20 * SECOND)
    world.restart("London")
    world.run_for(2 * MINUTE)
    assert service_view(world).row.turn > turn + 3


def test_requests_are_arguments_of_the_next_turn() -> None:
    world = service_world(every_ns=5 * MINUTE)
    world.run_for(10 * SECOND)
    assert service_view(world).row.turn == 1
    for number in range(3):
        world.inject(world.host("London"), ServiceRequested("count", f"r{number}", str(number)))
    world.run_for(5 * SECOND)
    view = service_view(world)
    assert world.recorder.notes["service-answered"] == 3
    assert not view.requests and view.row.turn in (2, 3)


def test_a_stopped_service_leaves_its_last_state_and_nothing_else() -> None:
    world = service_world()
    world.run_for(2 * MINUTE)
    home = world.host("London")
    world.inject(home, ServiceEnded("count"))
    world.run_for(MINUTE)
    row = service_view(world).row
    assert row.stopped and row.state is not None
    assert home.blobs.cids() == (row.state,)
    assert [view.job for view in world.node("London").scheduler.coordinator.view()] == [row.maker]


def test_a_service_without_a_region_stays_where_it_is() -> None:
    world = service_world(region=None)
    world.run_for(3 * MINUTE)
    assert len(service_view(world).tenures) == 1 and service_view(world).row.turn == 9


@pytest.mark.parametrize("full", ["services", "requests"])
def test_too_many_services_and_requests_are_refused(full: str) -> None:
    world = service_world(every_ns=5 * MINUTE)
    world.run_for(5 * SECOND)
    services = world.node("London").services
    now = world.now
    spec = msgspec.msgpack.encode(service_view(world).row.spec)
    if full == "services":
        for number in range(SERVICES_MAX - 1):
            services.handle(ServiceWanted(f"s{number}", spec, SECOND), now)
        (refused,) = services.handle(ServiceWanted("more", spec, SECOND), now)
        assert refused == Note("services-full", {"service": "more"})
        return
    for number in range(REQUESTS_MAX + 1):
        effects = services.handle(ServiceRequested("count", str(number), ""), now)
    assert effects == [Note("request-refused", {"service": "count", "request": str(REQUESTS_MAX)})]


def test_stopped_services_leave_room_and_the_oldest_are_forgotten() -> None:
    world = service_world(every_ns=5 * MINUTE)
    world.run_for(5 * SECOND)
    services = world.node("London").services
    row = service_view(world).row
    spec = msgspec.msgpack.encode(row.spec)
    services.handle(ServiceEnded("count"), world.now)
    for number in range(SERVICES_KEPT_MAX - 1):
        services.handle(ServiceWanted(f"s{number}", spec, SECOND), world.now)
        services.handle(ServiceEnded(f"s{number}"), world.now)
    assert len(services.view()) == SERVICES_KEPT_MAX and row.maker is not None
    effects = services.handle(ServiceWanted("new0", spec, SECOND), world.now)
    assert effects[:2] == [JobForgotten(row.maker), Persist("service/count", None)]
    for number in range(1, SERVICES_MAX):
        services.handle(ServiceWanted(f"new{number}", spec, SECOND), world.now)
    assert len(services.view()) == SERVICES_KEPT_MAX
    effects = services.handle(ServiceWanted("s99", spec, SECOND), world.now)
    assert effects == [Note("services-full", {"service": "s99"})]


def test_a_service_hands_over_before_a_planned_outage_and_no_turn_fails() -> None:
    world = service_world(region=None, every_ns=5 * SECOND)
    world.run_for(3 * SECOND)
    first = service_view(world).row.node
    assert first is not None
    outage = PlannedOutage(world.now + 15 * SECOND, world.now + MINUTE)
    announce_outage(world, world.name_of(first), outage)
    world.run_until(outage.begin)
    view = service_view(world)
    assert view.row.node != first
    assert [tenure.why for tenure in view.tenures] == ["begun", "outage"] and not view.excluded


def test_a_service_hands_over_before_its_satellite_retires_and_no_turn_fails() -> None:
    world = service_world(region=None, every_ns=5 * SECOND)
    world.run_for(3 * SECOND)
    first = service_view(world).row.node
    assert first is not None
    retired = RetiredSite(world.name_of(first), world.now + 15 * SECOND)
    for host in world.hosts.values():
        world.inject(host, RetirementsChanged((retired,)))
    world.run_until(retired.at)
    assert service_view(world).row.node != first
    world.run_for(11 * SECOND)
    view = service_view(world)
    assert [tenure.why for tenure in view.tenures] == ["begun", "outage"] and not view.excluded
    assert view.row.turn >= 6 and not view.code


def test_a_service_moves_off_a_drained_node_and_may_return_after_the_drain() -> None:
    world = service_world(region=None, every_ns=5 * SECOND)
    world.run_for(3 * SECOND)
    first = service_view(world).row.node
    assert first is not None
    host = world.host(world.name_of(first))
    world.inject(host, DrainChanged(drained=True))
    world.inject(host, Draining(0))
    world.run_for(10 * SECOND)
    view = service_view(world)
    assert view.row.node != first and view.tenures[-1].why == "draining" and not view.code
    loads = world.node("London").scheduler.loads
    assert not loads.accepts(first, "wasm", first, world.now)
    world.inject(host, DrainChanged(drained=False))
    world.run_for(3 * SECOND)
    assert loads.accepts(first, "wasm", first, world.now)
