"""Tests, in simulated time, that a blob which many shards need comes from its nearest holder."""

from collections.abc import Sequence
from itertools import pairwise
from random import Random

import pytest

from meshd.core import BlobWanted, OwnerKind
from meshd.network.blobs import referrals
from meshd.scheduler.jobs.shared_blobs import shared_blobs
from protocols.blob import UPSTREAM_MAX, FetchState
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import MILLISECOND, MINUTE, SECOND, Cid, NodeId
from sim import Simulation
from sim.world import World
from tests.network.blobs.fetch_worlds import world_of
from tests.sim import lattice_worlds

SIZE = 10**6
"""Size of the shared blob, which takes one second on each link."""

NAMES = [f"n{number}" for number in range(5)]
"""The nodes of a chain, of which the first has the blob."""

BOTH_MODES = pytest.mark.parametrize("mode", ["full", "flows"])
"""Runs a test with packets and with flows."""


def chain(mode: str, *detours: tuple[str, str]) -> Simulation:
    pairs = (*pairwise(NAMES), *detours)
    contacts = [{"between": list(pair), "rate_bps": 8.0 * SIZE} for pair in pairs]
    members = sorted({name for pair in pairs for name in pair})
    scenario = {"members": members, "contacts": contacts, "mode": mode, "node": {"roster": "all"}}
    mesh = Simulation(scenario, trace=False)
    mesh.run_for(3)
    return mesh


def broadcast(mesh: Simulation, guardians: int = 1) -> str:
    job = {"model_bytes": SIZE, "input_bytes": 100, "estimate_s": 20, "guardians": guardians}
    return mesh.submit("n0", "n0", shards=4, on=NAMES[1:], **job)


def most_copies(mesh: Simulation) -> float:
    return mesh.table("samples").query("metric == 'link_bytes'").value.max() / SIZE


def shared(world: World, name: str, kind: OwnerKind = OwnerKind.MODEL) -> Cid:
    cid = world.store(name, bytes(SIZE))
    world.node(name).blobs.holds.declare(kind, ("test",), [cid])
    return cid


def sources(world: World, cid: Cid, names: Sequence[str], seconds: int) -> list[str]:
    """Make the nodes ask the first one in turn, and return from where each has got the blob."""
    for name in names[1:]:
        world.inject(world.host(name), BlobWanted(cid, world.host(names[0]).id, MINUTE))
        world.run_for(10 * MILLISECOND)
    world.run_for(seconds * SECOND)
    name_of = {host.id: name for name, host in world.hosts.items()}
    return [name_of[world.node(name).blobs.pins.source_of(cid)] for name in names[1:]]


def line(names: Sequence[str]) -> World:
    return world_of([(a, b, 0, 9_000) for a, b in pairwise(names)])


@pytest.mark.long
@BOTH_MODES
@pytest.mark.parametrize("guardians", [1, pytest.param(3, marks=pytest.mark.extended)])
def test_a_model_crosses_each_link_of_a_chain_once(mode: str, guardians: int) -> None:
    with chain(mode) as mesh:
        broadcast(mesh, guardians)
        mesh.run_for(6)
        assert len({run.node for run in mesh.shard_runs()}) == 4
        assert most_copies(mesh) < 1.2


@pytest.mark.long
@BOTH_MODES
@pytest.mark.parametrize("fault", ["kill", "pause", "fill-disk"])
@pytest.mark.parametrize("after_s", [1.5, pytest.param(2.5, marks=pytest.mark.extended)])
def test_a_holder_that_fails_costs_only_time(mode: str, fault: str, after_s: float) -> None:
    """The holder `n2` receives the model in the job's second second, and sends it in the third."""
    with chain(mode, ("n1", "relay"), ("relay", "n3")) as mesh:
        job = broadcast(mesh)
        mesh.run_for(after_s)
        mesh.do(fault, nodes="n2")
        mesh.run_for(20)
        assert {"n1", "n3", "n4"} <= {run.node for run in mesh.shard_runs()}
        mesh.run_for(60)
        assert mesh.job(job).status == "completed"


@pytest.mark.long
@BOTH_MODES
def test_the_input_of_one_shard_comes_from_its_origin(mode: str) -> None:
    """Two guardians and the worker each fetch it over the first link."""
    with chain(mode) as mesh:
        mesh.submit("n0", "n0", shards=1, on=["n4"], input_bytes=SIZE, model_bytes=100, guardians=3)
        mesh.run_for(6)
        assert most_copies(mesh) == pytest.approx(3, abs=0.2)


def test_a_blob_of_unknown_use_is_shared_from_its_third_requester() -> None:
    world = line(NAMES)
    cid = shared(world, "n0", OwnerKind.KEPT)
    assert sources(world, cid, NAMES, 6) == ["n0", "n0", "n2", "n3"]


def test_neighbours_of_the_origin_wait_for_no_other_node() -> None:
    world = world_of([(a, b, 0, 9_000) for a in NAMES for b in NAMES if a < b])
    assert sources(world, shared(world, "n0"), NAMES, 2) == ["n0"] * 4


@pytest.mark.long
@pytest.mark.extended
def test_a_holder_continues_a_tree_that_is_deeper_than_a_path_vector() -> None:
    names = [f"n{number:02}" for number in range(UPSTREAM_MAX + 6)]
    world = line(names)
    found = sources(world, shared(world, names[0]), names, 20)
    assert max(map(found.count, found)) <= 2


def test_no_order_of_requests_makes_nodes_wait_in_a_cycle() -> None:
    world = line(NAMES)
    cid = shared(world, "n0")
    context = world.node("n0").context
    tracker = referrals.Referrals(context.me, context.router, context.cluster, context.holds)
    peers = [world.host(name).id for name in NAMES[1:]]
    parents: dict[NodeId | None, NodeId | None] = {}
    rng = Random(1)
    for peer in rng.choices(peers, k=100):
        state = FetchState(5, None, tuple(rng.sample(peers, rng.randrange(3))))
        node = parents[peer] = tracker.holder_for(peer, cid, SIZE, state, world.now)
        for _ in peers:
            node = parents.get(node)
        assert node is None


@pytest.mark.long
def test_far_nodes_of_a_lattice_pass_a_blob_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(referrals, "SPREAD_BYTES", SIZE)
    names = lattice_worlds.lattice_and_plan(lattice_worlds.RING)[1].names[:13]
    world = lattice_worlds.mesh(names, lattice_worlds.RING)
    readers = [names[number] for number in (0, 1, 2, 9, 10, 12)]
    for name in readers[1:]:
        world.introduce(world.host(name), [world.host(names[0]).id])
    assert sources(world, shared(world, names[0]), readers, 2) == readers[:-1]


def test_a_job_shares_only_the_blobs_that_two_shards_read() -> None:
    model, part, table, own, merger = (cid_of(bytes([number])) for number in range(5))
    shards = (ShardSpec(own, more_inputs=(table,)), ShardSpec(table), ShardSpec(stage=1))
    stages = (StageSpec(name="merge", kind="onnx", model=merger),)
    spec = JobSpec(
        name="j", kind="onnx", model=model, shards=shards, stages=stages, parts={model: (part,)}
    )
    assert set(shared_blobs(spec)) == {model, part, table}
