"""Planted bugs in the delivery of letters."""

from dataclasses import replace

from meshd.core import Persist
from meshd.network.letters.letters import Letters
from meshd.network.letters.mailbox import Mailbox
from meshd.network.letters.outbox import LetterOutbox
from meshd.network.letters.tombstones import LetterTombstones
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import LOSSY_STREAMS


@mutant("a letter is acknowledged before it is on disk", Letters, "handle")
def acknowledged_before_stored(original):
    def handle(self, event, now):
        effects = original(self, event, now)
        return sorted(effects, key=lambda effect: isinstance(effect, Persist))

    return handle


@mutant("a duplicate letter is delivered again", Mailbox, "_known_row")
def read_twice(original):
    return lambda self, stored: None


@mutant("letters that were read are forgotten at once", LetterTombstones, "add")
def read_letters_forgotten(original):
    return lambda self, source, letter, until: []


@mutant(
    "a letter does not name the one before it in its stream",
    LetterOutbox,
    "_with_order",
    among=LOSSY_STREAMS,
)
def no_order(original):
    return lambda self, posted: posted.letter


@mutant("an unacknowledged letter is never retransmitted", LetterOutbox, "wake")
def letter_sent_once(original):
    def wake(self, now):
        for name, sending in self._sending.items():
            if sending.packet is not None:
                wake_at = sending.posted.letter.expires_at
                self._sending[name] = replace(sending, wake_at=wake_at)
        return original(self, now)

    return wake


@mutant("a restart forgets letters", LetterOutbox, "restore")
def letters_not_restored(original):
    return lambda self, rows, now: None
