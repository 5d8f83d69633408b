"""The calls of the blocking client that send, track and receive letters."""

import logging
from base64 import b64decode
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from meshd.client.connection import Client
from meshd.client.receipts import FIRST_POLL_S, await_receipt
from meshd.client.text_arguments import as_text, checks_text
from protocols.errors import InputError, MeshError, NotFound
from protocols.letter import INBOX, LETTER_LIFETIME_S

_log = logging.getLogger("meshd")


@dataclass(frozen=True, slots=True)
class Letter:
    """A received letter: a durable message from a program on some node."""

    number: int
    """The letter's number in the local mailbox, which `Mesh.take` uses to acknowledge it."""
    node: str
    """Id of the sending node."""
    name: str
    """Human-readable name of the sending node."""
    port: str
    """Name of the mailbox queue that the letter was sent to."""
    stream: str
    """The ordering key that the sender chose; empty if there is none."""
    arrived_at: str
    """Time of arrival on the mission clock, in ISO 8601 (UTC)."""
    body: bytes
    """The content of the letter."""


@checks_text
class LetterCalls:
    """The part of `Mesh` that concerns letters."""

    _client: Client

    def send(
        self,
        node: str,
        body: bytes,
        port: str = INBOX,
        stream: str = "",
        lifetime_s: float = LETTER_LIFETIME_S,
        wait: bool = True,
        warn: Callable[[str], None] = _log.warning,
        *,
        urgent: bool = False,
    ) -> str:
        """Send a letter (a durable message) to a node and return the letter's id.

        The local daemon stores the letter on disk and retransmits it, even across restarts, until
        it is delivered or expires.

        Args:
            node: Name, site or id of the receiving node.
            body: The content of the letter.
            port: Name of the receiver's mailbox queue.
            stream: Ordering key: letters with the same stream are read in the order sent.
            lifetime_s: Seconds after which an undelivered letter expires; at most 7 days.
            wait: True blocks until the letter is on the receiver's disk. False returns as soon as
                it is on the local daemon's disk.
            warn: Called with a message during the wait if the receiver temporarily refuses the
                letter, or if no route leads there. Logs a warning by default.
            urgent: Whether the letter overtakes ordinary ones, except earlier ones of its stream.

        Raises:
            NotFound: "unknown-node" if no such node is known.
            InputError: "ambiguous-node" if several nodes match, "letter-too-large" if `body`
                exceeds 191 KiB, "urgent-too-large" if an urgent one exceeds 4 KiB, or
                "bad-request" if `port`, `stream` or `lifetime_s` is invalid.
            MeshError: "expires-before-arrival" if the letter is predicted to arrive too late,
                "expired" if the lifetime ends during the wait, "letters-full" if the outbox is
                full, "urgent-full" if 16 urgent letters are undelivered, or "disk-full" or
                "store-locked" if the letter cannot be stored.
        """
        query = {"to": node, "port": port, "stream": stream, "lifetime_s": str(lifetime_s)}
        query["wait_s"] = str(FIRST_POLL_S if wait else 0.0)
        query |= {"urgent": "true"} if urgent else {}
        answer = self._client.post_bytes("/v1/letters", query, _encoded(body))
        refusal = ""
        if wait:
            answer, refusal = await_receipt(self._client, answer, node, port, warn)
        _check_delivery(answer["state"], node, lifetime_s, refusal)
        return str(answer["letter"])

    def letter(self, id: str, wait_s: float = 0.0) -> dict[str, Any]:
        """Return the delivery state of a letter that was sent from this node.

        Args:
            id: The id that `send` returned.
            wait_s: Seconds to wait while the state is "sending", from 0 to 170.

        Returns:
            A `SentLetter` record, whose "state" is "sending", "delivered", "expired" or "unknown".
                "expired" means that no receipt came in time, so the letter may still have arrived.
                "unknown" means that the node has no record: it remembers the last 8,192 outcomes,
                and only until it restarts.

        Raises:
            InputError: "bad-request" if `id` is malformed or `wait_s` is out of range.
            MeshError: "watchers-full" if too many clients are already waiting.
        """
        if not id or "/" in id:
            raise InputError("bad-request", f"{id!r} is no letter's id; use what `send` returned")
        path = f"/v1/letters/{quote(id, safe='')}"
        try:
            return dict(self._client.get(path, {"wait_s": str(wait_s)}))
        except NotFound:
            return {"letter": id, "state": "unknown", "refused": "", "obstacle": "", "warning": ""}

    def receive(self, port: str = INBOX, wait_s: float | None = None) -> Generator[Letter]:
        """Iterate over incoming letters, oldest first, blocking while there are none.

        Delivery is at least once. A letter is acknowledged and deleted only when the caller
        requests the next one, so a letter returns to the mailbox if its reader crashes or leaves
        the loop. To read a single letter, call `receive_one`. Concurrent readers of a port each get
        different letters.

        Args:
            port: Name of the mailbox queue to read.
            wait_s: Seconds without a letter after which iteration stops; None to wait forever.

        Yields:
            Each `Letter` that arrives at the port and that no other reader has claimed.

        Raises:
            InputError: "bad-request" if `port` is empty or longer than 128 characters.
            MeshError: "watchers-full" if too many clients are already waiting for letters.
        """
        now = self._client.machine.monotonic
        poll_s = self._client.machine.long_poll_s
        last = now()
        while True:
            left = poll_s if wait_s is None else min(poll_s, last + wait_s - now())
            with closing(self._claim(port, max(0.0, left))) as claimed:
                if (letter := next(claimed, None)) is not None:
                    yield letter
                    with suppress(NotFound):  # the caller has already called `take`
                        self.take(letter)
                    last = now()
                elif wait_s is not None and now() >= last + wait_s:
                    return

    def receive_one(self, port: str = INBOX, wait_s: float | None = None) -> Letter:
        """Wait for one letter, such as a reply, then acknowledge it and return it.

        Each call returns another letter, oldest first. Delivery is at most once: the letter has
        been deleted when the call returns, so it is lost if the caller crashes, or if the call is
        cancelled just as the letter arrives. A program that must lose none loops over `receive`.

        Args:
            port: Name of the mailbox queue to read.
            wait_s: Timeout in seconds, of any length; None to wait forever.

        Returns:
            The oldest `Letter` at the port that no other reader has claimed.

        Raises:
            InputError: "bad-request" if `port` is empty or longer than 128 characters.
            MeshError: "time-out" if no letter arrives within `wait_s`, or "watchers-full" if too
                many clients are already waiting for letters.
        """
        with closing(self.receive(port, wait_s)) as letters:
            for letter in letters:
                self.take(letter)
                return letter
        message = f"no letter arrived at the port {port!r} within {wait_s:g} s"
        raise MeshError("time-out", f"{message}; check the sender's port, or raise wait_s")

    def _claim(self, port: str, wait_s: float) -> Generator[Letter]:
        """Yield at most one letter, which is hidden from other readers until the generator is
        closed.
        """
        path = f"/v1/mail/next?{urlencode({'port': port, 'wait_s': wait_s})}"
        with closing(self._client.lines_of(path)) as rows:
            yield from map(_letter, rows)

    def read(self, port: str = INBOX, wait_s: float = 0.0, count: int = 1) -> list[Letter]:
        """Peek at the oldest letters in a mailbox queue, without acknowledging them.

        The result includes letters that a `receive` loop is processing. Call `take` to delete one.

        Args:
            port: Name of the mailbox queue to read.
            wait_s: Seconds to wait if the queue is empty, from 0 to 170.
            count: Maximum number of letters to return, from 1 to 64.

        Returns:
            The letters, oldest first; an empty list if none arrived in time.

        Raises:
            InputError: "bad-request" if an argument is out of range.
            MeshError: "watchers-full" if too many clients are already waiting for letters.
        """
        query = {"port": port, "wait_s": str(wait_s), "count": str(count)}
        return [_letter(row) for row in self._client.get("/v1/mail", query)]

    def take(self, letter: Letter) -> None:
        """Acknowledge a letter, which deletes it from the mailbox.

        Args:
            letter: A letter returned by `read` or `receive`.

        Raises:
            NotFound: "unknown-letter" if the letter has already been acknowledged.
        """
        self.remove_letter(letter.number)

    def remove_letter(self, number: int) -> None:
        """Delete a received letter from this node's mailbox without reading it.

        Args:
            number: The letter's number in the mailbox, as `Letter.number` or the report of a
                failing resident program gives it.

        Raises:
            InputError: "bad-request" if `number` is not a whole number from 0 on.
            NotFound: "unknown-letter" if the mailbox has no letter with this number.
        """
        if not str(number).isdecimal():
            raise InputError(
                "bad-request", f"{number!r} is not the number of a letter in a mailbox"
            )
        self._client.post(f"/v1/mail/{number}/taken")


def _check_delivery(state: str, node: str, lifetime_s: float, refusal: str) -> None:
    """Raise a `MeshError` whose code is a sent letter's state, if that state is a failure."""
    if state not in ("sending", "delivered"):
        message = f"the letter to {node} was not delivered within {lifetime_s:g} s"
        raise MeshError(state, f"{message}: {refusal}" if refusal else message)


def _encoded(body: bytes | str) -> bytes:
    """Encode a body that is a string as UTF-8, since `http.client` would choose Latin-1."""
    return as_text(body, "the letter's body").encode() if isinstance(body, str) else body


def _letter(row: dict[str, Any]) -> Letter:
    body = b64decode(row["body"])
    fields = {name: row[name] for name in Letter.__slots__ if name != "body"}
    return Letter(**fields, body=body)
