"""A bootstrap node that a member of the mesh cannot dial itself."""

from __future__ import annotations

from meshd.core import BootstrapAddressChanged
from protocols.types import SECOND
from tests.sim.sample_worlds import cabled


def test_a_seed_that_cannot_be_dialled_is_not_a_missing_neighbour() -> None:
    world = cabled("ab", "bs")
    seed = world.host("s")
    world.inject(world.host("a"), BootstrapAddressChanged(seed.id, seed.address))
    world.run_for(40 * SECOND)
    assert world.recorder.notes["link-failed"] > 0
    assert seed.id not in world.node("a").membership.missing
    assert not world.recorder.notes["node-suspected"]
