"""Records of the control API for sending and reading letters (durable messages)."""

from typing import Literal, TypeAlias

import msgspec

from meshd.daemon.api.schema.base import NonEmpty, Request
from protocols.letter import INBOX, LETTER_LIFETIME_S


class SendLetterRequest(Request, frozen=True):
    """The destination and delivery options of a letter (a durable message to another node)."""

    to: NonEmpty
    """Name, site or id of the receiving node."""
    port: str = INBOX
    """Name of the receiver's mailbox queue, which identifies the application that reads it."""
    stream: str = ""
    """Ordering key: letters with the same stream are read in the order in which they were sent."""
    lifetime_s: float = LETTER_LIFETIME_S
    """Time after which an undelivered letter expires; at most 7 days."""
    wait_s: float = 0.0
    """Maximum time that the response waits for the delivery receipt, from 0 to 170 seconds."""
    urgent: bool = False
    """Whether the letter overtakes ordinary letters, except earlier ones of its stream. It may have
    up to 4 KiB, and a node may have 16 undelivered ones.
    """


class WaitRequest(Request, frozen=True):
    """Query for long polling the delivery state of a letter."""

    wait_s: float = 0.0
    """Maximum time to wait for the letter to be delivered or to expire, from 0 to 170 seconds."""


LetterState: TypeAlias = Literal["sending", "delivered", "expired"]
"""The delivery state of an outgoing letter."""


class SentLetter(msgspec.Struct):
    """The delivery state of an outgoing letter."""

    letter: str
    """The letter's id."""
    state: LetterState
    """`sending` until the letter is on the receiver's disk (`delivered`) or its lifetime ends
    (`expired`).
    """
    refused: str
    """Error code with which the receiver has temporarily refused the letter, such as `port-full`;
    empty if it has not. The code `stream-passed` is final, and ends the letter as `expired`.
    """
    obstacle: str = ""
    """Why the letter cannot travel at present, as a sentence; empty if it is on its way or waits
    for a planned contact.
    """
    warning: str = ""
    """Always empty, because a letter that would expire before its predicted arrival is refused."""


class PendingLetter(msgspec.Struct):
    """An outgoing letter that has not been delivered yet."""

    letter: str
    """The letter's id."""
    node: str
    """Id of the receiving node."""
    name: str
    """Name of the receiving node."""
    port: str
    """Name of the receiver's mailbox queue that the letter is addressed to."""
    stream: str
    """The letter's ordering key; empty if it has none."""
    bytes: int
    """Size of the letter's body in bytes."""
    tries: int
    """Number of delivery attempts so far."""
    expires_at: str
    """Time at which the letter expires if it is still undelivered."""
    refused: str
    """Error code with which the receiver has temporarily refused the letter, such as `port-full`;
    empty if it has not.
    """
    obstacle: str = ""
    """Why the letter cannot travel at present, as a sentence; empty if it is on its way or waits
    for a planned contact.
    """
    urgent: bool = False
    """Whether the letter overtakes ordinary letters."""


class NextLetterRequest(Request, frozen=True):
    """Query for claiming the oldest letter that no other reader has claimed."""

    port: str = INBOX
    """Name of the mailbox queue to read."""
    wait_s: float = 0.0
    """Maximum time to wait for a letter, from 0 to 170 seconds."""


class MailRequest(Request, frozen=True):
    """Query for reading received letters without removing them from the mailbox."""

    port: str = INBOX
    """Name of the mailbox queue to read."""
    count: int = 1
    """Maximum number of letters to return, from 1 to 64."""
    wait_s: float = 0.0
    """Maximum time to wait if the queue is empty, from 0 to 170 seconds."""


class ReceivedLetter(msgspec.Struct):
    """A letter in this node's mailbox."""

    number: int
    """The letter's number in the mailbox, by which a reader acknowledges it."""
    letter: str
    """The id that the sender gave the letter."""
    node: str
    """Id of the sending node."""
    name: str
    """Name of the sending node."""
    port: str
    """Name of the mailbox queue that the letter was sent to."""
    stream: str
    """The letter's ordering key; empty if it has none."""
    arrived_at: str
    """Time at which the letter arrived."""
    body: str
    """The letter's content, in base64."""


class LetterTakenAnswer(msgspec.Struct):
    """Confirmation that a letter was acknowledged and deleted from the mailbox."""

    taken: int
    """Mailbox number of the deleted letter."""
