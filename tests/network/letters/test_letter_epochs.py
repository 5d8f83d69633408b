"""Tests that streams go on, or fail with a code, after either end has lost its disk."""

import pytest

import protocols
from meshd.client.receipts import await_receipt
from meshd.core import LetterTaken, Persist
from meshd.network.letters.mailbox import EPOCHS_MAX, EPOCHS_ROW
from meshd.network.letters.restored import after_restore
from protocols.errors import MeshError
from protocols.letter import STREAM_PASSED, Receipt
from protocols.types import HOUR, Instant, PacketId
from tests.network.letters.letter_node import T0, A, B, LetterNode, letter_of


def deliver(a: LetterNode, b: LetterNode, name: str, now: Instant = T0) -> str:
    """Post a letter in a stream over a faultless network, and return its final code."""
    for offer in a.post(name, now, stream="s"):
        for receipt in b.get(offer, A):
            a.get(receipt, B, now)
    return a.reported[-1].code


def restore(node: LetterNode, backup: dict[str, bytes]) -> list[str]:
    """Restore a backup, and return the ids of the letters that may be read again."""
    changes, letters = after_restore(backup)
    node.rows = dict(backup)
    node.do([Persist(*change) for change in changes.items()])
    node.restart(T0)
    return [stored.letter.id for stored in letters]


def test_each_new_disk_starts_its_streams_anew_under_a_clock_that_repeats() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    names = [str(number) for number in range(EPOCHS_MAX + 2)]
    packets = set()
    for name in names:
        a.rows = {}
        a.restart(T0)
        b.restart(T0)
        (offer,) = a.post(name, stream="s")
        (receipt,) = b.get(offer, A)
        packets |= {offer.packet, receipt.packet}
    assert b.unread == names and len(packets) == 2 * len(names)
    assert len(EPOCHS_ROW.decode(b.rows["mail-epochs/A/s"])) == EPOCHS_MAX


def test_a_held_back_letter_gets_its_receipt_when_it_becomes_readable() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    a.post("x", stream="s", lifetime_s=30)
    (second,) = a.post("y", stream="s")
    assert b.get(second, A) == b.get(second, A) == [] and b.machine.mailbox.usage().letters == 1
    _, (receipt,) = b.wake()
    assert protocols.LETTER.decode(receipt.payload) == Receipt(PacketId("y"), "ok")


def test_a_wiped_receiver_does_not_wait_for_a_letter_that_it_has_acknowledged() -> None:
    a = LetterNode(A)
    first, second = (a.post(name, stream="s")[0] for name in "xy")
    a.get(LetterNode(B).get(first, A)[0], B)
    b = LetterNode(B)
    assert b.get(second, A) == []
    at, (again,) = a.wake()
    assert len(b.get(again, A, at)) == 1 and b.unread == ["y"]


def test_a_restored_receiver_lists_its_letters_and_does_not_block_their_stream() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    deliver(a, b, "w")
    first, second = (a.post(name, stream="s")[0] for name in "xy")
    b.get(second, A)
    backup = dict(b.rows)
    for receipt in b.get(first, A):
        a.get(receipt, B)
    assert restore(b, backup) == ["w", "y"]
    assert deliver(a, b, "z") == "ok" and b.unread == ["w", "y", "z"]
    assert after_restore({"mail/1": b"\xc1"}) == ({}, [])


def test_a_restored_sender_repeats_no_letter_that_was_read() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    b.get(a.post("x", stream="s")[0], A)
    b.do(b.machine.handle(LetterTaken(1), T0))
    backup = dict(a.rows)
    a.restart(T0 + HOUR)
    deliver(a, b, "y")
    restore(a, backup)
    _, (again,) = a.wake()
    a.get(b.get(again, A)[0], B)
    assert a.machine.outbox.state(PacketId("x")) == deliver(a, b, "z") == "ok"
    assert b.unread == ["y", "z"]


def test_after_an_undeclared_rollback_a_letter_fails_and_the_next_one_arrives() -> None:
    a = LetterNode(A)
    b = LetterNode(B)
    deliver(a, b, "w")
    backup = dict(a.rows)
    a.restart(T0 + HOUR)
    deliver(a, b, "x")
    a.rows = backup
    a.restart(T0)
    assert [deliver(a, b, name) for name in "yz"] == [STREAM_PASSED, "ok"]
    assert b.unread == ["w", "x", "z"]


def test_a_client_is_told_that_a_stream_is_past_its_letter() -> None:
    answer = {"letter": "x", "state": "expired", "refused": STREAM_PASSED}
    with pytest.raises(MeshError) as raised:
        await_receipt(None, answer, "b", "inbox", pytest.fail)
    assert raised.value.code == STREAM_PASSED


def test_numbers_follow_a_clock_that_was_behind_and_has_been_corrected() -> None:
    """After an undeclared rollback, a receiver would refuse numbers below the lost ones."""
    a = LetterNode(A)
    a.restart(T0 + HOUR)
    (lost,) = a.post("x", T0 + HOUR, "s")
    a.rows = {}
    a.restart(T0)
    now = T0 + 2 * HOUR
    steady = a.machine.outbox._cluster.steady
    steady.on_step(now - T0, now)
    steady.on_neighbour(0, now)
    assert letter_of(a.post("y", now, "s")[0]).number > letter_of(lost).number
