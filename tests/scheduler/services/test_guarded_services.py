"""Tests that a service with guardians survives the loss of any minority of them."""

from dataclasses import replace

import pytest

import protocols
from meshd.core import OwnerKind, PayloadArrived
from meshd.node.restore import declare_restored
from meshd.node.stored_rows import check_rows
from meshd.orbits.contacts import build_plan, policy_with
from meshd.orbits.sky import GroundStation, find_city, parse_time, sky_from_preset
from meshd.routing.lattice_spec import LatticeSpec
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.replication.reconfiguration import best_members
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.services.caller import POLL_BACKOFF
from meshd.scheduler.services.guarded.groups import SERVICE_GUARD_PORT
from meshd.scheduler.services.guarded.record import (
    GROUP_ROW,
    POINTER_ROW,
    row_key,
)
from protocols.errors import InputError, MeshError
from protocols.features import OLDEST_PEER
from protocols.guard import AppendRows, NodeHeartbeat, Row
from protocols.jobspec import PlacementSpec, RegionSpec
from protocols.service import NEVER_S
from protocols.types import HOUR, SECOND
from sim.lazy_world import LazyWorld
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import groups, leader, pause_s, serve, turn, wanted
from tests.sim.sample_worlds import add_sites


def ring_world():
    """Return a ring of twelve satellites, one of which is over the station Svalbard."""
    sky = sky_from_preset("D/18h:1500:sso:12/1/0", [GroundStation("Svalbard", 78.2, 15.4)])
    start = parse_time("2026-01-01T00:00:00Z")
    policy = policy_with(sky, {"min_elevation_deg": 10.0})
    plan = build_plan(sky, policy, start, start + 600 * SECOND)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    add_sites(world, WorkPolicy(1), WorkPolicy(0))
    world.start()
    world.run_for(2 * SECOND)
    return world


def test_a_group_keeps_a_retiring_member_rather_than_shrink_below_its_minimum():
    members = ("leader", "dead", "station")
    living = ("leader", "station")
    assert best_members(members, living, (), 3, ("leader",), 3) == ()
    assert best_members(members, living, ("new",), 3, ("leader",), 3) == (
        "leader",
        "new",
        "station",
    )


@pytest.mark.long
@pytest.mark.parametrize("guardians", [3, pytest.param(5, marks=pytest.mark.extended)])
def test_a_service_moves_to_orbit_and_survives_its_station_and_its_leader(guardians):
    world = serve(ring_world(), "Svalbard", guardians=guardians)
    assert len(groups(world)) == guardians and "Svalbard" not in groups(world)
    world.kill("Svalbard")
    world.kill(leader(world))
    assert pause_s(world) < 10


@pytest.mark.long
@pytest.mark.extended
def test_a_new_leader_in_a_lattice_finds_a_region_that_is_far_from_the_guardians():
    sky = sky_from_preset("D:1200:55:168/12/1", [find_city("London")])
    spec = LatticeSpec.of(sky, policy_with(sky, {"isl": "lattice"}))
    start = parse_time("2026-01-01T12:00:00Z")
    work = WorkPolicy(1), WorkPolicy(0)
    world = LazyWorld(1, (start, start + HOUR), WorldOptions(lattice=spec), work)
    world.host("London")
    world.run_for(2 * SECOND)
    sydney = PlacementSpec(region=RegionSpec(-33.9, 151.2, 2_000.0))
    serve(world, "London", placement=sydney).run_for(3 * SECOND)
    assert turn(world) and "London" not in groups(world)
    world.kill("London")
    world.kill(leader(world))
    assert pause_s(world) < 10


@pytest.mark.long
def test_a_service_survives_its_origin_from_the_instant_at_which_it_is_formed():
    world = full_mesh()
    world.inject(world.host("a"), wanted(world))
    world.run_for(1)
    group = groups(world)["a"]
    world.run_while(lambda: not group.is_formed, world.now + SECOND)
    world.destroy("a")
    assert pause_s(world) < 10


@pytest.mark.long
def test_a_leader_whose_blobs_an_earlier_release_has_collected_fetches_them_again():
    world = serve(full_mesh())
    world.kill("a")
    world.host("a").blobs.replace_contents([])
    world.restart("a")
    assert pause_s(world) < 10
    world.run_for(10 * SECOND)
    assert groups(world)["a"].raft.has_blobs


@pytest.mark.long
def test_a_node_that_is_too_old_is_not_invited():
    world = full_mesh("abcd")
    host = world.host("b")
    world.kill("b")
    host.config = replace(
        host.config, features=tuple(f for f in host.config.features if f != OLDEST_PEER)
    )
    world.restart("b")
    world.run_for(6 * SECOND)
    world.kill("d")
    assert "b" not in groups(serve(world)) and turn(world) == 0


@pytest.mark.long
def test_a_leader_with_a_full_store_hands_the_service_over():
    world = serve(full_mesh())
    world.set_storage("a", world.host("a").blobs.bytes_used)
    assert pause_s(world) < 10 and leader(world) != "a"


@pytest.mark.long
def test_a_lost_guardian_is_replaced_so_that_the_next_loss_is_survived_too():
    world = serve(full_mesh("abcd"), every_s=5)
    world.destroy("a")
    world.run_for(50 * SECOND)
    world.destroy(leader(world))
    assert pause_s(world) < 10


@pytest.mark.long
def test_a_leader_without_a_majority_commits_nothing_and_refuses_requests():
    world = serve(full_mesh())
    group = groups(world)["a"]
    world.partition(["a"])
    before = group.committed
    world.run_for(12 * SECOND)
    assert group.committed == before and turn(world) > before.turn + 1
    with pytest.raises(MeshError, match="no majority"):
        world.node("a").guarded.ask(group.id, "id", "pay", world.now)
    world.heal()
    world.run_for(20 * SECOND)
    assert group.committed.turn >= turn(world) - 1 and not world.node("a").guarded.turns


@pytest.mark.long
def test_a_service_resumes_when_all_guardians_restart_and_one_has_lost_its_disk():
    world = serve(full_mesh(), turns=6)
    for name in "abc":
        world.kill(name)
    world.wipe("a")
    for name in "abc":
        world.restart(name)
    world.run_for(30 * SECOND)
    ends = [(group.is_stopped, group.committed.turn) for group in groups(world).values()]
    assert ends == [(True, 6)] * 3


@pytest.mark.long
def test_a_stopped_service_keeps_only_its_last_state_and_no_timer():
    world = serve(full_mesh(), turns=2)
    world.kill("a")
    world.restart("a")
    world.run_for(SECOND)
    for name in "abc":
        node = world.node(name)
        group = groups(world)[name]
        held = node.blobs.holds.of_kind(OwnerKind.GUARDED_SERVICE)
        assert held == {group.id: (group.committed.state,)}
        assert node.guarded.next_deadline() is None and not node.scheduler.coordinator.view()


@pytest.mark.long
def test_a_restore_or_an_unreadable_row_costs_the_vote_but_not_the_pointer():
    world = serve(full_mesh())
    host = world.host("a")
    group = groups(world)["a"].id
    record = {key for key in host.rows if key.startswith(GROUP_ROW.prefix)}
    restored = declare_restored(host.rows, world.now, host.id)
    assert record and all(restored.changes[key] is None for key in record)
    assert POINTER_ROW.prefix + group not in restored.changes and not restored.jobs
    damaged = {**host.rows, row_key(group, REGISTER_KEY): b"?"}
    assert set(check_rows(tuple(damaged.items())).set_aside) == record


@pytest.mark.long
def test_the_oldest_stopped_service_makes_room_and_running_ones_are_limited(monkeypatch):
    monkeypatch.setattr("meshd.scheduler.services.guarded.groups.SERVICES_KEPT_MAX", 1)
    monkeypatch.setattr("meshd.scheduler.services.guarded.groups.SERVICES_MAX", 1)
    world = serve(serve(full_mesh(), name="old", turns=1), name="new")
    for host in world.hosts.values():
        assert [group.definition.name for group in host.node.guarded.view()] == ["new"]
        assert not [key for key in host.rows if "/old@" in key]
    with pytest.raises(MeshError, match="services already"):
        world.node("b").guarded.check_start(wanted(world, "b"), world.now)


def test_a_service_that_cannot_have_its_guardians_is_refused():
    world = full_mesh("ab")
    with pytest.raises(MeshError, match="need 2 other nodes"):
        world.node("a").guarded.check_start(wanted(world), world.now)
    with pytest.raises(InputError, match="cannot have 2 guardians: choose 1, 3, 5 or 7"):
        world.node("a").guarded.check_start(wanted(world, guardians=2), world.now)


def test_invalid_messages_are_refused_and_create_no_service():
    world = full_mesh("ab")
    source = world.host("b").id
    guarded = world.node("a").guarded
    append = AppendRows("x", 1, 1, 0, 0, 0, 1, (source,), (), 0, (Row("service", b"?"),), admits=0)
    for payload in (b"?", *map(protocols.GUARD.encode, (NodeHeartbeat(1), append))):
        arrived = PayloadArrived("p", source, SERVICE_GUARD_PORT, payload, world.now, (), ())
        assert guarded.handle(arrived, world.now)[0].fields["node"] == source
    assert guarded.view() == ()


@pytest.mark.long
def test_the_origin_of_a_service_without_periodic_turns_polls_ever_more_rarely():
    world = serve(ring_world(), "Svalbard", every_s=NEVER_S)
    world.run_for(75 * SECOND)
    wait_ns = world.node("Svalbard").service_calls.caller.next_deadline() - world.now
    assert wait_ns > POLL_BACKOFF.first_ns
