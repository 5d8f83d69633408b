"""Tests that shards run where their data is, on satellites with fast links behind a slow uplink."""

from collections import Counter
from dataclasses import replace

import pytest

from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.gangs import gangs_of
from meshd.scheduler.jobs.ready_rows import blobs_in_order
from meshd.scheduler.jobs.states import JobRow, ShardRow
from meshd.scheduler.placement import holders
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.request import (
    Blob,
    Dependencies,
    Lot,
    PlacementRequest,
    shards_at_once,
)
from protocols.job import Source, Traffic
from protocols.jobspec import JobSpec, Limits, ShardSpec, StageSpec
from protocols.types import SECOND, Cid, JobId, NodeId
from sim.engine.modelled_shards import task_command
from sim.world import World
from tests.scheduler.jobs.failing_sweeps import ended
from tests.scheduler.jobs.passing_fleets import ended_s, fleet, steps
from tests.scheduler.placement.uplink_worlds import SECOND_STAGE, UPLINK_BYTES, mesh

MB = 1_000_000

BLOB = Cid("blob")


def broker_of(world: World) -> ResourceBroker:
    return world.node("ground").scheduler.coordinator.broker


def request_of(world: World, spec: JobSpec, **more: object) -> PlacementRequest:
    own = dict(enumerate(spec.shards))
    sink = world.host("ground").id
    return PlacementRequest(JobId("job"), spec, spec, tuple(own), sink, own=own, **more)


def placed(world: World, spec: JobSpec, **more: object) -> list[tuple[str, int]]:
    """Place a job on an idle mesh, and return each shard's node and its seconds until the end."""
    broker = broker_of(world)
    assert broker.request(request_of(world, spec, **more), world.now) == []
    return [
        (world.name_of(each.node), round((each.booking.ends_at - world.now) / SECOND))
        for each in sorted(broker.take_placements(world.now), key=lambda each: each.shard)
    ]


def test_a_shared_file_pays_for_the_uplink_once() -> None:
    world = mesh(ground=0, a=1, b=1, c=1)
    broker_of(world).transfer_costs.set_size(BLOB, 2 * MB)
    spec = JobSpec("job", "command", (ShardSpec(more_inputs=(BLOB,)),) * 3, estimate_s=20)
    assert sorted(placed(world, spec)) == [("a", 10 + 20), ("b", 10 + 20), ("c", 10 + 20)]


def test_a_blob_in_orbit_draws_work_away_from_a_busy_station() -> None:
    world = mesh(ground=1, a=1, b=1)
    broker_of(world).transfer_costs.set_size(BLOB, 2 * MB)
    spec = JobSpec("job", "command", (ShardSpec(BLOB),) * 3, estimate_s=2)
    assert placed(world, spec) == [("ground", 2), ("ground", 4), ("ground", 6)]
    world.node("ground").context.blob_holders.add(BLOB, world.host("b").id)
    assert sorted(placed(world, spec)) == [("a", 2), ("b", 2), ("ground", 2)]


@pytest.mark.parametrize(
    ("shard", "job", "is_intermediate", "node"),
    [
        ({}, {}, False, "ground"),
        ({}, {}, True, "a"),
        ({}, {"publish": "tiles"}, False, "a"),
        ({"expected_bytes": 0}, {}, False, "a"),
    ],
)
def test_only_a_final_output_pays_for_the_downlink(
    shard: dict, job: dict, is_intermediate: bool, node: str
) -> None:
    world = mesh(ground=1, a=1)
    own = ShardSpec(BLOB, held_by=world.host("a").id, input_bytes=2 * MB, **shard)
    spec = JobSpec("job", "command", (own,), estimate_s=20, output_bytes=4 * MB, **job)
    dependencies = {0: Dependencies(is_intermediate=is_intermediate)}
    assert placed(world, spec, dependencies=dependencies)[0][0] == node


def test_an_intermediate_output_is_not_made_on_a_satellite_that_is_about_to_set() -> None:
    world = fleet({}, sat=0)
    spec = JobSpec("job", "onnx", (ShardSpec(),) * 2, estimate_s=70)
    dependencies = dict.fromkeys((0, 1), Dependencies(is_intermediate=True))
    assert placed(world, spec, dependencies=dependencies) == [("ground", 70), ("ground", 140)]


@pytest.mark.long
@pytest.mark.parametrize("takes", [[(0, 1)], [(0,), (1,)]])
def test_later_stages_follow_the_data_into_orbit(takes: list[tuple[int, ...]]) -> None:
    world = mesh(ground=4, a=1, b=1)
    first = [
        ShardSpec(
            world.store(name, name.encode() * MB),
            task_command(2 * MB, number),
            held_by=world.host(name).id,
            input_bytes=MB,
        )
        for number, name in enumerate("ab")
    ]
    shards = (*first, *(ShardSpec(stage=1, takes=each) for each in takes))
    fields = {"estimate_s": 5, "output_bytes": 2 * MB, "guardians": 1}
    job = world.submit(
        "ground", JobSpec("job", "command", shards, stages=(SECOND_STAGE,), **fields)
    )
    assert ended(world, job).row.status == "completed"
    assert {node for _, node in steps(world, job, "offered")} == {"a", "b"}
    assert ended_s(world, job) == 5 + 2 * 5


def test_consumers_are_placed_on_the_node_that_has_just_made_their_input() -> None:
    """The producer's last beacon still shows both of its slots in use."""
    world = mesh(ground=0, a=2, b=2)
    first = ShardSpec(command=task_command(2 * MB, 0))
    shards = (first, *[ShardSpec(stage=1, takes=(0,))] * 2)
    fields = {"estimate_s": 5, "output_bytes": 2 * MB, "guardians": 1, "limits": Limits(cores=2)}
    unprobed = StageSpec("second", "command", estimate_s=0.002)
    job = world.submit("ground", JobSpec("job", "command", shards, stages=(unprobed,), **fields))
    ended(world, job)
    nodes = [node for _, node in steps(world, job, "offered")]
    assert nodes[1] == nodes[0]


def test_a_node_that_declines_a_shard_is_no_holder_of_its_input(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = mesh(ground=0, a=1)
    cid = world.store("ground", b"x" * 2 * MB)
    admission = world.node("a").scheduler.runner.admission
    monkeypatch.setattr(type(admission), "decide", lambda *_: ("queue-full", None))
    job = world.submit("ground", JobSpec("job", "command", (ShardSpec(cid),), guardians=1))
    world.run_for(SECOND // 10)
    assert steps(world, job, "offered")
    assert not world.node("ground").context.blob_holders.of(cid)


@pytest.mark.long
@pytest.mark.extended
def test_guardians_are_not_replaced_while_the_uplink_brings_their_copy() -> None:
    """The input takes 80 s, and a learner of a small job is given 60 s."""
    world = mesh(ground=1, a=1, b=1, c=1, d=1)
    cid = world.store("ground", b"x" * 80 * UPLINK_BYTES)
    world.submit("ground", JobSpec("job", "command", (ShardSpec(cid),), estimate_s=200))
    world.run_for(90 * SECOND)
    assert sum(cid in world.node(name).blobs.pins for name in "abcd") == 2


@pytest.mark.long
def test_more_pipelines_than_slots_leave_no_slot_idle() -> None:
    world = mesh(ground=0, a=1, b=1)
    first = [ShardSpec(command=(str(number),)) for number in range(6)]
    shards = (*first, *(ShardSpec(stage=1, takes=(number,)) for number in range(6)))
    spec = JobSpec("job", "command", shards, estimate_s=5, stages=(SECOND_STAGE,), guardians=1)
    job = world.submit("ground", spec)
    ended(world, job)
    assert ended_s(world, job) == 5 + 12 * 5 // 2


@pytest.mark.parametrize(("thief", "moves"), [("ground", False), ("b", True)])
def test_stealing_does_not_drag_data_to_the_ground(thief: str, moves: bool) -> None:
    world = mesh(ground=1, a=1, b=1)
    holder = world.host("a").id
    spec = JobSpec("job", "command", (ShardSpec(),), estimate_s=60)
    request = request_of(world, spec, dependencies={0: Dependencies((Blob(BLOB, 2 * MB, holder),))})
    move = broker_of(world).move(request, holder, world.host(thief).id, world.now)
    assert (move is not None) == moves


def test_offers_name_only_earlier_holders_and_only_to_nodes_that_can_use_them() -> None:
    world = mesh(ground=0, a=1, b=1, old=1)
    context = world.node("ground").context
    a, b, old = (world.host(name).id for name in ("a", "b", "old"))
    lot = Lot(SECOND, size_bytes=2 * MB + 7, blobs=(Blob(BLOB, 2 * MB),))

    def offer(node: NodeId) -> tuple[object, int]:
        sources = holders.sources_for(context, lot, node, world.now)
        return sources, holders.record_offer(context, lot, node, world.now)

    assert offer(a) == (None, 2 * MB + 7)
    assert offer(b) == ((Source(BLOB, (a,)),), 7)
    assert offer(a) == (None, 7)
    assert offer(old) == (None, 2 * MB + 7)


def test_predicted_traffic_counts_each_link_that_a_byte_crosses() -> None:
    world = mesh(ground=0, a=1, b=1)
    context = world.node("ground").context
    ground, a, b = (world.host(name).id for name in ("ground", "a", "b"))
    lot = Lot(SECOND, size_bytes=2 * MB, output_bytes=300, blobs=(Blob(BLOB, 2 * MB),))
    runs = [(replace(lot, output_stays=True), a), (lot, b), (lot, b)]
    traffic = holders.predicted_traffic(context, ground, runs, world.now)
    assert traffic == Traffic(2 * MB, 2 * 300, 2 * MB + 2 * 300)
    assert context.blob_holders.of(BLOB) == ()


# --- sizes ----------------------------------------------------------------------------------------


def test_cores_or_memory_limit_the_shards_that_run_at_once() -> None:
    assert shards_at_once(Limits(), 8, 600) == 8
    assert shards_at_once(Limits(cores=3), 8, 0) == 2
    assert shards_at_once(Limits(cores=2, memory_mb=300), 8, 1_000) == 3
    assert shards_at_once(Limits(memory_mb=2_000), 8, 1_000) == 1


def test_wide_shards_queue_although_their_nodes_have_more_slots() -> None:
    world = mesh(ground=0, a=4, b=2)
    spec = JobSpec("job", "command", (ShardSpec(),) * 6, estimate_s=9, limits=Limits(cores=2))
    assert Counter(placed(world, spec)) == {("a", 9): 2, ("a", 18): 2, ("b", 9): 1, ("b", 18): 1}


# --- the order of ready shards --------------------------------------------------------------------


def job_of(*shards: ShardSpec) -> ActiveJob:
    spec = JobSpec("job", "command", shards, stages=(SECOND_STAGE,))
    return ActiveJob.of(JobId("job"), JobRow(spec, 0), NodeId("me"), [ShardRow() for _ in shards])


def test_the_shard_that_begins_the_longest_chain_is_placed_first() -> None:
    followers = (ShardSpec(takes=(2,), weight=3), ShardSpec(takes=(3,), weight=3))
    job = job_of(ShardSpec(weight=2), ShardSpec(stage=1), ShardSpec(), *followers)
    assert stages.rows_to_place(job) == [2, 1, 0]  # The chains take 7, 5 and 2 s.
    assert stages.rows_to_place(job, 1) == [2]


def test_guardians_copy_the_blobs_of_the_critical_path_first() -> None:
    short, long, late, part = map(Cid, ("short", "long", "late", "part"))
    shards = (ShardSpec(short), ShardSpec(long, weight=5), ShardSpec(late, takes=(0, 1)))
    spec = JobSpec("job", "command", shards, parts={long: (part,)})
    assert blobs_in_order(spec) == [long, part, short, late]


def test_finding_the_next_shards_does_not_look_at_all(monkeypatch: pytest.MonkeyPatch) -> None:
    job = job_of(*[ShardSpec()] * 500, *(ShardSpec(takes=(n,)) for n in range(500)))
    looked: list[int] = []
    monkeypatch.setattr(stages, "has_inputs", lambda job, shard: not looked.append(shard))
    assert stages.rows_to_place(job, 3) == looked == [0, 1, 2]


def test_parallel_branches_are_no_pipeline() -> None:
    takes = [(), (0,), (0,), (1, 2)]
    shards = tuple(ShardSpec(stage=stage, takes=each) for stage, each in enumerate(takes))
    assert gangs_of(JobSpec("job", "command", shards, stages=(SECOND_STAGE,) * 3)) == {}
