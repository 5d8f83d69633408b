"""Tests that a daemon leaves a third node out of a fetch over a fast link of a local network."""

from dataclasses import replace

import pytest

from protocols.link import Instance
from protocols.types import MILLISECOND, SECOND
from sim.world import World
from tests.network.blobs.piece_fetches import T0
from tests.network.blobs.run_worlds import OPTIONS, Transfer

PIECES = 160
"""Size of the blob, which is large enough for several paths."""


@pytest.mark.parametrize(
    ("is_daemon", "delay_ms", "mbps", "is_relayed"),
    [(True, 1, 250, False), (True, 1, 100, True), (True, 8, 250, True), (False, 1, 250, True)],
)
def test_only_a_fast_local_link_is_used_alone(
    is_daemon: bool, delay_ms: int, mbps: int, is_relayed: bool
) -> None:
    world = World(1, start=T0, physics=OPTIONS)
    for name in "arz":
        host = world.add(name)
        if is_daemon:
            host.config = replace(host.config, instance=Instance(name))
    world.start()
    for one, other in ("az", "ar", "rz"):
        world.connect(one, other, delay_ms * MILLISECOND, (mbps * 1e6, mbps * 1e6))
    world.run_for(5 * SECOND)
    transfer = Transfer(world, PIECES)
    world.run_for(3 * SECOND)
    assert world.host("z").blobs.size(transfer.cid) is not None
    assert (("r", "z") in transfer.pieces) == is_relayed
