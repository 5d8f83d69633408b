"""Tests that letters are retransmitted, stored until read, deduplicated and kept in
stream order.
"""

import itertools
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import protocols
from meshd.base.waits import Pace
from meshd.cluster.cluster import Cluster
from meshd.core import (
    LetterArrived,
    LetterKept,
    LetterPosted,
    LetterSettled,
    LetterTaken,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    Persist,
    RoutesChanged,
    TimerFired,
)
from meshd.network.letters import mailbox as mailboxes
from meshd.network.letters import outbox as outbox_module
from meshd.network.letters import quotas, receipts
from meshd.network.letters.numbering import COUNT_ROW
from meshd.network.letters.outbox import LETTER_PORT, REVIEW_NS
from meshd.network.letters.receipts import RECEIPT_LIFETIME_NS
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import PredictedHop, Prediction
from protocols.bounds import LETTER_BYTES_MAX
from protocols.letter import Letter, Receipt
from protocols.types import SECOND, Instant, NodeId, PacketId
from tests.network.letters.letter_node import T0, A, B, LetterNode, letter_of


def test_a_letter_is_stored_then_sent_and_settled_by_its_receipt() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (offer,) = a.post("x")
    assert a.reported == [LetterKept(PacketId("x"))]
    assert list(a.rows) == ["letter-epoch", "letter-count", "letter/x"]
    assert (offer.destination, offer.port, offer.durable) == (B, LETTER_PORT, True)
    (receipt,) = b.get(offer, A)
    assert b.unread == ["x"] and b.reported == [LetterArrived(1, "inbox")]
    assert a.get(receipt, B) == []
    assert a.reported[-1] == LetterSettled(PacketId("x"), B, "ok")
    assert list(a.rows) == ["letter-epoch", "letter-count"] and a.machine.next_deadline() is None


def test_a_held_back_letter_does_not_skip_its_predecessor_after_a_step_of_the_clock() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    a.post("first", stream="s")
    (second,) = a.post("second", stream="s")
    b.get(second, A)
    step_ns = 10**6 * SECOND
    b.machine.outbox._cluster.steady.on_step(step_ns, T0 + step_ns)
    b.do(b.machine.handle(TimerFired(), T0 + step_ns))
    assert b.unread == []
    assert b.wake()[0] == T0 + step_ns + 3_600 * SECOND and b.unread == ["second"]


def test_a_letter_that_may_have_arrived_is_not_sent_again_after_its_date() -> None:
    a = LetterNode(A)
    steady = a.machine.outbox._cluster.steady
    steady.on_neighbour(0, T0)
    a.post("x")
    now = T0 + 10**6 * SECOND
    steady.on_step(now - T0, now)
    assert a.do(a.machine.handle(TimerFired(), now)) == []
    assert a.wake() == (now + 3_600 * SECOND, [])
    assert a.reported[-1] == LetterSettled(PacketId("x"), B, "expired")


def test_a_receipt_is_awaited_for_real_seconds_under_a_fast_clock() -> None:
    a = LetterNode(A, Pace(300))
    a.post("x", lifetime_s=86_400)
    assert [(a.wake()[0] - T0) // (300 * SECOND) for _ in range(4)] == [10, 30, 70, 110]


def test_a_receipt_lives_and_a_lost_letter_pauses_for_real_seconds_under_a_fast_clock() -> None:
    a = LetterNode(A, Pace(300))
    (offer,) = a.post("x")
    (receipt,) = LetterNode(B, Pace(300)).get(offer, A)
    assert receipt.lifetime_ns == 300 * RECEIPT_LIFETIME_NS
    a.machine.handle(PayloadLost(offer.packet, LETTER_PORT, B, "expired", A), T0)
    assert a.machine.next_deadline() == T0 + 300 * 2 * SECOND


class ContactRouter(PlanRouter):
    """A fake router with one route to each node, which may have to wait for a contact."""

    wait_ns = 0

    def delays_from(self, node: NodeId, now: Instant) -> dict[NodeId, int]:
        return {A: self.wait_ns, B: self.wait_ns}

    def round_trip(self, destination: NodeId, at: Instant) -> tuple[Prediction, Prediction]:
        forward = Prediction(at, A, (PredictedHop(B, at, at + self.wait_ns),))
        return forward, Prediction(
            forward.arrive, B, (PredictedHop(A, forward.arrive, forward.arrive),)
        )


def test_a_letter_is_sent_again_when_another_route_opens_before_the_contact() -> None:
    """The receipt may have been lost, and the original route's contact may be minutes away."""
    a, router = waiting_letter(600)
    router.wait_ns = 0
    a.machine.handle(RoutesChanged(), T0 + 70 * SECOND)
    at, repeated = a.wake()
    assert (at, len(repeated)) == (T0 + 70 * SECOND + outbox_module.ROUTE_BACK_NS, 1)


def test_a_backlog_is_not_repeated_while_it_may_still_cross_a_route_that_opens_early() -> None:
    a, router = waiting_letter(600)
    a.post("picture", body=bytes(125_000))
    a.post("note")
    router.wait_ns = 0
    a.machine.handle(RoutesChanged(), T0 + 70 * SECOND)
    wakes = (a.wake() for _ in range(3))
    repeated_s = {letter_of(sent[0]).id: (at - T0) // SECOND for at, sent in wakes}
    assert repeated_s == {"x": 70, "picture": 72, "note": 72}


def waiting_letter(wait_s: int) -> tuple[LetterNode, ContactRouter]:
    a = LetterNode(A)
    router = ContactRouter(Cluster(A))
    a.machine.outbox._router = router
    router.wait_ns = wait_s * SECOND
    assert len(a.post("x")) == 1
    return a, router


def test_a_letter_sleeps_until_its_pass_and_is_not_repeated_when_that_begins() -> None:
    a, router = waiting_letter(630)
    for elapsed_s in (100, 630):
        router.wait_ns = (630 - elapsed_s) * SECOND
        a.machine.handle(RoutesChanged(), T0 + elapsed_s * SECOND)
        assert a.machine.next_deadline() == T0 + 640 * SECOND


def test_a_sleeping_letter_misses_no_review_that_would_find_an_earlier_pass() -> None:
    for pass_s in range(20, 400, 3):
        a, router = waiting_letter(3_000)
        router.wait_ns = (pass_s - 7) * SECOND
        a.machine.handle(RoutesChanged(), T0 + 7 * SECOND)
        reviews = itertools.count(T0 + REVIEW_NS, REVIEW_NS)
        useful = next(at for at in reviews if at >= T0 + (pass_s - 10) * SECOND)
        assert a.machine.next_deadline() in (useful - REVIEW_NS, useful)


def test_promises_follow_the_row_that_holds_them() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    event = LetterPosted(PacketId("x"), B, "inbox", b"hi", SECOND, "")
    kinds = [type(effect) for effect in a.machine.handle(event, T0)]
    assert kinds == [Persist, Persist, Persist, LetterKept, PayloadOffered]
    (offer,) = LetterNode(A).post("x")
    arrived = PayloadArrived(offer.packet, A, offer.port, offer.payload, T0, (), ())
    assert [type(e) for e in b.machine.handle(arrived, T0)] == [
        Persist,
        LetterArrived,
        PayloadOffered,
    ]
    # A duplicate's receipt also waits for the disk: the original may not be committed yet.
    assert [type(e) for e in b.machine.handle(arrived, T0)] == [Persist, PayloadOffered]


def test_a_receipt_from_another_node_settles_nothing() -> None:
    a = LetterNode(A)
    a.post("x")
    payload = protocols.LETTER.encode(Receipt(PacketId("x"), "ok"))
    a.get(PayloadOffered(PacketId("r"), A, LETTER_PORT, payload, SECOND), NodeId("C"))
    assert a.reported == [LetterKept(PacketId("x"))]


def test_a_letter_without_a_receipt_is_sent_again_at_growing_intervals_until_it_expires() -> None:
    a = LetterNode(A)
    first = a.post("x", lifetime_s=100)
    packets = {first[0].packet}
    waits = []
    previous = T0
    while True:
        at, offers = a.wake()
        waits.append((at - previous) // SECOND)
        previous = at
        if not offers:
            break
        packets.add(offers[0].packet)
    assert waits == [10, 20, 40, 30]
    assert len(packets) == 4  # no packet id is reused
    assert a.reported[-1] == LetterSettled(PacketId("x"), B, "expired")
    assert list(a.rows) == ["letter-epoch", "letter-count"]


def test_a_lost_packet_does_not_end_its_letter() -> None:
    a = LetterNode(A)
    (offer,) = a.post("x")
    a.machine.handle(PayloadLost(offer.packet, LETTER_PORT, B, "no-route", A), T0)
    at, offers = a.wake()
    assert at == T0 + 2 * SECOND and letter_of(offers[0]).id == "x"
    old = PayloadLost(offer.packet, LETTER_PORT, B, "expired", B)  # refers to an older packet
    assert a.machine.handle(old, at) == [] and a.machine.next_deadline() == at + 20 * SECOND


def test_a_restarted_sender_sends_its_letters_again() -> None:
    a = LetterNode(A)
    a.post("x")
    a.restart(T0 + SECOND)
    assert a.wake()[0] == T0 + SECOND
    assert [letter.posted.letter.id for letter in a.machine.outbox.view()] == ["x"]


def test_a_letter_that_arrives_again_is_read_once() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (offer,) = a.post("x")
    assert len(b.get(offer, A)) == len(b.get(offer, A)) == 1
    b.restart(T0)
    assert len(b.get(offer, A)) == 1 and b.unread == ["x"]
    b.do(b.machine.handle(LetterTaken(1), T0))
    assert len(b.get(offer, A)) == 1 and b.unread == []
    b.restart(T0)
    assert len(b.get(offer, A)) == 1 and b.unread == []


def test_a_letter_that_was_read_is_remembered_until_it_has_expired_everywhere() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (offer,) = a.post("x", lifetime_s=60)
    b.get(offer, A)
    b.do(b.machine.handle(LetterTaken(1), T0))
    assert list(b.rows) == ["mail-taken/A/x", "mail-serial/A/x", "mail-number"]
    assert b.get(offer, A, T0 + 60 * SECOND) == [] and b.unread == []
    assert b.wake() == (T0 + (7 * 86_400 + 125) * SECOND, [])
    assert list(b.rows) == ["mail-number"]


def test_a_confirmation_that_is_repeated_after_a_restart_takes_no_other_letter() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    b.get(*a.post("x"), A)
    b.do(b.machine.handle(LetterTaken(1), T0))
    b.restart(T0)
    b.get(*a.post("y"), A)
    b.do(b.machine.handle(LetterTaken(1), T0))
    assert b.unread == ["y"]


def test_a_read_letter_is_not_read_again_when_its_sender_corrects_the_expiry() -> None:
    """The sender's clock was 50 minutes behind, so the first copy seemed to have only 10 left."""
    b = LetterNode(B)
    (early,) = LetterNode(A).post("x", lifetime_s=600)
    (corrected,) = LetterNode(A).post("x", lifetime_s=3_600)
    b.get(early, A)
    b.do(b.machine.handle(LetterTaken(1), T0))
    later = T0 + 3_000 * SECOND
    b.do(b.machine.handle(TimerFired(), later))
    assert len(b.get(corrected, A, later)) == 1 and b.unread == []


def test_a_full_mailbox_refuses_a_letter_that_then_arrives_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (first,) = a.post("x")
    (second,) = a.post("y")
    monkeypatch.setattr(quotas, "BOX_LETTERS_MAX", 1)
    b.get(first, A)
    (receipt,) = b.get(second, A)
    assert protocols.LETTER.decode(receipt.payload) == Receipt(PacketId("y"), "mailbox-full")
    a.get(receipt, B)
    b.do(b.machine.handle(LetterTaken(1), T0))
    at, (repeated,) = a.wake()
    assert at == T0 + 2 * SECOND and letter_of(repeated).id == "y"
    b.get(repeated, A, at)
    assert b.unread == ["y"]


@pytest.mark.parametrize(("limit", "value"), [("BOX_LETTERS_MAX", 1), ("BOX_BYTES_MAX", 3)])
def test_the_outbox_is_bounded(limit: str, value: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quotas, limit, value)
    a = LetterNode(A)
    assert a.post("x") != [] and a.post("y") == []
    assert a.reported[-1] == LetterSettled(PacketId("y"), B, "letters-full")


def test_letters_that_are_too_large_or_reuse_an_id_are_refused() -> None:
    a = LetterNode(A)
    assert a.post("x", body=bytes(LETTER_BYTES_MAX + 1)) == []
    assert a.reported == [LetterSettled(PacketId("x"), B, "letter-too-large")]
    assert a.post("y", body=bytes(LETTER_BYTES_MAX)) != [] and a.post("y") == []
    assert a.reported[-1] == LetterSettled(PacketId("y"), B, "duplicate-id")


def test_a_malformed_letter_is_noted() -> None:
    b = LetterNode(B)
    b.get(PayloadOffered(PacketId("p"), B, LETTER_PORT, b"\xff", SECOND), A)
    (note,) = b.reported
    assert note.code == "bad-message"  # type: ignore[union-attr]


# --- streams --------------------------------------------------------------------------------------


def test_a_stream_is_read_in_order_though_it_arrives_out_of_order() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    first, second, third = (a.post(name, stream="s")[0] for name in "xyz")
    other = a.post("o")[0]
    b.get(third, A)
    b.get(other, A)
    assert b.unread == ["o"]
    b.restart(T0)
    b.get(first, A)
    assert b.unread == ["o", "x"]
    b.get(second, A)
    assert b.unread == ["o", "x", "y", "z"]
    assert [e.number for e in b.reported if isinstance(e, LetterArrived)] == [1, 2, 3, 4]


def test_letters_that_become_readable_together_follow_one_commit() -> None:
    """A second commit would let a later letter overtake the letters that wait for it."""
    a = LetterNode(A)
    b = LetterNode(B)
    first, second, third = (a.post(name, stream="s")[0] for name in "xyz")
    b.get(second, A)
    b.get(third, A)
    arrived = PayloadArrived(first.packet, A, first.port, first.payload, T0, (), ())
    kinds = [type(effect) is Persist for effect in b.machine.handle(arrived, T0)]
    assert kinds == sorted(kinds, reverse=True) and kinds.count(False) == 6


def test_an_expired_letter_holds_up_its_stream_no_longer() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    a.post("x", stream="s", lifetime_s=30)
    b.get(a.post("y", stream="s")[0], A)
    assert b.unread == []
    assert b.wake()[0] == T0 + 30 * SECOND
    assert b.unread == ["y"]


def test_numbers_go_on_after_a_restart() -> None:
    a = LetterNode(A)
    first = letter_of(a.post("x", stream="s")[0]).number
    a.restart(T0)
    assert letter_of(a.post("y", stream="s")[0]).number > first


@pytest.mark.parametrize("has_backup", [False, True], ids=["wiped", "restored"])
def test_a_stream_goes_on_after_its_sender_has_lost_its_disk(has_backup: bool) -> None:
    """The receiver would acknowledge a letter with a number that it has seen, and discard it."""
    a = LetterNode(A)
    b = LetterNode(B)
    b.get(a.post("x", stream="s")[0], A)
    backup = {COUNT_ROW.prefix: a.rows[COUNT_ROW.prefix]} if has_backup else {}
    for seconds, name in ((5, "y"), (10, "z")):
        a.rows = dict(backup)
        a.restart(T0 + seconds * SECOND)
        b.get(a.post(name, stream="s")[0], A)
    assert b.unread == ["x", "y", "z"]


def test_streams_that_are_remembered_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailboxes, "STREAMS_MAX", 2)
    a = LetterNode(A)
    b = LetterNode(B)
    for stream in "stu":
        b.get(a.post(stream, stream=stream)[0], A)
    assert sorted(key for key in b.rows if key.startswith("mail-stream/")) == [
        "mail-stream/A/t",
        "mail-stream/A/u",
    ]


@pytest.mark.long
@settings(max_examples=200)
@given(st.integers(0, 1 << 32))
def test_letters_arrive_once_and_in_order_despite_loss_copies_delay_and_restarts(
    seed: int,
) -> None:
    """The network drops a third of the packets, duplicates a third and reorders; both
    ends restart.
    """
    rng = random.Random(seed)
    a = LetterNode(A)
    b = LetterNode(B)
    wire: list[tuple[Instant, LetterNode, NodeId, PayloadOffered]] = []
    read: list[str] = []

    def carry(now: Instant, offers: list[PayloadOffered]) -> None:
        for offer in offers:
            to, source = (b, A) if offer.destination == B else (a, B)
            for _ in range(rng.choice((0, 1, 2))):
                wire.append((now + rng.randrange(5 * SECOND), to, source, offer))

    now = T0
    for number in range(8):
        stream = rng.choice(("", "s"))
        carry(now, a.post(f"{stream}{number}", now, stream))
        now += rng.randrange(SECOND)
    for second in range(3_000):
        now = T0 + (8 + second) * SECOND
        for entry in sorted((e for e in wire if e[0] <= now), key=lambda e: e[0]):
            wire.remove(entry)
            carry(now, entry[1].get(entry[3], entry[2], now))
        for end in (a, b):
            if rng.random() < 0.02:
                end.restart(now)
            due = end.machine.next_deadline()
            if due is not None and due <= now:
                carry(now, end.do(end.machine.handle(TimerFired(), now)))
        for mail_number, stored in b.machine.mailbox.unread("inbox")[: rng.choice((0, 0, 1))]:
            read.append(stored.letter.id)
            b.do(b.machine.handle(LetterTaken(mail_number), now))
        if a.machine.outbox.view() == () and not b.unread and len(read) == 8:
            break
    assert sorted(name[-1] for name in read) == list("01234567")
    assert [name for name in read if name[0] == "s"] == sorted(n for n in read if n[0] == "s")


def test_a_new_route_ends_the_back_off_of_a_letter(monkeypatch: pytest.MonkeyPatch) -> None:
    a = LetterNode(A)
    (offer,) = a.do(
        a.machine.handle(LetterPosted(PacketId("one"), B, "inbox", b"", 600 * SECOND), T0)
    )
    lost = PayloadLost(
        packet=offer.packet, port=LETTER_PORT, destination=B, code="no-route", node=A
    )
    a.machine.handle(lost, T0)
    a.machine.handle(RoutesChanged(), T0)
    assert a.machine.next_deadline() == T0 + 2 * SECOND
    monkeypatch.setattr(PlanRouter, "delays_from", lambda *_: {B: 1})
    a.machine.handle(RoutesChanged(), T0)
    assert a.machine.next_deadline() == T0 + outbox_module.ROUTE_BACK_NS


def test_a_receipt_that_found_no_route_is_sent_once_when_there_is_one(monkeypatch) -> None:
    monkeypatch.setattr(receipts, "RECEIPTS_MAX", 2)
    a = LetterNode(A)
    b = LetterNode(B)
    for name, code in (("w", "no-route"), ("x", "no-route"), ("y", "expired"), ("z", "no-route")):
        (offer,) = a.post(name)
        arrived = PayloadArrived(offer.packet, A, offer.port, offer.payload, T0, (), ())
        (receipt,) = b.do(b.machine.handle(arrived, T0))
        b.machine.handle(PayloadLost(receipt.packet, LETTER_PORT, A, code, B), T0)
    assert b.machine.handle(RoutesChanged(), T0) == []
    monkeypatch.setattr(PlanRouter, "delays_from", lambda *_: {A: 1})
    sent = b.do(b.machine.handle(RoutesChanged(), T0))
    # The limit has displaced w, and no change of routes can help y.
    assert [protocols.LETTER.decode(each.payload) for each in sent] == [
        Receipt(PacketId("x"), "ok"),
        Receipt(PacketId("z"), "ok"),
    ]
    assert b.machine.handle(RoutesChanged(), T0) == []


def test_a_full_port_and_a_busy_sender_leave_room_for_others() -> None:
    box = mailboxes.Mailbox()
    ids = itertools.count()

    def send(source: str, port: str, count: int = 1) -> list[str]:
        letters = (Letter(PacketId(str(next(ids))), port, b"x", T0 + 1) for _ in range(count))
        return sorted({box.receive(NodeId(source), letter, T0)[0] for letter in letters})

    assert send("a", "inbx", 1_024) == ["ok"] and send("a", "inbx") == ["port-full"]
    assert send("b", "inbx", 1_024) == ["ok"] and send("c", "inbx") == ["port-full"]
    assert send("a", "inbox", 1_024) == ["ok"] and send("a", "third") == ["share-full"]
    assert send("c", "inbox") == ["ok"] and list(box.refusing) == ["inbx"]
    box.take(1)
    assert not box.refusing and send("a", "inbx") == ["ok"]


def test_two_letters_with_one_id_and_gaps_out_of_order_do_no_harm() -> None:
    box = mailboxes.Mailbox()
    for number, gap_until in ((5, T0 + 9), (6, T0 + 1)):
        box.receive(A, Letter(PacketId("x"), "p", b"", T0 + 99, "s", number, 4, gap_until), T0)
    assert box.next_deadline() == T0 + 9
    box.wake(T0 + 9)
    assert box.take(1) and box.take(2) and box.usage().letters == 0


def test_a_receipt_restarts_the_timers_of_later_letters_but_not_of_earlier_ones() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    _, (offer,), _ = (a.post(name) for name in ("lost", "delivered", "queued"))
    (receipt,) = b.get(offer, A)
    a.get(receipt, B, T0 + 9 * SECOND)
    for name, after_s in (("lost", 10), ("queued", 19)):
        at, (again,) = a.wake()
        assert (letter_of(again).id, at) == (name, T0 + after_s * SECOND)
