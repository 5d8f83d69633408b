"""A version of the sky whose blob is stored by other means than the sky's own fetch."""

import pytest
from msgspec import structs

from meshd.core import BlobStored
from protocols.cid import cid_of
from protocols.types import MINUTE, SECOND
from tests.network.sky.sky_worlds import numbers, publish, stored
from tests.sim.sample_worlds import cabled


@pytest.mark.parametrize("is_oversized", [False, True])
def test_it_is_used_at_once_unless_it_is_larger_than_its_listing(is_oversized: bool) -> None:
    world = cabled("ab")
    world.run_for(10 * SECOND)
    data = bytes(1_000)
    listed = structs.replace(stored(world, "a", 1, len(data)), cid=cid_of(data))
    publish(world, "a", structs.replace(listed, size=10) if is_oversized else listed)
    world.run_for(5 * SECOND)
    assert world.node("a").sky.awaited()
    host = world.host("a")
    world.inject(host, BlobStored(host.blobs.put(data), len(data)))
    world.run_for(MINUTE if is_oversized else SECOND)
    assert numbers(world, "a") == ([] if is_oversized else [1])
