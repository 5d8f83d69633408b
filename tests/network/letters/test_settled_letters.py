"""A receiver remembers a read letter until its sender can no longer repeat it."""

import pytest
from msgspec.structs import replace

import protocols
from meshd.core import LetterSettled, LetterTaken, PayloadArrived, PayloadOffered, TimerFired
from meshd.core.commits import WRITE_BARRIER
from meshd.network.letters import mailbox, outbox
from meshd.network.letters.restored import after_restore
from protocols.letter import RECEIPTS_UNCONFIRMED, STREAM_PASSED, LettersSettled
from protocols.types import HOUR, SECOND, NodeId, PacketId
from tests.network.letters.letter_node import T0, A, B, LetterNode, letter_of

LIMIT = 8


@pytest.fixture(autouse=True)
def small_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailbox, "TAKEN_MAX", LIMIT)
    monkeypatch.setattr(mailbox, "REPORT_AFTER", 3)


def read(b: LetterNode) -> list[str]:
    letters = b.unread
    for number, _ in b.machine.mailbox.unread("inbox"):
        b.do(b.machine.handle(LetterTaken(number), T0))
    return letters


def code_of(offer: PayloadOffered) -> str:
    return protocols.LETTER.decode(offer.payload).code


def exchange(a: LetterNode, b: LetterNode, count: int, *, reports: bool = True):
    """Deliver and read one letter a second, and return the packets of letters and of reports."""
    letters = []
    sent = []
    for number in range(count):
        now = T0 + number * SECOND
        letters += a.post(f"letter-{number}", now)
        answers = a.get(*b.get(letters[-1], a.me, now), B, now)
        sent += answers
        for report in answers if reports else ():
            b.get(report, a.me, now)
        assert read(b) == [f"letter-{number}"]
    return letters, sent


@pytest.mark.parametrize("sender", [A, NodeId("C")])
def test_a_letter_whose_receipt_is_lost_is_read_once_however_many_follow(sender: NodeId) -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (first,) = a.post("first")
    b.get(first, A)
    assert read(b) == ["first"]
    exchange(a if sender == A else LetterNode(sender), b, 5 * LIMIT)
    assert b.machine.mailbox.usage().remembered < LIMIT
    b.restart(T0)
    assert code_of(*b.get(first, A)) == "ok" and b.unread == []


def test_a_letter_that_is_held_up_arrives_after_later_ones_have_been_reported() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (first,) = a.post("first")
    exchange(a, b, 5 * LIMIT)
    assert code_of(*b.get(first, A)) == "ok" and b.unread == ["first"]


def test_no_delayed_copy_is_read_again_in_whichever_order_the_reports_arrive() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    letters, reports = exchange(a, b, 3 * LIMIT)
    b.get(reports[0], A)
    read_later = b.machine.mailbox.usage().remembered
    b.restart(T0)
    codes = [code_of(*b.get(letter, A)) for letter in letters]
    assert codes == [STREAM_PASSED] * (len(letters) - read_later) + ["ok"] * read_later
    assert b.unread == []


def test_a_restored_sender_repeats_no_letter_and_its_new_ones_arrive() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    (first,) = a.post("first")
    backup = dict(a.rows)
    a.get(*b.get(first, A), B)
    read(b)
    exchange(a, b, LIMIT)
    a.rows = {key: row for key, row in (backup | after_restore(backup)[0]).items() if row}
    a.restart(T0)
    a.get(*b.get(*a.wake()[1], A), B)
    assert a.reported[-1] == LetterSettled(PacketId("first"), B, STREAM_PASSED)
    b.get(*a.post("new"), A)
    assert b.unread == ["new"]


def test_only_the_sender_whose_reports_are_lost_waits_and_only_until_one_arrives() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    exchange(a, b, LIMIT, reports=False)
    b.restart(T0)
    now = T0 + 60 * SECOND
    (late,) = a.post("late", now)
    (refusal,) = b.get(late, A, now)
    assert code_of(refusal) == RECEIPTS_UNCONFIRMED
    b.get(*LetterNode(NodeId("C")).post("other"), NodeId("C"))
    assert read(b) == ["other"]
    b.get(*a.get(refusal, B, now), A, now)
    assert code_of(*b.get(late, A, now)) == "ok" and b.unread == ["late"]


def test_a_report_waits_for_the_commit_and_covers_no_number_that_a_restart_may_use() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    exchange(a, b, LIMIT, reports=False)
    (refusal,) = b.get(*a.post("late"), A)
    a.restart(T0 + HOUR // 2)  # The count follows the clock, which is then set back.
    arrived = PayloadArrived(refusal.packet, B, refusal.port, refusal.payload, T0, (), ())
    effects = a.machine.handle(arrived, T0 + HOUR // 2)
    assert effects[0] == WRITE_BARRIER
    b.get(*a.do(effects), A)
    a.restart(T0)
    assert code_of(*b.get(*a.post("new"), A)) == "ok"


def test_a_report_ends_before_the_pending_letters_that_it_cannot_list(monkeypatch) -> None:
    monkeypatch.setattr(outbox, "PENDING_MAX", 1)
    a = LetterNode(A)
    first, second = (letter_of(*a.post(name)) for name in ("first", "second"))
    _, (report, *_) = exchange(a, LetterNode(B), LIMIT, reports=False)
    settled = LettersSettled(first.epoch, second.number - 1, (first.number,))
    assert protocols.LETTER.decode(report.payload) == settled


def test_a_sender_that_cannot_report_never_waits_and_evicts_only_its_own_letters() -> None:
    b = LetterNode(B)
    old = NodeId("old")
    (first,) = LetterNode(A).post("first")
    b.get(first, A)
    for number in range(2 * LIMIT):
        letter = replace(letter_of(first), id=f"{number}", number=0, epoch=0, will_report=None)
        payload = protocols.LETTER.encode(letter)
        assert code_of(*b.get(PayloadOffered("p", B, first.port, payload, HOUR), old)) == "ok"
        read(b)
    assert b.machine.mailbox.usage().remembered == LIMIT + 1
    assert b.machine.mailbox.knows(A, PacketId("first"))


def test_reports_and_tombstones_leave_no_row_once_their_letters_have_expired() -> None:
    b = LetterNode(B)
    exchange(LetterNode(A), b, LIMIT)
    b.restart(T0)
    while (at := b.machine.next_deadline()) is not None:
        b.do(b.machine.handle(TimerFired(), at))
    assert list(b.rows) == ["mail-number"]
