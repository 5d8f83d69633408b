"""Tests that gossip brings each author's newest valid statement, and no other, to every node."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import protocols
from meshd.core import (
    CloseLink,
    LinkLost,
    LinkReady,
    MessageReceived,
    Note,
    Persist,
    Publish,
    RecordsLoaded,
    SendFrame,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.network.gossip import anti_entropy, peer, want_list
from meshd.network.gossip import gossip as limits
from meshd.network.gossip.beacon_reach import BEACON_TICK_NS
from meshd.network.gossip.digest_schedule import ANTI_ENTROPY_NS
from meshd.network.gossip.peer import ADDED_NS, CLOSED_NS, RELAY_NS
from protocols.bounds import RECORD_BYTES_MAX
from protocols.errors import ProtocolError
from protocols.features import OLDEST_PEER
from protocols.gossip import Ask, Digest, Have, Held, Records, Span
from protocols.outage import OutageSchedule, PlannedOutage
from protocols.record import (
    Beacon,
    Bookings,
    LinkState,
    Presence,
    Record,
    StandingLink,
    Statement,
    Suspicion,
    SuspicionReport,
    read,
    sign,
)
from protocols.tag import tag_of
from protocols.types import HOUR, MILLISECOND, SECOND, LinkId, NodeId
from sim.engine.identity import modelled_signer
from tests.network.gossip.gossip_harness import (
    LINK,
    T0,
    A,
    B,
    C,
    Z,
    give,
    gossip,
    known,
    presence,
    record,
    sent,
    settle,
)
from tests.node.machines import lone_context, new_gossip


def test_own_statement_is_accepted_and_sent_to_neighbours_soon() -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    assert machine.handle(Publish(presence("a"), HOUR), T0) == [
        StatementAccepted(A, presence("a"), T0)
    ]
    flush = T0 + 100 * MILLISECOND
    frame = protocols.LINK.encode(Records((record(A, 1, "a"),)))
    assert machine.handle(TimerFired(), flush) == [SendFrame(LINK, frame)]


def test_newer_statement_is_accepted_and_stale_ones_are_not() -> None:
    machine = gossip(A)
    assert give(machine, record(C, 5, "new")) == [StatementAccepted(C, presence("new"), T0)]
    assert give(machine, record(C, 4, "old"), record(C, 5, "new")) == []
    assert known(machine) == {C: 5}


TAG = tag_of(Z, "presence")
"""Tag of the presence statement of node Z."""


def test_news_is_relayed_to_other_neighbours_alone() -> None:
    """A relayed statement is first announced, and is sent in full only on request."""
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    machine.handle(LinkReady(LinkId(2), C, True, 0), T0)
    give(machine, record(Z, 1), sender=B)
    effects = machine.handle(TimerFired(), T0 + RELAY_NS)
    assert sent(effects) == [(LinkId(2), Have((Held(TAG, 1),)))]
    answer = machine.handle(MessageReceived(LinkId(2), C, Ask((TAG,))), T0 + RELAY_NS)
    assert sent(answer) == [(LinkId(2), Records((record(Z, 1),)))]


def test_news_is_requested_from_one_neighbour_and_then_from_the_next() -> None:
    machine = gossip(A)
    for link, node in ((LINK, B), (LinkId(2), C)):
        machine.handle(LinkReady(link, node, True, 0), T0)
    have = Have((Held(TAG, 1),))
    assert sent(machine.handle(MessageReceived(LINK, B, have), T0)) == [(LINK, Ask((TAG,)))]
    assert sent(machine.handle(MessageReceived(LinkId(2), C, have), T0)) == []
    at = machine.next_deadline()
    assert at == T0 + want_list.RESPONSE_NS
    assert sent(machine.handle(TimerFired(), at)) == [(LinkId(2), Ask((TAG,)))]
    give(machine, record(Z, 1), sender=C, now=at)
    assert sent(machine.handle(MessageReceived(LINK, B, have), at)) == []


def test_a_node_that_gets_no_answer_stops_asking() -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    effects = machine.handle(MessageReceived(LINK, B, Have((Held(TAG, 1),))), T0)
    now = T0
    requests = 0
    while now < T0 + 4 * SECOND:
        requests += sum(isinstance(message, Ask) for _, message in sent(effects))
        now += 100 * MILLISECOND
        effects = machine.handle(TimerFired(), now)
    assert requests == 1 + want_list.TRIES_MAX
    assert len(machine._wants) == 0


def test_requests_to_a_lost_neighbour_move_to_the_next() -> None:
    machine = gossip(A)
    for link, node in ((LINK, B), (LinkId(2), C)):
        machine.handle(LinkReady(link, node, True, 0), T0)
        machine.handle(MessageReceived(link, node, Have((Held(TAG, 1),))), T0)
    lost = machine.handle(LinkLost(LINK, B, False, "peer-closed"), T0)
    assert sent(lost) == [(LinkId(2), Ask((TAG,)))]
    machine.handle(LinkLost(LinkId(2), C, False, "peer-closed"), T0)
    assert len(machine._wants) == 0


def links(author: NodeId, sequence: int, *peers: NodeId) -> Record:
    body = LinkState(tuple(StandingLink(tag_of(peer), 1) for peer in peers), ())
    return sign(Statement(author, sequence, T0, HOUR, body), modelled_signer(author))


def test_a_lost_route_is_relayed_sooner_than_an_additional_one() -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LinkId(2), C, True, 0), T0)
    y = NodeId("Y")

    def relay_delay(*records: Record) -> int:
        give(machine, *records)
        (peer,) = machine._peers.values()
        assert peer.due_at is not None
        waited = peer.due_at - T0
        machine.handle(TimerFired(), T0 + ADDED_NS)
        return waited

    assert relay_delay(links(y, 1, Z)) == RELAY_NS  # the first news of Z
    assert relay_delay(links(Z, 1, y)) == RELAY_NS
    assert relay_delay(links(B, 1, Z)) == ADDED_NS
    assert relay_delay(links(y, 2)) == CLOSED_NS
    assert relay_delay(links(Z, 2)) == ADDED_NS  # the other end had reported it


def test_beacons_go_a_few_hops_and_are_in_no_digest() -> None:
    beacon = Beacon(1, 1, 0, SECOND, 1.0, ("onnx",))
    signed = sign(Statement(Z, 1, T0, 30 * SECOND, beacon), modelled_signer(Z))
    for hops, relayed in ((3, [(LinkId(2), Records((signed,), 2))]), (0, [])):
        machine = gossip(A)
        machine.handle(LinkReady(LinkId(2), C, True, 0), T0)
        machine.handle(MessageReceived(LINK, B, Records((signed,), hops)), T0)
        assert sent(machine.handle(TimerFired(), T0 + BEACON_TICK_NS)) == relayed
        assert machine.view() == (read(signed),)
        greeting = sent(machine.handle(LinkReady(LINK, B, True, 0), T0))
        assert greeting[-1] == (LINK, Digest((Span(0, 0, 0, 0),)))


def test_hop_limits_share_a_frame() -> None:
    beacon = Beacon(1, 1, 0, SECOND, 1.0, ("onnx",))
    far, spent, near = (
        sign(Statement(author, 1, T0, HOUR, beacon), modelled_signer(author))
        for author in (Z, NodeId("Y"), B)
    )
    machine = gossip(A)
    machine.handle(LinkReady(LinkId(2), C, True, 0), T0)
    neighbour = Statement(C, 1, T0, HOUR, Presence("c", "", (), features=(OLDEST_PEER,)))
    give(machine, sign(neighbour, modelled_signer(C)), sender=C)
    batch = Records((far, spent, near), 7, bytes([3, 0]))  # The last record has the common limit.
    machine.handle(MessageReceived(LINK, B, batch), T0)
    relayed = [message for _, message in sent(machine.handle(TimerFired(), T0 + BEACON_TICK_NS))]
    assert relayed == [Records((far, near), 6, bytes([2, 6]))]


def test_a_slow_node_relays_beacons_later_and_other_statements_at_once() -> None:
    context = lone_context(A)
    health = context.cluster.local_health
    machine = new_gossip(context, Random(A))
    machine.handle(Started(()), T0)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    beacon = Beacon(1, 1, 0, SECOND, 1.0, ("onnx",))
    for late_ms, waits_ms in ((0, 100), (8, 100), (400, 2_000)):
        health.on_late_timer(late_ms * MILLISECOND)
        machine.handle(Publish(beacon, 30 * SECOND), T0)
        assert machine._peers[B].due_at == T0 + waits_ms * MILLISECOND
        assert machine._peers[B].busy == (waits_ms == 100)  # digests do not wait for beacons
        machine.handle(Publish(presence(str(late_ms)), HOUR), T0)
        assert machine._peers[B].due_at == T0 + 100 * MILLISECOND
        machine.handle(TimerFired(), T0 + 100 * MILLISECOND)
        assert machine._peers[B].due_at is None


def test_a_newer_beacon_without_hops_left_replaces_an_older_one() -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LinkId(2), C, True, 0), T0)
    for number, hops in ((1, 3), (2, 0)):
        beacon = Beacon(1, number, 0, SECOND, 1.0, ("onnx",))
        signed = sign(Statement(Z, number, T0, 30 * SECOND, beacon), modelled_signer(Z))
        machine.handle(MessageReceived(LINK, B, Records((signed,), hops)), T0)
    assert sent(machine.handle(TimerFired(), T0 + RELAY_NS)) == []


def test_a_beacon_that_equals_the_presence_is_not_published() -> None:
    idle = Beacon(1, 0, 0, 0, 1.0, ())
    busy = Beacon(1, 1, 0, 0, 1.0, ())
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    machine.handle(Publish(Presence("a", "", (), idle), HOUR), T0)
    assert machine.handle(Publish(idle, 30 * SECOND), T0) == [StatementAccepted(A, idle, T0)]
    assert known(machine) == {A: 1}
    for number, beacon in ((2, busy), (3, idle)):  # the return to idle must be published too
        machine.handle(Publish(beacon, 30 * SECOND), T0)
        assert {s.sequence for s in machine.view()} == {1, number}


def test_a_load_that_has_ended_before_the_next_link_is_never_signed() -> None:
    idle = Beacon(1, 0, 0, 0, 1.0, ())
    machine = gossip(A)
    for body in (Presence("a", "", (), idle), Beacon(1, 1, 0, 0, 1.0, ()), idle):
        machine.handle(Publish(body, HOUR), T0)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    assert [type(each.body) for each in machine.view()] == [Presence]


def test_forged_record_closes_the_link() -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    forged = Record(record(C, 1).statement, modelled_signer(B)(b"anything"))
    note, close = give(machine, forged)
    assert isinstance(note, Note) and note.code == "bad-signature"
    assert close == CloseLink(LINK, "bad-signature")
    assert known(machine) == {}


def test_a_forged_answer_does_not_end_a_request() -> None:
    machine = gossip(A)
    forged = Record(record(Z, 9).statement, b"forged")
    for link, node in ((1, B), (2, C)):
        machine.handle(LinkReady(LinkId(link), node, True, 0), T0)
        machine.handle(MessageReceived(LinkId(link), node, Have((Held(TAG, 9),))), T0)
    assert CloseLink(LINK, "bad-signature") in give(machine, forged)
    request = protocols.LINK.encode(Ask((TAG,)))
    effects = machine.handle(LinkLost(LINK, B, False, "bad-signature"), T0)
    assert SendFrame(LinkId(2), request) in effects


@pytest.mark.parametrize("statement", [b"", b"\xc1", b"\x95\xa1\xff", b"\x91" * 9_000])
def test_unreadable_record_closes_the_link(statement: bytes) -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    note, close = give(machine, Record(statement, b""))
    assert isinstance(note, Note) and note.code == "bad-record"
    assert close == CloseLink(LINK, "bad-record")


def test_oversized_record_is_no_message() -> None:
    frame = protocols.LINK.encode(Records((Record(bytes(RECORD_BYTES_MAX + 1), b""),)))
    with pytest.raises(ProtocolError) as refused:
        protocols.LINK.decode(frame)
    assert refused.value.code == "bad-message"


def test_record_from_the_future_is_refused() -> None:
    machine = gossip(A)
    early = record(C, 1, at=T0 + 61 * SECOND)
    assert give(machine, early) == [Note("record-from-future", {"author": C, "via": B})]
    assert give(machine, record(C, 1, at=T0 + 60 * SECOND)) != []


def test_expired_record_is_ignored_and_old_ones_are_forgotten() -> None:
    machine = gossip(A)
    assert give(machine, record(C, 1, at=T0 - SECOND, ttl=SECOND)) == []
    give(machine, record(C, 1, ttl=5 * SECOND))
    machine.handle(TimerFired(), T0 + 20 * SECOND)
    assert known(machine) == {}


def test_roster_is_verified_like_any_other() -> None:
    machine = gossip(A)
    forged = Record(record(C, 1).statement, b"")
    loaded = machine.handle(RecordsLoaded((record(B, 1), forged)), T0)
    assert loaded[0] == StatementAccepted(B, presence(), T0)
    assert [e.code for e in loaded[1:] if isinstance(e, Note)] == ["bad-signature"]
    assert machine.presence(B) == (record(B, 1),)


@pytest.mark.long
@settings(max_examples=30)
@given(st.lists(st.integers(0, 1_200), min_size=1, max_size=4))
def test_own_sequence_is_never_used_again(lives: list[int]) -> None:
    disk: dict[str, bytes] = {}
    used: list[int] = []
    for count in lives:
        machine = new_gossip(lone_context(A), Random(1))
        effects = machine.handle(Started(tuple(disk.items())), T0)
        for number in range(count + 1):
            if number:
                effects = machine.handle(Publish(presence(), HOUR), T0)
                used.append(machine.view()[0].sequence)
            for effect in effects:
                if isinstance(effect, Persist) and effect.value is not None:
                    disk[effect.key] = effect.value
    assert used == sorted(set(used))


def test_own_statement_from_a_lost_store_is_superseded() -> None:
    machine = gossip(A)
    machine.handle(Publish(presence("now"), HOUR), T0)
    effects = give(machine, record(A, 7_000, "before"))
    assert effects[0] == Persist("sequence", b"8000")
    assert effects[-1] == StatementAccepted(A, presence("now"), T0)
    assert known(machine) == {A: 7_001}


def test_own_statement_is_published_again_at_half_its_life() -> None:
    machine = gossip(A)
    machine.handle(Publish(presence("here"), 10 * HOUR), T0)
    soon = T0 + 5 * HOUR - 11 * SECOND
    assert machine.handle(TimerFired(), soon) == []
    effects = machine.handle(TimerFired(), T0 + 5 * HOUR)
    assert effects == [StatementAccepted(A, presence("here"), T0 + 5 * HOUR)]
    assert known(machine) == {A: 2}


def test_a_beacon_is_not_published_again_at_half_its_life() -> None:
    """The publisher of beacons sets their rate, so that it can send fewer when overloaded."""
    machine = gossip(A)
    machine.handle(Publish(Beacon(1, 1, 0, SECOND, 1.0, ("onnx",)), 30 * SECOND), T0)
    assert machine.handle(TimerFired(), T0 + 20 * SECOND) == []


def test_two_tables_are_reconciled_by_digests() -> None:
    left = gossip(A)
    right = gossip(B)
    give(left, *(record(NodeId(f"n{i}"), 2) for i in range(0, 30)))
    give(right, *(record(NodeId(f"n{i}"), 1 + i % 3) for i in range(20, 50)))
    settle(left, right, T0)
    assert known(left) == known(right)
    assert len(known(left)) == 50 and known(left)["n20"] == 3 and known(left)["n21"] == 2
    # Equal tables exchange one digest each and nothing more.
    assert settle(left, right, T0 + SECOND) == 2


@pytest.mark.long
@settings(max_examples=40)
@given(
    st.dictionaries(st.integers(0, 60), st.integers(1, 4)),
    st.dictionaries(st.integers(0, 60), st.integers(1, 4)),
    st.sampled_from([1, 8, 64]),
)
def test_any_two_tables_are_reconciled_in_pieces(
    left_table: dict[int, int], right_table: dict[int, int], listed: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        for module in (anti_entropy, peer):
            patch.setattr(module, "DIGEST_ENTRIES_MAX", 5)
        patch.setattr(anti_entropy, "LISTING_MAX", listed)
        left = gossip(A)
        right = gossip(B)
        for machine, table in ((left, left_table), (right, right_table)):
            give(machine, *(record(NodeId(f"n{i:02}"), s) for i, s in table.items()), sender=C)
        settle(left, right, T0)
        newest = {
            f"n{i:02}": max(left_table.get(i, 0), right_table.get(i, 0))
            for i in {**left_table, **right_table}
        }
        assert known(left) == known(right) == newest


def test_lost_neighbour_gets_nothing_more() -> None:
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    machine.handle(Publish(presence(), HOUR), T0)
    assert machine.handle(LinkLost(LINK, B, True, "contact-ended"), T0) == []
    assert machine.handle(TimerFired(), T0 + 100 * MILLISECOND) == []
    assert machine.handle(MessageReceived(LINK, B, Digest((Span(0, 0, 9, 9),))), T0) == []


def test_table_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TABLE_MAX", 2)
    machine = gossip(A)
    assert len(give(machine, record(NodeId("X"), 1), record(NodeId("Y"), 1))) == 2
    assert give(machine, record(C, 1)) == [Note("gossip-table-full", {"author": C, "max": 2})]
    assert (
        len(give(machine, record(NodeId("X"), 2))) == 1
    )  # newer statements of known authors are still accepted


def test_a_neighbour_gets_no_news_that_it_has_announced() -> None:
    """The announcement counts whether it arrives before or after the statement itself."""
    machine = gossip(A)
    for link, node in ((LINK, B), (LinkId(2), C)):
        machine.handle(LinkReady(link, node, True, 0), T0)
    y = NodeId("Y")
    both = Have((Held(TAG, 1), Held(tag_of(y, "presence"), 1)))
    machine.handle(MessageReceived(LINK, B, both), T0)
    machine.handle(MessageReceived(LinkId(2), C, Have(both.held[:1])), T0)
    give(machine, record(Z, 1), record(y, 1), sender=B)
    machine.handle(MessageReceived(LinkId(2), C, Have(both.held[1:])), T0 + 1)
    assert sent(machine.handle(TimerFired(), T0 + RELAY_NS)) == []
    assert not any(neighbour.busy for neighbour in machine._peers.values())


def test_the_want_list_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(want_list, "WANTED_MAX", 5)
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    held = tuple(Held(number, 1) for number in range(10))
    effects = machine.handle(MessageReceived(LINK, B, Have(held)), T0)
    assert sent(effects) == [(LINK, Ask(tuple(range(5))))]


def test_a_full_table_asks_for_nothing_new(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TABLE_MAX", 1)
    machine = gossip(A)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    give(machine, record(Z, 1))
    have = Have((Held(TAG, 2), Held(tag_of(C, "presence"), 1)))
    assert sent(machine.handle(MessageReceived(LINK, B, have), T0)) == [(LINK, Ask((TAG,)))]


def test_large_tables_that_differ_in_one_statement_exchange_little() -> None:
    left = gossip(A)
    right = gossip(B)
    many = [record(NodeId(f"n{i}"), 1) for i in range(1_000)]
    for machine in (left, right):
        give(machine, *many, sender=C)
    give(left, record(NodeId("n7"), 2), sender=C)
    traffic: list[int] = []
    settle(left, right, T0, traffic=traffic)
    assert known(left) == known(right) and known(right)["n7"] == 2
    assert sum(traffic) < 2_000  # a full listing alone would take 13,000 bytes


@pytest.mark.parametrize(("member", "newcomer"), [(A, B), (B, A)])
def test_a_newcomer_to_a_mesh_of_two_learns_of_both_at_once(
    member: NodeId, newcomer: NodeId
) -> None:
    """Anti-entropy must run even if the statement counts become equal during the exchange.

    After receiving the member's own statement, the newcomer holds as many statements as the
    member's digest counted.
    """
    old = gossip(member)
    new = gossip(newcomer)
    for machine in (old, new):
        machine.handle(Publish(presence(), HOUR), T0)
    give(old, record(C, 1), sender=C)
    settle(old, new, T0)
    assert known(new).keys() == {A, B, C}


def test_being_overtaken_once_is_a_lost_store_and_twice_a_copied_key() -> None:
    machine = gossip(A)
    now = T0 + SECOND
    note = Note("duplicate-key", {"node": A, "via": B})
    machine.handle(Publish(presence(), HOUR), T0)
    noted = [note in give(machine, record(A, n, "x", at=now), now=now) for n in (10, 20, 30)]
    assert noted == [False, True, False]


def test_an_outage_is_reported_before_the_suspicions_that_arrive_with_it():
    schedule = OutageSchedule(C, "", T0, (PlannedOutage(T0, T0 + HOUR),))
    suspicion = SuspicionReport((Suspicion(tag_of(C), 1),))
    sent = [(B, suspicion), (B, presence()), (C, schedule)]
    records = [
        sign(Statement(author, 1, T0, HOUR, body), modelled_signer(author)) for author, body in sent
    ]
    reported = [e.body for e in give(gossip(A), *records) if isinstance(e, StatementAccepted)]
    assert reported == [schedule, suspicion, presence()]


def test_a_node_without_neighbours_wakes_only_to_renew_and_expire_statements() -> None:
    machine = gossip(A)
    machine.handle(Publish(presence("here"), 10 * HOUR), T0)
    give(machine, record(C, 1, ttl=HOUR))
    wakes = []
    while (at := machine.next_deadline()) < T0 + 6 * HOUR:
        machine.handle(TimerFired(), at)
        wakes.append((at - T0) // ANTI_ENTROPY_NS)
    assert wakes == [360, 1_800]
    assert known(machine) == {A: 2}


def test_a_new_measurement_of_a_thin_link_does_not_open_its_gossip_again() -> None:
    machine = gossip(A)
    assert machine.handle(LinkReady(LINK, B, False, 0, 1_200), T0)
    assert machine.handle(LinkReady(LINK, B, False, 5, 1_300), T0) == []
    assert machine.tables().peers[B].delay_ns == 5
    assert machine.handle(LinkReady(LINK + 1, B, False, 5, 1_300), T0)


@pytest.mark.parametrize("body", [SuspicionReport(()), Bookings(())])
def test_a_restarted_node_takes_back_a_statement_that_it_will_not_replace(body) -> None:
    """Otherwise its digests would differ from its neighbours' until the statement expires."""
    earlier = Statement(A, 7, T0 - 1, HOUR, body)
    restarted = gossip(A)
    for _ in range(2):
        give(restarted, sign(earlier, modelled_signer(A)))
        assert restarted.view() == (Statement(A, 8, T0, HOUR, body),)
