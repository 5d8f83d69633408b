"""Tests that all nodes agree when an author signs two statements with one sequence number."""

from itertools import combinations, permutations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.core import LinkReady, Note, TimerFired
from meshd.network.gossip.peer import RELAY_NS
from protocols.gossip import Records
from protocols.record import Record
from protocols.types import SECOND, NodeId
from tests.network.gossip.gossip_harness import (
    LINK,
    T0,
    A,
    B,
    C,
    Z,
    give,
    gossip,
    presence,
    record,
    sent,
    settle,
)


def test_of_two_statements_under_one_number_all_keep_the_same() -> None:
    """Nodes converge even if a dishonest author sends each of them a different statement."""
    signed = [record(C, 5, "here"), record(C, 5, "there"), record(C, 5, "later", at=T0 + SECOND)]
    for order in permutations(signed):
        machine = gossip(A)
        give(machine, *order)
        assert [statement.body for statement in machine.view()] == [presence("later")]
    for order in permutations(signed[:2]):
        machine = gossip(A)
        give(machine, *order)
        assert [statement.body for statement in machine.view()] == [presence("there")]


@pytest.mark.long
@settings(max_examples=60, deadline=None)
@given(st.data())
def test_an_equivocating_author_splits_no_mesh(data: st.DataObject) -> None:
    """All nodes hold the same statement once they are reconnected, in any order.

    This holds whichever version each node received and however the mesh was partitioned.
    """
    nodes = [NodeId(f"n{number}") for number in range(data.draw(st.integers(2, 5)))]
    machines = {node: gossip(node) for node in nodes}
    records = st.builds(record, st.just(Z), st.integers(1, 2), st.sampled_from("xyz"))
    for machine in machines.values():
        give(machine, *data.draw(st.lists(records, max_size=3)), sender=Z)
    pairs = data.draw(st.permutations(list(combinations(nodes, 2))))
    for number in range(len(nodes)):
        for left, right in pairs:
            settle(machines[left], machines[right], T0 + number * SECOND)
    statements = {machine.presence(Z) for machine in machines.values()}
    assert len(statements) == 1


def test_a_losing_statement_is_answered_with_the_winning_one() -> None:
    """The winner is sent back promptly, and equivocation is noted if both signatures are valid."""
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    losing = record(Z, 5, "here")
    winning = record(Z, 5, "there")
    give(machine, winning, sender=C)
    machine.handle(TimerFired(), T0 + RELAY_NS)
    assert give(machine, losing) == [Note("equivocation", {"author": Z, "via": B})]
    assert sent(machine.handle(TimerFired(), T0 + 2 * RELAY_NS)) == [(LINK, Records((winning,)))]
    unsigned = Record(losing.statement, bytes(32))
    assert [e.code for e in give(machine, unsigned) if isinstance(e, Note)] == ["bad-signature"]
