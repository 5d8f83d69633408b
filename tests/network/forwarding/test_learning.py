"""Tests of a routing class on one forwarder: what its hooks hear, and what they send."""

from dataclasses import replace
from typing import Any

import pytest

import protocols
from meshd.base.intake.functions import UserFunction
from meshd.core import Effect, Note, PlanLoaded, RoutesChanged, SendFrame, StatementAccepted
from meshd.routing.rule_instance import HopReport
from protocols.errors import ProtocolError
from protocols.features import OLDEST_PEER
from protocols.forward import Accepted, Packet, RuleValue
from protocols.record import Presence
from protocols.types import MILLISECOND, SECOND, NodeId
from tests.network.forwarding.forwarder_harness import (
    DIAMOND,
    NODES,
    T0,
    A,
    B,
    C,
    D,
    ForwarderHarness,
    P,
    packet,
    to,
)

RULE = """
class Rule:
    value = b"v" * 64
    def __init__(self):
        self.asked, self.heard = 0, []
    def __call__(self, view, here, destination):
        self.asked += 1
        return 3 if here else 2 - self.asked % 2
    def reply(self, view, here, neighbour, destination):
        return self.value
    def on_hop(self, view, here, hop):
        self.heard.append(hop)
    def announce(self, view, here, neighbour):
        return self.value
    def on_announcement(self, view, here, neighbour, value):
        self.heard.append((neighbour, value[0]))
"""
"""Source of a class that sends the packets of A to B and C in turn, and records what it hears."""


def node_with_rule(me: NodeId, rate_bps: float = 10e9) -> tuple[ForwarderHarness, Any]:
    """Return a linked node of the diamond and its rule. Only C lacks the feature `v5`."""
    harness = ForwarderHarness(me, DIAMOND, rate_bps)
    plan = replace(harness.router.plan, routing=UserFunction("rule.py", "Rule", RULE))
    harness.router.handle(PlanLoaded(plan), T0)
    for site, node in enumerate(NODES):
        presence = Presence(node, f"n{site}", (), features=() if node == C else (OLDEST_PEER,))
        harness.router.handle(StatementAccepted(node, presence, T0 + 1), T0)
    for node in (B, C) if me in (A, D) else (A, D):
        harness.link(node)
    return harness, rule_at(harness)


def rule_at(harness: ForwarderHarness) -> Any:
    return harness.forwarder.learning._rule.instance(NODES.index(harness.me)).choose


def sent(effects: list[Effect]) -> list[tuple[NodeId, str]]:
    frames = [each for each in effects if isinstance(each, SendFrame)]
    messages = [(NODES[each.link], protocols.LINK.decode(each.frame)) for each in frames]
    return [(node, message.id) for node, message in messages if isinstance(message, Packet)]


def test_a_hop_is_reported_with_its_wait_in_the_queue_and_chosen_only_once() -> None:
    harness, rule = node_with_rule(A, rate_bps=8_000)
    for number in range(400):
        harness.offer(D, id=f"p{number}", lifetime_s=500)
    assert rule.asked == 400
    waiting = [each.packet.id for each in harness.forwarder.view() if each.queued_for == B]
    effects = harness.get(B, Accepted("p0", 1, b"x"), T0 + 300 * MILLISECOND)
    assert rule.heard == [HopReport(1, 3, 290 * MILLISECOND, 0, 2, b"x")]  # 10 ms of light back
    node, next_id = sent(effects)[0]
    assert node == B and next_id in waiting and rule.asked == 400
    harness.get(B, Accepted(next_id, 1), T0 + 700 * MILLISECOND)
    assert rule.heard[1] == HopReport(1, 3, 690 * MILLISECOND, 300 * MILLISECOND, 2, None)


def test_values_go_only_to_neighbours_with_the_feature() -> None:
    harness, rule = node_with_rule(D)
    assert to(B, Accepted(P, 2, rule.value)) in harness.get(B, packet(A, D, (A, B)))
    assert to(C, Accepted(P, 2)) in harness.get(C, packet(A, D, (A, C)))
    assert harness.wake() == (T0 + SECOND, [to(B, RuleValue(rule.value))])
    assert harness.forwarder.next_deadline() == T0 + 2 * SECOND


def test_a_value_of_65_bytes_is_an_error_and_the_packet_travels_on() -> None:
    harness, rule = node_with_rule(B)
    rule.value = bytes(65)
    effects = harness.get(A, packet(A, D))
    (note,) = (each for each in effects if isinstance(each, Note))
    assert note.code == "bad-function"
    assert "rule.py:Rule returned 65 bytes (in reply at n1" in str(note.fields["message"])
    assert to(A, Accepted(P, 1)) in effects and sent(effects) == [(D, P)]
    for message in (Accepted(P, 1, bytes(65)), RuleValue(bytes(65))):
        with pytest.raises(ProtocolError, match="length <= 64"):
            protocols.LINK.decode(protocols.LINK.encode(message))


def test_a_value_on_which_a_hook_fails_is_only_noted() -> None:
    harness, rule = node_with_rule(A)
    (note,) = harness.get(B, RuleValue(b""))
    assert isinstance(note, Note) and "rule.py:16: IndexError" in str(note.fields["message"])
    assert harness.get(B, RuleValue(b"\x07")) == [] and rule.heard == [(1, 7)]


def test_a_node_without_a_class_ignores_values_and_sets_no_timer() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.offer(D)
    assert harness.get(B, RuleValue(b"x")) == harness.get(B, Accepted(P, 1, b"x")) == []
    assert harness.held == [] and harness.forwarder.next_deadline() is None


def test_an_instance_outlasts_predictions_and_plans_but_not_a_renumbering_of_sites() -> None:
    harness, rule = node_with_rule(A)
    assert sent(harness.offer(D)) == [(B, P)]
    assert harness.router.predict(A, D, T0).path == (A, B, D)  # The rule would now choose C.
    assert harness.router.table_request().table(T0).entries and rule.asked == 1
    plan = replace(harness.router.plan, cache={})
    for names, is_kept in ((plan.names, True), (("n0", "n1", "n2", "n9"), False)):
        harness.router.handle(PlanLoaded(replace(plan, names=names)), T0)
        harness.hear(RoutesChanged())
        assert (rule_at(harness) is rule) == is_kept
