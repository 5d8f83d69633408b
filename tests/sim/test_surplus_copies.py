"""The removal of a second copy whose holder has been replaced, under the simulator."""

from __future__ import annotations

import pytest

from meshd.scheduler.jobs.outputs import surplus_copies
from meshd.scheduler.jobs.outputs.surplus_copies import SurplusCopies
from protocols.files import CopiesChecked
from protocols.types import MINUTE, SECOND
from sim.invariants.invariant import Violation
from sim.scenario.actions import Submit
from sim.world import submit_job
from tests.sim.file_worlds import own
from tests.sim.sample_worlds import cabled

pytestmark = pytest.mark.long


def publishing(shards=1):
    """Return three nodes at the instant when c has stored a copy, but b has not heard of that."""
    world = cabled("ab", "ac", "bc")
    world.run_for(5 * SECOND)
    keys = {"on": ("b",), "estimate_s": 1.0, "publish": "p", "publish_copies": 2}
    submit_job(world, Submit(source="a", sink="a", shards=shards, **keys))
    world.run_while(lambda: not own(world, "c"), world.now + MINUTE)
    return world


def replaced(shards=1):
    """Return the nodes when c is about to return, after a has taken over its copies."""
    world = publishing(shards)
    world.run_for(20 * SECOND)
    world.kill("c")
    world.run_for(6 * MINUTE)
    assert len(own(world, "a")) == shards
    return world


def counts(world):
    return [len(own(world, name)) for name in "abc"]


def test_a_holder_that_was_given_up_removes_its_copies_page_by_page(monkeypatch):
    monkeypatch.setattr(surplus_copies, "CHANGES_MAX", 2)
    world = replaced(shards=3)
    world.restart("c")
    world.run_for(MINUTE)
    assert counts(world) == [3, 3, 0]
    assert [world.node(name).publications.next_deadline() for name in "abc"] == [None] * 3
    world.check_liveness()


def test_an_invariant_finds_a_surplus_copy_that_stays(monkeypatch):
    monkeypatch.setattr(SurplusCopies, "watch", lambda *_: None)
    world = replaced()
    world.restart("c")
    world.run_for(MINUTE)
    with pytest.raises(Violation, match="a surplus copy of an output is removed"):
        world.check_liveness()


@pytest.mark.parametrize("lost", ["a", "b"])
def test_a_copy_stays_if_one_of_the_other_two_is_lost(lost):
    world = replaced()
    world.destroy(lost)
    world.restart("c")
    world.run_for(MINUTE)
    assert own(world, "c")


def test_a_reply_is_void_once_the_maker_has_asked_for_copies_again(monkeypatch):
    requests = []

    def disagree(self, source, request, now):
        requests.append(request)
        reply = self._courier.send(source, CopiesChecked(request.nonce, 0, ()), now)
        return [] if request.files else [reply]

    monkeypatch.setattr(SurplusCopies, "on_request", disagree)
    world = publishing()
    world.run_for(15 * SECOND)
    reply = CopiesChecked(requests[-1].nonce, 0, (requests[-1].files[0].name,))
    surplus = world.node("c").publications.surplus
    assert surplus.on_reply(world.host("a").id, reply, world.now) == []
    surplus.watch(world.host("b").id, world.now)
    assert surplus.on_reply(world.host("b").id, reply, world.now) == []
    assert counts(world) == [0, 1, 1]
