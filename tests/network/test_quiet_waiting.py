"""Work that waits is woken by the event that can change its fate, and does not poll for it."""

from collections import Counter

import pytest

from meshd.core import FileRemoved, FilesWanted, RoutesChanged, VerdictChanged
from meshd.network.files.published import ADVERTISE_EMPTY_NS
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.letters.outbox import LetterOutbox
from meshd.orbits.contacts import plan_from_contacts
from protocols.features import FILES
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.world import World, post_letter
from tests.network.files.file_worlds import listed, publish
from tests.network.files.file_worlds import sent as sent
from tests.network.forwarding.forwarder_harness import LINE, T0, B, C, ForwarderHarness, P
from tests.sim.sample_worlds import LIGHT, START, WORKER


def declare(world: World, at: str, node: str, verdict: str) -> None:
    world.inject(world.host(at), VerdictChanged(world.host(node).id, verdict))


@pytest.fixture
def calls(monkeypatch) -> Counter[str]:
    """Count how often any node routes a packet, and sends or reviews a letter."""
    counts = Counter[str]()

    def count(owner: type, name: str) -> None:
        method = getattr(owner, name)

        def counted(*arguments):
            counts[name] += 1
            return method(*arguments)

        monkeypatch.setattr(owner, name, counted)

    count(Forwarder, "_route")
    count(LetterOutbox, "_with_next_review")
    return counts


def one_late_pass() -> World:
    """Return a satellite that meets its station at the start, and again after three hours."""
    rows = [(0, 1, START + n * 3 * HOUR, START + n * 3 * HOUR + MINUTE) for n in range(2)]
    plan = plan_from_contacts(["satellite", "ground"], rows, LIGHT, (START, START + 12 * HOUR))
    world = World(1, plan)
    world.add("sat", plan.names[0], WORKER)
    world.add("ground", plan.names[1], WORKER)
    world.start()
    world.run_for(10 * MINUTE)
    return world


def pair() -> World:
    world = World(1, start=START)
    world.add("a")
    world.add("b")
    world.start()
    world.connect("a", "b", 10 * MILLISECOND)
    world.run_for(5 * SECOND)
    return world


def test_a_packet_without_a_route_sleeps_until_routes_change():
    relay = ForwarderHarness(B, LINE)
    relay.offer(C, lifetime_s=500)
    relay.router.handle(VerdictChanged(C, "gone"), T0)
    assert relay.hear(RoutesChanged()) == []
    assert relay.forwarder.next_deadline() == T0 + 500 * SECOND
    now = T0 + 100 * SECOND
    assert relay.link(C, now) == []
    relay.router.handle(VerdictChanged(C, "alive"), now)
    assert len(relay.hear(RoutesChanged(), now)) == 1
    assert [(each.packet.id, each.sent_to) for each in relay.forwarder.view()] == [(P, C)]


@pytest.mark.long
@pytest.mark.parametrize("is_posted_first", [True, False])
def test_a_letter_for_a_gone_node_waits_quietly_and_takes_the_next_pass(calls, is_posted_first):
    world = one_late_pass()
    if not is_posted_first:
        declare(world, "sat", "ground", "gone")
    letter = world.recorder.letters[post_letter(world, "sat", "ground", lifetime_ns=8 * HOUR)]
    world.run_for(SECOND)
    declare(world, "sat", "ground", "gone")
    calls.clear()
    world.run_until(START + 3 * HOUR - 5 * SECOND)
    assert max(calls.values()) <= 25
    declare(world, "sat", "ground", "alive")
    world.run_for(7 * SECOND)
    assert letter.state == "ok"


@pytest.mark.long
def test_a_letter_without_a_route_expires_on_time():
    world = one_late_pass()
    declare(world, "sat", "ground", "gone")
    expires_at = world.now + 5 * MINUTE
    letter = world.recorder.letters[post_letter(world, "sat", "ground", lifetime_ns=5 * MINUTE)]
    world.run_until(expires_at + SECOND)
    assert letter.state == "expired"


@pytest.mark.long
def test_a_letter_that_no_route_can_deliver_in_time_is_not_retried(calls):
    world = one_late_pass()
    letter = world.recorder.letters[post_letter(world, "sat", "ground", lifetime_ns=HOUR)]
    world.run_for(HOUR + SECOND)
    assert letter.state == "expired"
    assert calls["_with_next_review"] <= 12


@pytest.mark.long
def test_polls_end_after_the_last_file_and_resume_with_the_next(sent):
    world = pair()
    world.inject(world.host("a"), FilesWanted())
    for name in ("first", "second"):
        publish(world, "b", name)
        world.run_for(2 * SECOND)
        assert list(listed(world, "a", "b")) == [name]
        world.inject(world.host("b"), FileRemoved(name))
        world.run_for(ADVERTISE_EMPTY_NS + 2 * MINUTE)
        sent.clear()
        world.run_for(10 * MINUTE)
        assert not sent
        assert not listed(world, "a", "b")


def test_a_node_whose_files_come_and_go_keeps_its_presence():
    world = pair()
    members = world.node("a").cluster.directory.members
    publish(world, "b", "kept")
    world.run_for(SECOND)
    before = members[world.host("b").id]
    assert FILES in before.presence.features
    world.inject(world.host("b"), FileRemoved("kept"))
    world.run_for(MINUTE)
    assert members[world.host("b").id] == before
    publish(world, "b", "kept")
    world.run_for(ADVERTISE_EMPTY_NS + MINUTE)
    assert FILES in members[world.host("b").id].presence.features
