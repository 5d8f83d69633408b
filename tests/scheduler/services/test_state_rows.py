"""Tests that small states travel in the rows of a service's record, and become blobs in time."""

from itertools import combinations

import pytest

from meshd.network.blobs.pins import PinSet
from meshd.scheduler.services.guarded.state_rows import WRITE_BEHIND_NS
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.jobspec import PlacementSpec
from protocols.service import NEVER_S
from protocols.types import SECOND
from sim.scenario.workload import task_command
from sim.world import World
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import groups, leader, pause_s, serve


def copies(world):
    """Return the names of the nodes that have the latest state in a row, and as a blob."""
    state = groups(world)[leader(world)].committed.state
    rows = (name for name, group in groups(world).items() if state in group.row_states)
    blobs = (name for name, host in world.hosts.items() if host.blobs.size(state) is not None)
    return "".join(rows), "".join(blobs)


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "expected"), [(PUSHED_BYTES_MAX, ("abc", "a")), (PUSHED_BYTES_MAX + 1, ("", "abc"))]
)
def test_only_a_small_state_travels_in_a_row(size, expected):
    assert copies(serve(full_mesh(), command=task_command(size, 0))) == expected


@pytest.mark.long
@pytest.mark.parametrize(("size", "rows"), [(500, "abc"), (4_000, "")])
def test_a_thin_route_takes_only_rows_whose_snapshot_would_not_delay_a_takeover(size, rows):
    world = World(1, start=1_000 * SECOND)
    for name in "abc":
        world.add(name)
    world.start()
    for here, there in combinations("abc", 2):
        world.connect(here, there, rates_bps=(64e3, 64e3))
    world.run_for(15 * SECOND)
    serve(world, every_s=NEVER_S, command=task_command(size, 0))
    world.run_for(10 * SECOND)
    assert copies(world) == (rows, "abc")


@pytest.mark.long
def test_the_state_of_a_turn_on_another_node_travels_in_a_row():
    world = full_mesh()
    serve(world, placement=PlacementSpec(nodes=(world.host("b").id,)))
    assert groups(world)["a"].committed.node == world.host("b").id
    rows, blobs = copies(world)
    assert rows == "abc" and "c" not in blobs


@pytest.mark.long
def test_an_idle_service_has_its_blob_at_every_guardian_and_no_timer():
    world = serve(full_mesh(), every_s=NEVER_S)
    world.run_for(WRITE_BEHIND_NS)
    assert copies(world) == ("abc", "abc")
    assert world.node("a").guarded.led(groups(world)["a"].id).look_at is None
    assert all(group.write_behind.due_at is None for group in groups(world).values())


@pytest.mark.long
@pytest.mark.parametrize("full", "bc")
def test_a_successor_without_room_for_the_blob_hands_the_service_over(full):
    world = serve(full_mesh())
    world.set_storage(full, world.host(full).blobs.bytes_used)
    world.kill("a")
    assert pause_s(world) < 20 and leader(world) != full


def test_a_pushed_blob_with_the_wrong_content_never_becomes_a_row():
    pins = PinSet()
    pins.recent.extend([(cid_of(b"right"), b"wrong"), (cid_of(b""), b"")])
    assert pins.recent_content(cid_of(b"right")) is None
    assert pins.recent_content(cid_of(b"")) == b""
