"""Tests that digests become rare while tables agree, and that a loss is still repaired quickly."""

from collections.abc import Callable, Iterable

import pytest

import protocols
from meshd.core import Effect, LinkReady, MessageReceived, Publish, SendFrame, TimerFired
from meshd.network.gossip.digest_schedule import ANTI_ENTROPY_NS, CALM_NS, CHECK_NS, EAGER_NS
from protocols.gossip import Digest
from protocols.types import HOUR, SECOND, LinkId, NodeId
from tests.network.gossip.gossip_harness import T0, gossip, known, presence

STAR = [("hub", leaf) for leaf in "abcd"]
"""The links of a node with four neighbours, each of which has no other."""


class Network:
    """Gossip machines on links without delay, which lose the messages that `loses` selects."""

    def __init__(self, links: Iterable[tuple[str, str]]) -> None:
        self.now = T0
        self.links = [(NodeId(a), NodeId(b)) for a, b in links]
        self.nodes = {name: gossip(name) for link in self.links for name in link}
        self.digests: list[tuple[int, str, str]] = []
        self.loses: Callable[[str, object], bool] = lambda receiver, message: False
        opened = [
            (me, self.nodes[me].handle(LinkReady(LinkId(number), peer, True, 0), T0))
            for number, ends in enumerate(self.links)
            for me, peer in (ends, ends[::-1])
        ]
        for me, effects in opened:
            self._send(me, effects)
        self.digests.clear()

    def publish(self, name: str) -> None:
        event = Publish(presence(str(self.now)), 100 * HOUR)
        self._send(name, self.nodes[NodeId(name)].handle(event, self.now))

    def run(self, duration_ns: int) -> None:
        end = self.now + duration_ns
        while (first := min((m.next_deadline(), n) for n, m in self.nodes.items()))[0] <= end:
            assert first[0] >= self.now
            self.now, name = first
            self._send(name, self.nodes[name].handle(TimerFired(), self.now))
        self.now = end

    def _send(self, sender: str, effects: list[Effect]) -> None:
        for sent in (effect for effect in effects if isinstance(effect, SendFrame)):
            (receiver,) = set(self.links[sent.link]) - {sender}
            message = protocols.LINK.decode(sent.frame)
            if isinstance(message, Digest):
                self.digests.append((self.now, sender, receiver))
            if not self.loses(receiver, message):
                event = MessageReceived(sent.link, NodeId(sender), message)
                self._send(receiver, self.nodes[receiver].handle(event, self.now))


def test_nodes_that_agree_send_one_digest_in_five_minutes() -> None:
    network = Network(STAR)
    network.run(HOUR + 3 * 60 * SECOND)
    assert [sender for _, sender, _ in network.digests].count("hub") == 12


def test_a_change_costs_one_digest_for_each_neighbour_and_three_rounds() -> None:
    network = Network(STAR)
    network.publish("a")
    network.run(CALM_NS)
    assert all(known(node) == {"a": 1} for node in network.nodes.values())
    assert [sender for _, sender, _ in network.digests].count("hub") <= 4 + 3
    assert max(at for at, _, _ in network.digests) <= T0 + EAGER_NS + SECOND


@pytest.mark.parametrize("quiet_s", [0, 47, 1_000])
def test_a_calm_neighbour_that_missed_the_news_has_it_after_the_check(quiet_s: int) -> None:
    network = Network(STAR)
    network.run(quiet_s * SECOND)
    network.loses = lambda receiver, _: receiver == "d"
    network.publish("hub")
    network.run(SECOND)
    assert known(network.nodes["d"]) == {}
    network.loses = lambda *_: False
    network.run(CHECK_NS - SECOND)
    assert known(network.nodes["d"]) == {"hub": 1}


@pytest.mark.parametrize("deaf_s", [5, 100, 280])
def test_a_neighbour_that_has_not_agreed_gets_the_next_digest(deaf_s: int) -> None:
    network = Network(STAR)
    network.loses = lambda receiver, _: receiver == "d"
    network.publish("hub")
    network.run(deaf_s * SECOND)
    network.loses = lambda *_: False
    network.run(ANTI_ENTROPY_NS)
    assert known(network.nodes["d"]) == {"hub": 1}


def test_a_neighbour_that_never_agrees_costs_five_minutes_of_rounds() -> None:
    network = Network(STAR[:1])
    network.loses = lambda *_: True
    network.publish("hub")
    network.run(4 * CALM_NS)
    assert [sender for _, sender, _ in network.digests].count("hub") == 1 + 30 + 3
