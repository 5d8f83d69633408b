"""Signals are delivered depth first, however long their chain is."""

import sys

import pytest

from meshd.core import Leaving, Note, PayloadArrived, PayloadOffered, Persist
from meshd.node import node as limits
from tests.node.call_counts import settled_mesh


class Chain:
    """A machine that answers a signal with the same one between two notes, up to a depth."""

    def __init__(self, depth_max):
        self.depth = 0
        self.depth_max = depth_max

    def handle(self, event, now):
        self.depth += 1
        if self.depth > self.depth_max:
            return []
        return [Note(f"before {self.depth}", {}), event, Note(f"after {self.depth}", {})]


def codes_of_chain(depth):
    """Return the notes of a chain of signals, each of which has a second subscriber."""
    world = settled_mesh()
    node = world.node("a")
    chain = Chain(depth)
    node.add_observer(chain, (Leaving,))
    node.membership.handle = lambda event, now: [Note(f"second at {chain.depth}", {})]
    return [each.code for each in node.handle(Leaving(), world.now) if isinstance(each, Note)]


def test_a_signal_is_delivered_before_the_next_effect_and_the_next_subscriber():
    second = "second at 3"
    expected = ["before 1", "before 2", second, "after 2", second, "after 1", second]
    assert codes_of_chain(2) == expected


def test_a_chain_of_signals_may_be_deeper_than_the_call_stack():
    depth = 2 * sys.getrecursionlimit()
    codes = codes_of_chain(depth)
    assert codes[depth + 1 :: 2] == [f"after {each}" for each in range(depth, 0, -1)]


def test_a_cycle_of_signals_fails_an_assertion_and_does_not_hang(monkeypatch):
    monkeypatch.setattr(limits, "_STEPS_MAX", 1_000)
    with pytest.raises(AssertionError, match="signal each other for ever"):
        codes_of_chain(1_000)


def test_a_payload_to_the_node_itself_is_not_handled_before_an_earlier_write():
    """Otherwise the receiver's newer row would precede the older one, and be overwritten by it."""
    world = settled_mesh()
    node = world.node("a")
    payload = PayloadOffered(b"p" * 16, node.config.node, "port", b"", 10**9)
    write = Persist("row", b"older")
    node.membership.handle = lambda event, now: [payload, write]
    effects = node.handle(Leaving(), world.now)
    assert payload in effects and write in effects
    assert not any(isinstance(each, PayloadArrived) for each in effects)
