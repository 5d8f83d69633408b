"""A letter's receipt follows it closely, even if the letter is first across a healed partition."""

import pytest

from protocols.types import MILLISECOND, SECOND
from sim.world import World, post_letter

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(1, 9))
def test_a_receipt_does_not_wait_for_a_retransmission_after_a_partition(seed: int):
    world = World(seed, start=1_000 * SECOND)
    for name in "abcd":
        world.add(name)
    world.start()
    for a, b in ("ab", "bc", "cd", "da"):
        world.connect(a, b, 10 * MILLISECOND)
    world.run_for(5 * SECOND)
    world.partition("ab")
    letter = world.recorder.letters[post_letter(world, "a", "c")]
    world.run_for(10 * SECOND)
    world.heal()
    world.run_for(60 * SECOND)
    assert letter.state == "ok"
    assert letter.settled_at - letter.arrived_at < 2 * SECOND
