"""Streams of letters after a lost disk, and what the invariants excuse about them."""

import pytest

from meshd.network.letters.mailbox import Mailbox
from protocols.letter import STREAM_PASSED
from protocols.types import HOUR, MINUTE, SECOND
from sim.engine.host import SkewedClock
from sim.invariants.invariant import Violation
from sim.invariants.waivers import Waiver, waivers_in
from sim.world import World, post_letter
from tests.scheduler.jobs.guarded_jobs import full_mesh

pytestmark = pytest.mark.long


def wipe(world: World, name: str) -> None:
    world.wipe(name)
    world.recover()
    world.run_for(MINUTE + SECOND // 2)


def post(world: World) -> str:
    letter = post_letter(world, "a", "b", b"", stream="log")
    world.run_for(5 * SECOND)
    return letter


def test_a_stream_goes_on_after_a_wrong_date_and_then_a_wipe_of_its_sender() -> None:
    world = full_mesh()
    for clock in (SkewedClock(world.now, 24 * HOUR), None):
        world.kill("a")
        world.host("a").clock = clock
        world.host("a").waived.add("clock")
        world.restart("a")
        post(world)
    world.run_for(10 * MINUTE)
    wipe(world, "a")
    for _ in range(5):
        post(world)
    letters = world.recorder.letters.values()
    assert [(each.state, each.arrived_at is not None) for each in letters] == [("ok", True)] * 7


def test_a_letter_that_a_wiped_receiver_held_uses_a_waiver() -> None:
    world = full_mesh()
    post(world)
    wipe(world, "b")
    world.check_liveness()
    assert Waiver.LOST_LETTERS in waivers_in(world.checker.reached)


@pytest.mark.parametrize("end", ["a", "b"])
def test_a_wipe_does_not_excuse_the_loss_of_a_later_letter(end: str, monkeypatch) -> None:
    world = full_mesh()
    wipe(world, end)
    monkeypatch.setattr(Mailbox, "receive", lambda *_: (STREAM_PASSED, []))
    post(world)
    with pytest.raises(Violation, match="a stored letter is delivered"):
        world.check_liveness()


def test_a_wipe_does_not_excuse_a_false_receipt(monkeypatch) -> None:
    world = full_mesh()
    wipe(world, "a")
    monkeypatch.setattr(Mailbox, "receive", lambda *_: ("ok", []))
    with pytest.raises(Violation, match="a delivered letter has become readable"):
        post(world)
