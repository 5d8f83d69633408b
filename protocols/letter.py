"""Letters, the durable messages between applications, and their receipts (port "letter").

The sender retransmits a letter until it is acknowledged or expires, and the receiver keeps it on
disk until an application has read it.
"""

from bisect import bisect_left
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import LETTER_BYTES_MAX, Code, Count, Name, Nanoseconds, Packet_

INBOX = "inbox"
"""The application port to which a letter is delivered if the sender names none."""

LETTER_LIFETIME_S = 7 * 86_400.0
"""Default lifetime of a letter, in seconds, which is also the maximum."""

STREAM_PASSED = "stream-passed"
"""Code of a letter that can never be read, because its stream or its sender is past its number."""

RECEIPTS_UNCONFIRMED = "receipts-unconfirmed"
"""Code of a letter that waits until its sender has reported earlier letters as settled."""

PENDING_MAX = 2_048
"""Maximum number of undelivered letters that `LettersSettled` lists."""

DISK_EPOCH_LIMIT = 1 << 53
"""Highest epoch of a disk. Up to it, JavaScript's numbers are exact."""

DiskEpoch: TypeAlias = Annotated[int, Meta(ge=0, le=DISK_EPOCH_LIMIT)]
"""The random identity of the disk that numbered a letter, or 0 if it is unknown."""


class Letter(LastFieldOptional, frozen=True, array_like=True, tag="letter"):
    """A durable message from an application on one node to an application on another.

    Letters in the same stream are delivered in the order of `number`. A letter is held back until
    the letter numbered `after` is deliverable, or until `gap_until`. For a letter outside any
    stream, the latter two fields are 0.
    """

    id: Packet_
    """An id that stays the same in every retransmission, so that duplicates can be dropped."""
    port: Name
    """Name of the mailbox at the destination from which an application reads the letter."""
    body: Annotated[bytes, Meta(max_length=LETTER_BYTES_MAX)]
    """The application's data."""
    expires_at: Nanoseconds
    """Time from which the letter is neither sent nor accepted."""
    stream: Name = ""
    """Name of the sender's ordered stream that the letter belongs to, or "" if it is unordered."""
    number: Count = 0
    """Sequence number of the letter among all of its epoch. Numbers increase, but may have gaps."""
    after: Count = 0
    """Number of the latest earlier letter in the stream that is still unacknowledged, or 0."""
    gap_until: Nanoseconds = 0
    """Mission time by which all earlier letters of the stream have arrived or expired."""
    epoch: DiskEpoch = 0
    """Identity of the disk that gave `number`. Release 0.11.0 sends 0 for both outside a stream."""
    will_report: bool | None = None
    """True if the sender sends `LettersSettled` on request. Release 0.11.0 omits this field."""

    @property
    def reported_epoch(self) -> int:
        """The epoch whose `LettersSettled` will cover this letter, or 0 if none will."""
        return self.epoch if self.will_report else 0


class Receipt(LastFieldOptional, frozen=True, array_like=True, tag="receipt"):
    """The receiver's end-to-end acknowledgement of a letter.

    It is sent to the letter's sender in a packet that is not durable.
    """

    letter: Packet_
    """The letter's id."""
    code: Code
    """The code "ok" if the letter is on the receiver's disk and has become readable.

    `stream-passed` is final. After any other code, the sender retries later.
    """
    wants_report: bool | None = None
    """True if the receiver asks for `LettersSettled` about the letter's epoch, or else omitted."""


class LettersSettled(msgspec.Struct, frozen=True, array_like=True, tag="letters-settled"):
    """A sender's report of the letters to the receiver that it will never send again.

    The receiver may forget their ids, and refuses a later copy with `stream-passed`.
    """

    epoch: DiskEpoch
    """The epoch of the letters."""
    through: Count
    """The highest number that the report covers."""
    pending: Annotated[tuple[Count, ...], Meta(max_length=PENDING_MAX)]
    """The numbers that it does not cover, as their letters are still sent, in ascending order."""

    def covers(self, number: int) -> bool:
        """Return whether the letter with this number is settled."""
        index = bisect_left(self.pending, number)
        return number <= self.through and number not in self.pending[index : index + 1]


LetterMessage: TypeAlias = Letter | Receipt | LettersSettled
"""Any message on packet port "letter"."""
