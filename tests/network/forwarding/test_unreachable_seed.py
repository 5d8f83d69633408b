"""A bootstrap node that a member of the mesh cannot dial itself."""

import pytest

from meshd.core import BootstrapAddressChanged
from protocols.types import SECOND
from tests.sim.sample_worlds import cabled
from tests.stored_scenarios import REGRESSIONS, StoredScenario


def test_a_seed_that_cannot_be_dialled_is_not_a_missing_neighbour() -> None:
    world = cabled("ab", "bs")
    seed = world.host("s")
    world.inject(world.host("a"), BootstrapAddressChanged(seed.id, seed.address))
    world.run_for(40 * SECOND)
    assert world.recorder.notes["link-failed"] > 0
    assert seed.id not in world.node("a").membership.missing
    assert not world.recorder.notes["node-suspected"]


@pytest.mark.long
def test_a_retry_during_an_early_first_pass_bridges_no_gap() -> None:
    """The first dial times out just after a planned link comes up, early by the node's clock."""
    result = StoredScenario.from_file(REGRESSIONS / "seed-retried-in-an-early-pass.toml").run()
    assert result.details == ""
    assert result.reached["a seed was dialled"] == 2
