"""Tests, in simulated time, that blobs cross slow routes as compressed differences."""

from dataclasses import replace

import pytest
from msgspec import UNSET

from meshd.core import BlobKept, BlobUnwanted, BlobWanted, PackBlob
from meshd.network.blobs import disk_effects
from meshd.network.blobs.packs import work
from protocols.cid import cid_of
from protocols.types import MINUTE, SECOND
from tests.network.blobs.pack_inputs import ALWAYS, cost, edited, finish, mesh, noise, table, want

OLD = noise(600_000)
NEW = edited(OLD, 300_000)
SMALL = 6_000
"""Bytes on the links that count as only the change, with its requests and any heartbeats."""

PASSES = [("ground", "sat", hour * 3_600, hour * 3_600 + 60) for hour in range(12)]


@pytest.fixture
def packings(monkeypatch) -> list[PackBlob]:
    """The requests to make a pack that any store has received."""
    requests = []

    def perform(effect, store):
        requests.extend([effect] * isinstance(effect, PackBlob))
        return work.perform_pack_effect(effect, store)

    monkeypatch.setattr(disk_effects, "perform_pack_effect", perform)
    return requests


def test_a_new_version_costs_its_change_and_leaves_no_pack_behind():
    world = mesh()
    assert cost(world, OLD) > len(OLD)
    assert cost(world, NEW) < SMALL
    assert set(world.host("sat").blobs.cids()) == {cid_of(OLD), cid_of(NEW)}
    sent, _ = world.node("ground").blobs.saved_bytes()
    assert world.node("sat").blobs.saved_bytes() == (0, sent)
    assert len(NEW) - SMALL < sent < len(NEW)
    world.run_for(11 * MINUTE)
    store = world.host("ground").blobs
    assert set(filter(store.is_pinned, store.cids())) == {cid_of(OLD), cid_of(NEW)}


@pytest.mark.parametrize("rate_bps", [4e3, 64e3, 100e6])
def test_text_is_compressed_on_any_slow_route(rate_bps):
    assert cost(mesh(rate_bps=rate_bps), table(60_000), tenant=UNSET) < 30_000


def test_a_fast_route_makes_no_pack(packings):
    world = mesh(rate_bps=101e6)
    cost(world, OLD)
    assert cost(world, NEW) > len(NEW) and not packings


def test_a_source_that_may_not_compress_makes_no_pack(packings):
    world = mesh()
    ground = world.host("ground")
    world.kill("ground")
    ground.config = replace(ground.config, compress=False)
    world.restart("ground")
    world.run_for(5 * SECOND)
    assert cost(world, table(60_000)) > 60_000 and not packings


@pytest.mark.parametrize("tenant", ["bob", UNSET])
def test_the_blobs_of_another_tenant_are_no_bases(tenant, packings):
    world = mesh()
    cost(world, OLD)
    assert cost(world, NEW, tenant) > len(NEW)
    assert [each.tags for each in packings] == [(), ()]


def test_a_base_outlasts_its_release_and_the_restart_of_both_ends():
    world = mesh()
    cost(world, OLD)
    world.deliver(world.host("sat"), BlobUnwanted(cid_of(OLD)))
    for name in ("ground", "sat"):
        world.kill(name)
        world.restart(name)
    world.run_for(MINUTE)
    assert cost(world, NEW) < SMALL


def test_a_base_is_found_by_its_size_among_many_later_blobs():
    world = mesh()
    cost(world, OLD)
    for seed in range(20):
        cost(world, noise(20_000, seed + 1))
    assert cost(world, NEW) < SMALL


@pytest.mark.parametrize("name", ["ground", "sat"])
@pytest.mark.parametrize("fault", ["lost", "damaged"])
def test_a_blob_arrives_although_its_base_is_faulty(name, fault):
    world = mesh()
    cost(world, OLD)
    world.deliver(world.host("sat"), BlobUnwanted(cid_of(OLD)))
    world.deliver(world.host("ground"), BlobKept(cid_of(OLD), False))
    store = world.host(name).blobs
    if fault == "lost":
        store._delete(cid_of(OLD))
    else:
        store.flip(cid_of(OLD), 8 * 400_000)
    assert len(NEW) < cost(world, NEW) < 1.1 * len(NEW)
    assert set(world.host("sat").blobs.cids()) <= {cid_of(OLD), cid_of(NEW)}


def test_a_blob_arrives_although_there_is_no_room_beside_its_base():
    world = mesh()
    cost(world, OLD)
    world.deliver(world.host("sat"), BlobUnwanted(cid_of(OLD)))
    world.host("sat").blobs.bytes_max = 900_000
    assert cost(world, NEW) > len(NEW)


def test_a_source_with_a_full_disk_sends_the_blob_as_it_is():
    world = mesh()
    data = table(200_000)
    cid = want(world, data)
    world.host("ground").blobs.full = True
    finish(world, cid, data)
    assert world.medium.bytes_carried > len(data)


def test_a_source_whose_packing_hangs_sends_the_blob_as_it_is(monkeypatch):
    monkeypatch.setattr(work, "_pack_or_decline", lambda *_: [])
    world = mesh()
    assert cost(world, table(200_000)) > 200_000
    assert 120 * SECOND < world.now < 135 * SECOND


@pytest.mark.long
@pytest.mark.parametrize("restarted", [None, "ground", "sat"])
def test_a_pack_resumes_in_later_passes(restarted, packings):
    """A pass carries 60 kB, the source deletes the pack in each gap, and a crash tears pieces."""
    world = mesh(PASSES, 8e3)
    world.host("ground").blobs.keeps_released = False
    data = table(900_000)
    cid = want(world, data)
    world.run_for(90 * MINUTE)
    progress = world.node("sat").blobs.progress(cid)
    assert progress.size == len(data) and progress.pack_size < len(data) / 3
    assert 0.2 * len(data) < progress.received_bytes < 0.9 * len(data)
    if restarted:
        world.kill(restarted)
        world.restart(restarted)
        world.run_for(SECOND)
        want(world, data)
    finish(world, cid, data)
    assert world.medium.bytes_carried < (2.1 if restarted == "sat" else 1.4) * progress.pack_size
    assert len(packings) > 1


def test_a_rollout_through_a_relay_shares_one_pack(packings):
    nodes = [f"sat{number}" for number in range(4)]
    world = mesh([("ground", "relay", *ALWAYS), *(("relay", each, *ALWAYS) for each in nodes)], 5e5)
    old = noise(100_000)
    for data in (old, edited(old, 50)):
        before = world.medium.bytes_carried
        packings.clear()
        cids = [want(world, data, node=each) for each in nodes]
        for cid, each in zip(cids, nodes, strict=True):
            finish(world, cid, data, each)
    assert world.medium.bytes_carried - before < len(nodes) * SMALL
    assert len(packings) == 1


def test_a_node_that_got_a_pack_makes_one_for_the_next():
    world = mesh([("ground", "sat", *ALWAYS), ("sat", "far", *ALWAYS)])
    for data in (OLD, NEW):
        cost(world, data)
        before = world.medium.bytes_carried
        wanted = BlobWanted(cid_of(data), world.host("sat").id, MINUTE, tenant="alice")
        world.deliver(world.host("far"), wanted)
        finish(world, cid_of(data), data, "far")
    assert world.medium.bytes_carried - before < SMALL
