"""Tests that nodes with the same roster gossip only the statements that differ from it."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import protocols
from meshd.core import (
    LinkReady,
    MessageReceived,
    Publish,
    RosterLoaded,
    SendFrame,
    StatementAccepted,
    TimerFired,
)
from meshd.core.roster import Roster, decode_entry, roster_of
from meshd.network.gossip.digest_schedule import ANTI_ENTROPY_NS, CALM_NS
from meshd.network.gossip.gossip import Gossip
from protocols.errors import ProtocolError
from protocols.gossip import Digest, Records, Span
from protocols.record import Record
from protocols.types import HOUR, SECOND, NodeId
from sim.engine.identity import modelled_verifier
from tests.network.gossip.gossip_harness import (
    LINK,
    T0,
    A,
    B,
    C,
    give,
    gossip,
    known,
    presence,
    record,
    settle,
)


def roster(*records: Record) -> Roster:
    return roster_of(records, modelled_verifier())


def loaded(me: NodeId, *records: Record) -> Gossip:
    machine = gossip(me)
    assert not any(isinstance(e, SendFrame) for e in machine.handle(load(*records), T0))
    return machine


def load(*records: Record) -> RosterLoaded:
    return RosterLoaded(roster(*records))


def digests(machine: Gossip) -> list[Digest]:
    """Return the digests that are sent to a neighbour when its link becomes ready."""
    effects = machine.handle(LinkReady(LINK, B, True, 0), T0)
    return [protocols.LINK.decode(e.frame) for e in effects if isinstance(e, SendFrame)]


ALL = (record(A, 1, "a"), record(B, 1, "b"), record(C, 4, "c"))
"""The signed records in the test roster, one for each of A, B and C."""


# --- the roster itself --------------------------------------------------------------------------


def test_the_digest_does_not_depend_on_the_order_of_records() -> None:
    assert roster(*ALL).digest == roster(*reversed(ALL)).digest
    assert roster(*ALL).digest != roster(*ALL[:2]).digest
    assert list(roster(*reversed(ALL)).members) == [A, B, C]


@pytest.mark.parametrize(
    ("records", "code"),
    [
        ((Record(ALL[0].statement, b"?"),), "bad-signature"),
        ((Record(b"?", b"?"),), "bad-record"),
        ((ALL[0], record(A, 2, "again")), "twice-in-roster"),
    ],
)
def test_bad_roster_is_refused(records: tuple[Record, ...], code: str) -> None:
    with pytest.raises(ProtocolError) as refused:
        roster(*records)
    assert refused.value.code == code


def test_equal_records_give_the_same_entry() -> None:
    """Decoded entries are shared, so the nodes in one process store each record only once."""
    first = record(A, 1, "a")
    second = record(A, 1, "a")
    assert decode_entry(first) is decode_entry(second)
    assert decode_entry(Record(first.statement, b"forged")) is not decode_entry(first)


# --- unsent statements --------------------------------------------------------------------------


def test_an_own_statement_that_equals_the_roster_is_not_sent() -> None:
    before = gossip(A)
    after = loaded(A, *ALL)
    before.handle(Publish(presence("a"), HOUR), T0)
    before.handle(load(*ALL), T0)
    assert after.handle(Publish(presence("a"), HOUR), T0) == [
        StatementAccepted(A, presence("a"), T0)
    ]
    for machine in (before, after):
        assert digests(machine) == [Digest((Span(0, 0, 0, 0),), roster(*ALL).digest)]
        assert known(machine) == {A: 1, B: 1, C: 4}


def test_an_own_statement_that_equals_the_roster_causes_no_rounds_of_digests() -> None:
    machine = gossip(A)
    machine.handle(Publish(presence("a"), HOUR), T0)
    machine.handle(load(*ALL), T0)
    (digest,) = digests(machine)
    assert machine.next_deadline() < T0 + ANTI_ENTROPY_NS
    machine.handle(MessageReceived(LINK, B, digest), T0)
    assert machine.next_deadline() >= T0 + CALM_NS


def test_an_own_statement_that_differs_gets_a_higher_number() -> None:
    before = gossip(C)
    after = loaded(C, *ALL)
    before.handle(Publish(presence("moved"), HOUR), T0)
    before.handle(load(*ALL), T0)
    after.handle(Publish(presence("moved"), HOUR), T0)
    for machine in (before, after):
        assert known(machine)[C] == 5


def test_a_return_to_the_roster_is_published_once_and_not_repeated() -> None:
    machine = loaded(A, *ALL)
    machine.handle(Publish(presence("elsewhere"), 30 * SECOND), T0)
    machine.handle(Publish(presence("a"), 30 * SECOND), T0 + SECOND)
    assert known(machine)[A] == 3
    assert machine.handle(TimerFired(), T0 + 20 * SECOND) == []  # at half its life
    machine.handle(TimerFired(), T0 + 40 * SECOND)
    assert known(machine)[A] == 1  # the roster's version, which never expires


def test_a_later_own_record_is_superseded_even_by_what_the_roster_says() -> None:
    machine = loaded(A, *ALL)
    effects = give(machine, record(A, 900, "of an earlier life"))
    assert effects[-1] == StatementAccepted(A, presence("a"), T0)
    assert known(machine)[A] == 901


def test_the_roster_does_not_replace_newer_statements() -> None:
    machine = gossip(A)
    give(machine, record(B, 7, "newer"), record(C, 3, "older"))
    machine.handle(load(*ALL), T0)
    assert known(machine) == {A: 1, B: 7, C: 4}
    assert give(machine, record(C, 4, "c"), record(B, 7, "newer")) == []


def test_records_of_the_roster_are_sent_on_request_too() -> None:
    assert loaded(A, *ALL).presence(B) == (ALL[1],)


# --- reconciling --------------------------------------------------------------------------------


def test_nodes_with_one_roster_exchange_only_their_differences() -> None:
    many = [record(NodeId(f"n{i:03}"), 1) for i in range(500)]
    left = loaded(A, *many)
    right = loaded(B, *many)
    give(left, record(NodeId("n007"), 2), record(C, 1), sender=C)
    sizes = [len(e.frame) for e in left.handle(LinkReady(LINK, B, True, 0), T0)]  # type: ignore[union-attr]
    assert sum(sizes) < 300
    settle(left, right, T0)
    assert known(left) == known(right)
    assert known(right)["n007"] == 2 and known(right)[C] == 1 and len(known(right)) == 501


def test_an_unknown_roster_is_answered_with_a_digest_of_all_statements() -> None:
    machine = loaded(A, *ALL)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    strange = Digest((Span(0, 0, 7, 7),), "another")
    frames = [e.frame for e in machine.handle(MessageReceived(LINK, B, strange), T0)]  # type: ignore[union-attr]
    (digest,) = [protocols.LINK.decode(frame) for frame in frames]
    assert isinstance(digest, Digest)
    (span,) = digest.spans
    assert (span.count, span.bits, digest.roster) == (3, 0, "")
    assert not any(isinstance(protocols.LINK.decode(f), Records) for f in frames)


HELD = st.dictionaries(st.integers(0, 12), st.integers(1, 4), max_size=8)
"""Hypothesis strategy for the contents of a table, as a map from author to sequence number."""


@pytest.mark.long
@settings(max_examples=150)
@given(HELD, HELD, HELD, HELD, st.booleans())
def test_any_two_tables_are_reconciled_with_the_same_roster_another_or_none(
    left_table: dict[int, int],
    right_table: dict[int, int],
    first_roster: dict[int, int],
    second_roster: dict[int, int],
    same: bool,
) -> None:
    def records(held: dict[int, int]) -> list[Record]:
        return [record(NodeId(f"n{i:02}"), s) for i, s in sorted(held.items())]

    rosters = (first_roster, first_roster if same else second_roster)
    left = gossip(A)
    right = gossip(B)
    for machine, table, listed in zip(
        (left, right), (left_table, right_table), rosters, strict=True
    ):
        give(machine, *records(table), sender=C)
        if listed:
            machine.handle(load(*records(listed)), T0)
    settle(left, right, T0)
    newest = {
        f"n{i:02}": max(held.get(i, 0) for held in (left_table, right_table, *rosters))
        for i in sorted({*left_table, *right_table, *rosters[0], *rosters[1]})
    }
    assert known(left) == known(right) == newest
