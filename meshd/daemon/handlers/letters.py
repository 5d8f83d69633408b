"""Letters that applications send and read through one daemon."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager
from typing import cast

import trio

from meshd.api.schema import (
    LetterState,
    LetterTakenAnswer,
    MailRequest,
    NextLetterRequest,
    PendingLetter,
    ReceivedLetter,
    SendLetterRequest,
    SentLetter,
    WaitRequest,
)
from meshd.core import LetterArrived, LetterKept, LetterPosted, LetterSettled, LetterTaken
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification, Subscription
from meshd.letters.mailbox import StoredLetter
from meshd.sky.timescale import format_time
from protocols.bounds import LETTER_BYTES_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.forward import PacketIds
from protocols.types import SECOND, PacketId

LIFETIME_MAX_S = 7 * 86_400.0
WAIT_MAX_S = 170.0
"""A client waits so long for one answer, and asks again."""

READ_MAX = 64
"""Letters in one answer: at most 17 MB."""

NAME_MAX = 128

RETURN_S = 0.1
"""A reader that may not wait still gives one that has just ended this long to return its letter."""

_REFUSALS = {
    "letters-full": (
        "as many letters wait here for this node or port as may (`meshd letters` lists them); "
        "try again later"
    ),
    "letter-too-large": f"a letter has at most {LETTER_BYTES_MAX} bytes; put more into a blob",
    "duplicate-id": "a letter of this id is being sent already",
}


class LettersApi:
    """Waits for what comes of letters. What it answers is on disk here, or at the receiver."""

    def __init__(self, context: DaemonContext) -> None:
        self._clock = context.clock
        self._driver = context.driver
        self._names = context.names
        self._context = context
        self._letters = context.node.letters
        self._ids = PacketIds(context.me, "p")
        self._claimed: set[int] = set()
        """Letters that a reader has."""
        self._waiting: dict[trio.CancelScope, str] = {}
        """Readers without a letter, and their ports."""

    # --- sending --------------------------------------------------------------------------------

    async def send(self, request: SendLetterRequest, letter: bytes) -> SentLetter:
        """Post a letter; answers once it is on disk here, or its receipt came, or `wait_s` is over.

        Raises InputError "bad-request", NotFound, or MeshError with why it was not kept.
        """
        _check_names(request.port, request.stream)
        _check_wait(request.wait_s)
        if not 0 < request.lifetime_s <= LIFETIME_MAX_S:
            message = f"a letter lives for more than 0 s and at most {LIFETIME_MAX_S:g} s"
            raise InputError("bad-request", message)
        node = self._names.find(request.to)
        self._context.check_store(len(letter))
        name = self._ids.next(self._clock.now())
        lifetime = round(request.lifetime_s * SECOND)
        with self._subscribe(name) as subscription:
            await self._driver.submit(
                LetterPosted(name, node, request.port, letter, lifetime, request.stream)
            )
            first = await subscription.next()
            if isinstance(first, LetterSettled):
                kind = InputError if first.code == "letter-too-large" else MeshError
                raise kind(first.code, _REFUSALS[first.code])
            with trio.move_on_after(request.wait_s):
                await subscription.next()
        return self._sent(name)

    async def get(self, letter: str, request: WaitRequest) -> SentLetter:
        """How a letter that was posted here stands; waits for its end. Raises NotFound."""
        _check_wait(request.wait_s)
        name = PacketId(letter)
        with self._subscribe(name) as subscription:
            if self._sent(name).state == "sending":
                with trio.move_on_after(request.wait_s):
                    await subscription.next()
        return self._sent(name)

    def _subscribe(self, letter: PacketId) -> AbstractContextManager[Subscription]:
        def concerned(notification: Notification) -> bool:
            if not isinstance(notification, LetterKept | LetterSettled):
                return False
            return notification.letter == letter

        return self._driver.subscribe(concerned, letter)

    def _sent(self, letter: PacketId) -> SentLetter:
        state = self._letters.outbox.state(letter)
        if state is None:
            message = f"no letter {letter!r} was posted here since this daemon started, or long ago"
            raise NotFound("unknown-letter", message)
        state = "delivered" if state == "ok" else state
        refused = self._letters.outbox.refusals.get(letter, "")
        return SentLetter(letter=letter, state=cast("LetterState", state), refused=refused)

    def pending(self) -> list[PendingLetter]:
        """Those posted here that are not delivered yet, oldest first."""
        return [
            PendingLetter(
                letter=sending.posted.letter.id,
                node=sending.posted.destination,
                name=self._names.name_of(sending.posted.destination),
                port=sending.posted.letter.port,
                stream=sending.posted.letter.stream,
                bytes=len(sending.posted.letter.body),
                tries=sending.tries,
                refused=self._letters.outbox.refusals.get(sending.posted.letter.id, ""),
                expires_at=format_time(sending.posted.letter.expires_at),
            )
            for sending in self._letters.outbox.view()
        ]

    # --- reading --------------------------------------------------------------------------------

    async def receive(self, request: MailRequest) -> list[ReceivedLetter]:
        """The oldest letters to a port that were not taken; waits for a first one.

        A program that reads a letter and ends before it is taken will read it again.
        """
        port = request.port
        mailbox = self._letters.mailbox
        _check_names(port)
        _check_wait(request.wait_s)
        if not 1 <= request.count <= READ_MAX:
            raise InputError("bad-request", f"1 to {READ_MAX} letters are read at once")
        with self._arrivals(port) as subscription, trio.move_on_after(request.wait_s):
            while not mailbox.unread(port):
                await subscription.next()
        return [self._received(*item) for item in mailbox.unread(port)[: request.count]]

    def claim(self, request: NextLetterRequest) -> AsyncIterator[ReceivedLetter]:
        """The oldest letter that no other reader has, or nothing after `wait_s`.

        The answer stays open. If the client closes it before the letter is taken, that goes back.
        """
        _check_names(request.port)
        _check_wait(request.wait_s)
        return self._claim(request.port, request.wait_s)

    async def _claim(self, port: str, wait_s: float) -> AsyncIterator[ReceivedLetter]:
        with trio.move_on_after(max(wait_s, RETURN_S if self._claimed else 0.0)) as waiting:
            found = await self._unclaimed(port)
        if waiting.cancelled_caught:
            return
        number = found[0]
        self._claimed.add(number)
        try:
            yield self._received(*found)
            await trio.sleep_forever()
        finally:
            self._claimed.discard(number)
            if self._letters.mailbox.find(number) is not None:
                for scope in [scope for scope, read in self._waiting.items() if read == port]:
                    scope.cancel()

    async def _unclaimed(self, port: str) -> tuple[int, StoredLetter]:
        with self._arrivals(port) as subscription:
            while True:
                for number, stored in self._letters.mailbox.unread(port):
                    if number not in self._claimed:
                        return number, stored
                with trio.CancelScope() as returned:
                    self._waiting[returned] = port
                    try:
                        await subscription.next()
                    finally:
                        del self._waiting[returned]

    def _arrivals(self, port: str) -> AbstractContextManager[Subscription]:
        def concerned(notification: Notification) -> bool:
            return isinstance(notification, LetterArrived) and notification.port == port

        return self._driver.subscribe(concerned, port)

    def _received(self, number: int, stored: StoredLetter) -> ReceivedLetter:
        letter = stored.letter
        return ReceivedLetter(
            number=number,
            letter=letter.id,
            node=stored.source,
            name=self._names.name_of(stored.source),
            port=letter.port,
            stream=letter.stream,
            arrived_at=format_time(stored.arrived_at),
            body=b64encode(letter.body).decode(),
        )

    async def take(self, number: int) -> LetterTakenAnswer:
        """Forget a letter that was read. Raises NotFound when there is none of this number."""
        if self._letters.mailbox.find(number) is None:
            message = f"no letter {number} waits here: it was taken, or never came"
            raise NotFound("unknown-letter", message)
        self._driver.post(LetterTaken(number))
        await self._driver.wait_until(lambda: self._letters.mailbox.find(number) is None)
        return LetterTakenAnswer(taken=number)


def _check_names(port: str, stream: str = "") -> None:
    if not 0 < len(port) <= NAME_MAX or len(stream) > NAME_MAX:
        message = f"a port has 1 to {NAME_MAX} characters, a stream at most as many"
        raise InputError("bad-request", message)


def _check_wait(wait_s: float) -> None:
    if not 0 <= wait_s <= WAIT_MAX_S:
        raise InputError("bad-request", f"wait_s is 0 to {WAIT_MAX_S:g}")
