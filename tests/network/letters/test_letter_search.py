"""Searches all states of a stream for a breach of "delivered means readable, once and in order".

Run with `-s` to see the number of states and the shortest path to each planted bug.
"""

import sys

import pytest
from msgspec.structs import replace

from meshd.network.letters.mailbox import Mailbox
from meshd.network.letters.outbox import LetterOutbox
from protocols.letter import STREAM_PASSED
from tests.network.letters import letter_model
from tests.network.letters.letter_model import Bounds, LetterModel

pytestmark = pytest.mark.long

SMALL = [
    Bounds(3, wipes=1),
    Bounds(2, restarts=1, wipes=1),
    Bounds(2, restores=1, jumps=1),
    Bounds(3, jumps=1),
    Bounds(3, drops_epochs=True),
]
LARGE = [
    Bounds(4),
    Bounds(3, restores=1),
    Bounds(3, wipes=2),
    Bounds(3, restarts=1, wipes=1),
    Bounds(3, restarts=1, drops_epochs=True),
    Bounds(2, restarts=1, wipes=1, restores=1),
]


def breach_within(bounds: Bounds) -> str | None:
    result = LetterModel(bounds).search()
    sys.stdout.write(f"\n{bounds}: {result}\n")
    return result.breach


@pytest.mark.parametrize(
    "bounds", [*SMALL, *(pytest.param(each, marks=pytest.mark.extended) for each in LARGE)]
)
def test_a_delivered_letter_is_readable_once_and_in_order(bounds: Bounds) -> None:
    assert breach_within(bounds) is None


def test_the_search_finds_a_mailbox_that_takes_a_low_number_for_a_duplicate(monkeypatch) -> None:
    """This is the rule of release 0.5.0."""
    original = Mailbox.receive

    def receive(self, source, letter, *times):
        code, effects = original(self, source, replace(letter, epoch=0), *times)
        return "ok" if code == STREAM_PASSED else code, effects

    monkeypatch.setattr(Mailbox, "receive", receive)
    assert "was never readable" in str(breach_within(Bounds(2, wipes=1)))


def test_the_search_finds_a_mailbox_that_acknowledges_a_held_back_letter(monkeypatch) -> None:
    original = Mailbox.receive
    monkeypatch.setattr(Mailbox, "receive", lambda *arguments: ("ok", original(*arguments)[1]))
    assert "was never readable" in str(breach_within(Bounds(2)))


@pytest.mark.extended
def test_the_search_finds_a_restore_that_keeps_the_epoch(monkeypatch) -> None:
    monkeypatch.setattr(letter_model, "after_restore", lambda rows: ({}, []))
    assert "without need" in str(breach_within(Bounds(3, restarts=1, restores=1)))


def test_the_search_finds_letters_that_do_not_name_their_predecessor(monkeypatch) -> None:
    monkeypatch.setattr(LetterOutbox, "_with_order", lambda self, posted: posted.letter)
    assert "is skipped" in str(breach_within(Bounds(2)))
