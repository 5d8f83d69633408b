"""Only a few of the released states of a service stay in a node's cache."""

import pytest

from meshd.core import OwnerKind, ReleaseBlob
from meshd.host.adapters.blob_store import BlobStore
from meshd.network.blobs.pins import CACHED_SERVICES_MAX, STATES_CACHED_MAX, PinSet
from protocols.jobspec import PlacementSpec
from protocols.types import SECOND
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import serve


def evicted_by(pins, service, cid):
    """Store, hold and release a state, and return the effects besides its own release."""
    pins.put(cid, 0)
    pins.holds.declare(OwnerKind.SHARD, "turn", [cid])
    pins.holds.mark_states(service, [cid])
    pins.holds.release(OwnerKind.SHARD, "turn")
    return pins.settle(cid)[1:]


def test_a_state_evicts_only_unused_states_of_its_own_service():
    pins = PinSet()
    evicted_by(pins, "quiet", "only")
    assert not any(evicted_by(pins, "busy", str(n)) for n in range(STATES_CACHED_MAX))
    pins.put("0", 0)
    assert evicted_by(pins, "busy", "next") == []
    assert evicted_by(pins, "busy", "last") == [ReleaseBlob("1", evicts=True)]
    assert not any(evicted_by(pins, str(n), "x") for n in range(CACHED_SERVICES_MAX - 2))
    assert evicted_by(pins, "new", "x") == [ReleaseBlob("only", evicts=True)]


def test_the_store_evicts_no_blob_that_is_pinned_or_being_read(tmp_path):
    store = BlobStore(tmp_path, 1 << 24)
    cid = store.put(b"state")
    store.evict(cid)
    store.release(cid)
    with store.using(cid):
        store.evict(cid)
    assert store.has(cid)
    store.evict(cid)
    assert not list(tmp_path.glob(f"{cid}*"))


@pytest.mark.long
@pytest.mark.parametrize("guardians", [0, 3])
def test_states_pile_up_on_no_node(guardians):
    world = full_mesh("abc", keeps_released_blobs=True)
    serve(world, guardians=guardians, placement=PlacementSpec(nodes=(world.host("b").id,)))
    world.run_for(20 * SECOND)
    stores = [host.blobs for host in world.hosts.values()]
    cached = [sum(not store.is_pinned(cid) for cid in store.cids()) for store in stores]
    assert STATES_CACHED_MAX <= max(cached) <= STATES_CACHED_MAX + 1  # The program may be cached.
