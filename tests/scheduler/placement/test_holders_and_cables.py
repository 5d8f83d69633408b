"""Tests that shards stay with their published inputs, and keep large data off thin cables."""

import pytest

from meshd.daemon.standing_transfers import RouteLink, links_of, transfer_along
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import MILLISECOND, SECOND
from sim.world import World

pytestmark = pytest.mark.long


def star(thin="", **slots):
    """Return workers at growing distances around a hub without slots. Thin cables have 100 kb/s."""
    world = World(1, start=1_000 * SECOND)
    for name, count in {"hub": 0, **slots}.items():
        world.add(name, work=WorkPolicy(count, ("onnx",)))
    world.start()
    for number, name in enumerate(slots, 1):
        world.connect("hub", name, number * MILLISECOND, (1e5 if name in thin else 1e10,) * 2)
    world.run_for(20 * SECOND)
    return world


def held(world, holders, size=100):
    return tuple(
        ShardSpec(
            world.store(name, bytes([number]) * size), held_by=world.host(name).id, input_bytes=size
        )
        for number, name in enumerate(holders)
    )


def makers(world, shards, estimate_s=2.0, **more):
    """Run a job, and return the names of the nodes that ran its shards."""
    job = world.submit(
        "hub", JobSpec("work", "onnx", shards, estimate_s=estimate_s, guardians=1, **more)
    )
    world.run_for(SECOND)
    while (view := world.node("hub").scheduler.find(job)).row.status is JobStatus.RUNNING:
        world.run_for(SECOND)
    assert view.row.status is JobStatus.COMPLETED
    return "".join(world.name_of(row.holder) for row in view.rows)


@pytest.mark.parametrize(
    ("slots", "holders", "nodes"),
    [(1, "aaabbbccc", "aaabbbccc"), (2, "ccbbaaaa", "ccbbaaaa"), (1, "aaabbc", "aacbbc")],
)
def test_a_shard_leaves_its_input_only_for_a_node_that_would_be_idle(slots, holders, nodes):
    world = star(a=slots, b=1, c=1)
    assert makers(world, held(world, holders)) == nodes


@pytest.mark.extended
@pytest.mark.parametrize("estimate_s", [0.02, 1.0])
def test_a_job_of_several_rounds_stays_with_its_inputs(estimate_s):
    world = star(a=1, b=1)
    holders = "a" * 80 + "b" * 80
    nodes = makers(world, held(world, holders), estimate_s)
    assert sum(node != holder for node, holder in zip(nodes, holders, strict=True)) <= 8


def test_pipelines_begin_at_their_inputs():
    world = star(a=1, b=1)
    shards = (*held(world, "aabb", 200_000), *(ShardSpec(stage=1, takes=(i,)) for i in range(4)))
    assert makers(world, shards, stages=(StageSpec("next", "onnx"),))[:4] == "aabb"


@pytest.mark.parametrize("data", ["input", "output", "none"])
def test_large_data_waits_for_a_slot_rather_than_cross_a_thin_cable(data):
    world = star("a", a=1, b=1)
    inputs = [world.store("hub", bytes([i]) * (500_000 if data == "input" else 9)) for i in (1, 2)]
    nodes = makers(world, tuple(map(ShardSpec, inputs)), output_bytes=500_000 * (data == "output"))
    assert set(nodes) == set("ab" if data == "none" else "b")


def test_a_thin_cable_to_one_node_does_not_keep_published_files_from_another():
    world = star("a", a=1, b=1, c=1)
    assert set(makers(world, held(world, "ccc", 500_000))) == set("bc")


async def test_a_transfer_takes_the_measured_rate_and_marks_an_assumed_one():
    world = star("a", a=1, b=1)
    router = world.node("b").router
    links = links_of(router, router.predict(world.host("b").id, world.host("a").id, world.now))
    transfer = await transfer_along(links, 1_000_000, world.now, world.name_of, None)
    assert [hop["rate_basis"] for hop in transfer["hops"]] == ["assumed", "measured"]
    assert transfer["takes_s"] == pytest.approx(80, rel=0.1)
    assert (await transfer_along(links, 10**15, world.now, world.name_of, None))["arrive"] is None


async def test_planned_contacts_are_searched_from_the_time_at_which_the_file_reaches_them():
    async def planned(first, last, ready):
        assert (first, last, ready) == ("b", "d", 8 * SECOND)
        return {"arrive": "later", "takes_s": 60.0, "hops": []}

    links = [RouteLink("a", "b", 0, True, 1_000)]
    links += [RouteLink(*ends, 0, False, None) for ends in ("bc", "cd")]
    assert (await transfer_along(links, 1_000, 0, str, planned))["takes_s"] == 68
