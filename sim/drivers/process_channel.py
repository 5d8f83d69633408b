"""Messages between the controller of a real run and its daemon processes, over a pipe."""

from __future__ import annotations

from typing import Any, Generic, TypeAlias, TypeVar

import msgspec
import trio

from meshd.core import LetterKept, LetterSettled, Note, PayloadArrived, PayloadLost, ReportJob
from meshd.daemon.driver import Notification
from protocols.errors import MeshError
from protocols.types import Instant
from sim.drivers.commands import AnyCommand
from sim.scenario.schema import Scenario

M = TypeVar("M")

LENGTH_BYTES = 4
MESSAGE_BYTES_MAX = 1 << 28
_READ_BYTES = 65_536


class ProcessSetup(msgspec.Struct, frozen=True, tag=True):
    """The first message to a daemon process."""

    scenario: Scenario
    folder: str
    """Where the scenario's files are."""
    homes_folder: str
    seed: int
    speed: float


class CommandRequest(msgspec.Struct, frozen=True, tag=True):
    number: int
    command: AnyCommand


class CommandReply(msgspec.Struct, frozen=True, tag=True):
    number: int
    body: msgspec.Raw


class CommandError(msgspec.Struct, frozen=True, tag=True):
    number: int
    code: str
    message: str


class DaemonNotification(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A notification of a daemon: exactly one field is set."""

    at: Instant
    arrived: PayloadArrived | None = None
    lost: PayloadLost | None = None
    note: Note | None = None
    report: ReportJob | None = None
    kept: LetterKept | None = None
    settled: LetterSettled | None = None

    @property
    def notification(self) -> Notification:
        notification = (
            self.arrived or self.lost or self.note or self.report or self.kept or self.settled
        )
        assert notification is not None
        return notification


ToProcess: TypeAlias = ProcessSetup | CommandRequest
FromProcess: TypeAlias = CommandReply | CommandError | DaemonNotification


class ProcessChannel(Generic[M]):
    """Messages of one union in, any out: each a length in 4 bytes, then msgpack."""

    def __init__(
        self, inbound: trio.abc.ReceiveStream, outbound: trio.abc.SendStream, kind: Any
    ) -> None:
        self._inbound = inbound
        self._outbound = outbound
        self._decoder: msgspec.msgpack.Decoder[M] = msgspec.msgpack.Decoder(kind)
        self._unread = bytearray()
        self._sending = trio.Lock()

    async def send(self, message: msgspec.Struct) -> None:
        """Raises trio.BrokenResourceError when the other end is gone."""
        data = msgspec.msgpack.encode(message)
        if len(data) > MESSAGE_BYTES_MAX:
            raise MeshError("message-too-long", f"{type(message).__name__} of {len(data)} bytes")
        async with self._sending:
            await self._outbound.send_all(len(data).to_bytes(LENGTH_BYTES, "big") + data)

    async def receive(self) -> M | None:
        """The next message; None once the other end is gone, also in the middle of a message."""
        head = await self._take(LENGTH_BYTES)
        length = int.from_bytes(head or b"", "big")
        if length > MESSAGE_BYTES_MAX:
            raise MeshError("message-too-long", f"a message of {length} bytes")
        body = await self._take(length) if head else None
        return None if body is None else self._decoder.decode(body)

    async def _take(self, count: int) -> bytes | None:
        while len(self._unread) < count:
            try:
                data = await self._inbound.receive_some(_READ_BYTES)
            except trio.BrokenResourceError:
                return None
            if not data:
                return None
            self._unread += data
        taken = bytes(self._unread[:count])
        del self._unread[:count]
        return taken
