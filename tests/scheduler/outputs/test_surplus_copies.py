"""The removal of a second copy whose holder has been replaced, under the simulator."""

from dataclasses import replace

import pytest

from meshd.scheduler.jobs.outputs import surplus_copies
from meshd.scheduler.jobs.outputs.surplus_copies import SurplusCopies
from protocols.features import OLDEST_PEER
from protocols.files import CopiesChecked
from protocols.types import MINUTE, SECOND
from sim.invariants.invariant import Violation
from tests.network.files.file_worlds import own
from tests.scheduler.outputs.copy_worlds import counts, publishing, replaced

pytestmark = pytest.mark.long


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


@pytest.mark.parametrize(("is_wiped", "expected"), [(False, [1, 1, 0]), (True, [0, 1, 1])])
def test_a_successor_that_is_too_old_counts_only_if_it_lists_the_copy(is_wiped, expected):
    world = replaced()
    host = world.host("a")
    features = tuple(each for each in host.config.features if each != OLDEST_PEER)
    host.config = replace(host.config, features=features)
    if is_wiped:
        world.wipe("a")
    world.kill("a")
    world.restart("a")
    world.connect("a", "b")
    world.run_for(MINUTE)
    world.restart("c")
    world.run_for(MINUTE)
    assert counts(world) == expected
