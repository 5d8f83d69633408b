"""Letters, the durable messages between applications, and their receipts (port "letter").

The sender retransmits a letter until it is acknowledged or expires, and the receiver keeps it on
disk until an application has read it.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.bounds import LETTER_BYTES_MAX, Code, Count, Name, Nanoseconds, Packet_

INBOX = "inbox"
"""The application port to which a letter is delivered if the sender names none."""

LETTER_LIFETIME_S = 7 * 86_400.0
"""Default lifetime of a letter, in seconds, which is also the maximum."""

STREAM_PASSED = "stream-passed"
"""Code of a letter that can never be read in order, because its stream is past its number."""

DISK_EPOCH_LIMIT = 1 << 53
"""Highest epoch of a disk. Up to it, JavaScript's numbers are exact."""

DiskEpoch: TypeAlias = Annotated[int, Meta(ge=0, le=DISK_EPOCH_LIMIT)]
"""The random identity of the disk that numbered a letter, or 0 if it is unknown."""


class Letter(msgspec.Struct, frozen=True, array_like=True, tag="letter"):
    """A durable message from an application on one node to an application on another.

    Letters in the same stream are delivered in the order of `number`. A letter is held back until
    the letter numbered `after` is deliverable, or until `gap_until`. For a letter outside any
    stream, these three fields are 0.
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
    """Sequence number of the letter in its stream. Numbers increase, but may have gaps."""
    after: Count = 0
    """Number of the latest earlier letter in the stream that is still unacknowledged, or 0."""
    gap_until: Nanoseconds = 0
    """Mission time by which all earlier letters of the stream have arrived or expired."""
    epoch: DiskEpoch = 0
    """Identity of the disk that gave `number`. It is 0 outside a stream and up to release 0.5.0."""


class Receipt(msgspec.Struct, frozen=True, array_like=True, tag="receipt"):
    """The receiver's end-to-end acknowledgement of a letter.

    It is sent to the letter's sender in a packet that is not durable.
    """

    letter: Packet_
    """The letter's id."""
    code: Code
    """The code "ok" if the letter is on the receiver's disk and has become readable.

    `stream-passed` is final. After any other code, the sender retries later.
    """


LetterMessage: TypeAlias = Letter | Receipt
"""Any message on packet port "letter"."""
