"""The promises about letters: a stored letter arrives, once, and in the order of its stream."""

from collections.abc import Iterator

from sim.history.entries import AwaitDelivery, ConfirmLetter, PostLetter, ReceiveLetter
from sim.history.jobs import Waive
from sim.history.operations import CLOCK_FAULTS, Anomaly, Operation, Operations, anomaly, grouped
from sim.history.promises import KEPT, LETTERS_ONCE


def check_letters(operations: Operations, waive: Waive) -> Iterator[Anomaly]:
    """Yield the anomalies among a history's letters that are not waived."""
    sends = {send.value.letter: send for send in operations.all(PostLetter)}
    reads = [read for read in operations.ok(ReceiveLetter) if read.value.letter]
    first_reads: dict[str, Operation[ReceiveLetter]] = {}
    for read in sorted(reads, key=lambda read: read.end):
        letter = read.value.letter
        send = sends.get(letter)
        if send is None or send.type == "fail" or send.value.destination != read.node:
            yield anomaly(LETTERS_ONCE, f"{read.node} read {letter}, which nobody sent it", read)
        else:
            first_reads.setdefault(letter, read)
    yield from _repeated(operations, reads, first_reads, waive)
    yield from _reordered(operations, sends, first_reads, waive)
    yield from _lost(operations, first_reads, waive)


def _repeated(
    operations: Operations,
    reads: list[Operation[ReceiveLetter]],
    first_reads: dict[str, Operation[ReceiveLetter]],
    waive: Waive,
) -> Iterator[Anomaly]:
    """Find the letters that were read after their reader had confirmed them."""
    confirmations = grouped(operations.ok(ConfirmLetter), lambda value: value.letter)
    for read in reads:
        letter = read.value.letter
        for confirmation in confirmations[letter]:
            since = first_reads.get(letter, confirmation).begin
            is_forgotten = read.node in operations.lost_disks(since, read.end)
            is_repeated = confirmation.end < read.begin
            if is_repeated and not waive("lost-letters", is_forgotten):
                what = f"{read.node} read {letter} again after confirming it"
                yield anomaly(LETTERS_ONCE, what, confirmation, read)


def _reordered(
    operations: Operations,
    sends: dict[str, Operation[PostLetter]],
    first_reads: dict[str, Operation[ReceiveLetter]],
    waive: Waive,
) -> Iterator[Anomaly]:
    """Find the letters that were read after one which was sent later in the same stream."""
    latest: dict[tuple[str, str, str], Operation[PostLetter]] = {}
    for letter, read in first_reads.items():
        send = sends[letter]
        if not send.value.stream:
            continue
        stream = (send.node, read.node, send.value.stream)
        newest = latest.setdefault(stream, send)
        if send.begin > newest.begin:
            latest[stream] = send
        elif send.is_ok and send.end < newest.begin:
            lost = operations.lost_disks(send.begin, read.end)
            if not waive("lost-letters", send.node in lost or read.node in lost):
                what = f"{read.node} read {newest.value.letter} before {letter}"
                yield anomaly(LETTERS_ONCE, what, send, newest, read)


def _lost(
    operations: Operations, first_reads: dict[str, Operation[ReceiveLetter]], waive: Waive
) -> Iterator[Anomaly]:
    """Find the acknowledged letters that their receivers lack after emptying their mailboxes."""
    emptied = {
        read.node: read
        for read in operations.ok(ReceiveLetter)
        if read.final and not read.value.letter
    }
    receipts = {wait.value.letter for wait in operations.ok(AwaitDelivery)}
    sends = operations.ok(PostLetter)
    for send in sends:
        letter = send.value
        last = emptied.get(letter.destination)
        if last is None or last.begin < send.end or letter.letter in first_reads:
            continue
        is_delivered = letter.letter in receipts
        has_expired = last.invoked_at >= send.invoked_at + letter.lifetime_ns
        if has_expired and not is_delivered:
            continue
        is_lost = letter.destination in operations.lost_disks(send.begin)
        is_lost = is_lost or (not is_delivered and _is_lost_at_sender(operations, send))
        if not waive("lost-letters", is_lost):
            told = "delivered" if is_delivered else "accepted"
            what = f"letter {letter.letter} was {told}, but {letter.destination} never read it"
            yield anomaly(KEPT, what, send, last)


def _is_lost_at_sender(operations: Operations, send: Operation[PostLetter]) -> bool:
    """Return whether a sender has lost an undelivered letter, or may have reused its number.

    The latter takes a rollback that nobody has declared and a wrong clock, and the letter fails.
    """
    rolled_back = operations.struck(["rollback"], before=send.end)
    renumbered = rolled_back & operations.struck(CLOCK_FAULTS, before=send.end)
    is_refused = bool(send.value.stream) and send.node in renumbered
    return is_refused or send.node in operations.lost_disks(send.begin)
