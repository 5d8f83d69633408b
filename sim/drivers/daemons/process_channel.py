"""The pipe protocol between the `real` driver's controller and its daemon processes."""

from typing import Any, TypeAlias

import msgspec
import trio

from meshd.core import LetterKept, LetterSettled, Note, PayloadArrived, PayloadLost, ReportJob
from meshd.daemon.driver import Notification
from meshd.host.workers.sandbox.shares import DEFAULT_SANDBOX, SandboxSettings
from protocols.errors import MeshError
from protocols.types import Instant
from sim.drivers.daemons.commands import AnyCommand
from sim.outcomes.client_work import ClientWork
from sim.scenario.schema import Scenario

LENGTH_BYTES = 4
"""Size of the big-endian length prefix of each message."""

MESSAGE_BYTES_MAX = 1 << 28
"""Maximum size of one encoded message, 256 MiB."""

_READ_BYTES = 65_536
"""Maximum number of bytes read from the pipe in one call."""


class ProcessSetup(msgspec.Struct, frozen=True, tag=True):
    """The first message to a daemon process, which tells it what to run."""

    scenario: Scenario
    folder: str
    """The folder against which the scenario's file names are resolved."""
    homes_folder: str
    """The folder in which the process creates the homes of its daemons."""
    seed: int
    keys: dict[str, bytes]
    """The private key of each daemon, by name."""
    speed: float
    """The rate of mission time relative to real time."""
    logs_folder: str
    """The folder for the log of each daemon, or "" if no logs are written."""
    allow_commands: bool
    """Whether the daemons run the commands and Python functions that clients submit."""
    sandbox: SandboxSettings = DEFAULT_SANDBOX
    """The sandbox of the programs that the nodes run."""


class CommandRequest(msgspec.Struct, frozen=True, tag=True):
    """A command for a daemon process, with a number that the reply repeats."""

    number: int
    command: AnyCommand


class CommandReply(msgspec.Struct, frozen=True, tag=True):
    """The msgpack-encoded result of the request with the same `number`."""

    number: int
    body: msgspec.Raw


class CommandError(msgspec.Struct, frozen=True, tag=True):
    """The `MeshError` with which the request with the same `number` failed."""

    number: int
    code: str
    message: str


class DaemonNotification(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A daemon's notification and its mission time. Exactly one field besides `at` is set."""

    at: Instant
    arrived: PayloadArrived | None = None
    lost: PayloadLost | None = None
    note: Note | None = None
    report: ReportJob | None = None
    kept: LetterKept | None = None
    settled: LetterSettled | None = None
    work: ClientWork | None = None

    @property
    def notification(self) -> Notification | ClientWork:
        if self.work is not None:
            return self.work
        notification = (
            self.arrived or self.lost or self.note or self.report or self.kept or self.settled
        )
        assert notification is not None
        return notification


ToProcess: TypeAlias = ProcessSetup | CommandRequest
FromProcess: TypeAlias = CommandReply | CommandError | DaemonNotification


class ProcessChannel[M]:
    """A bidirectional channel of msgpack messages, each with a 4-byte length prefix.

    Incoming messages are decoded as the union type `kind`. Any struct can be sent.
    """

    def __init__(
        self, inbound: trio.abc.ReceiveStream, outbound: trio.abc.SendStream, kind: Any
    ) -> None:
        self._inbound = inbound
        self._outbound = outbound
        self._decoder: msgspec.msgpack.Decoder[M] = msgspec.msgpack.Decoder(kind)
        self._unread = bytearray()
        self._sending = trio.Lock()

    async def send(self, message: msgspec.Struct) -> None:
        """Send one message.

        Raises:
            trio.BrokenResourceError: If the other end has closed the pipe.
            MeshError: "message-too-long" if the message exceeds `MESSAGE_BYTES_MAX`.
        """
        data = msgspec.msgpack.encode(message)
        if len(data) > MESSAGE_BYTES_MAX:
            what = f"a {type(message).__name__} message of {len(data)} bytes"
            raise MeshError("message-too-long", f"{what} exceeds the limit of {MESSAGE_BYTES_MAX}")
        async with self._sending:
            await self._outbound.send_all(len(data).to_bytes(LENGTH_BYTES, "big") + data)

    async def receive(self) -> M | None:
        """Return the next message, or None once the other end has closed, even in mid-message.

        Raises:
            MeshError: "message-too-long" if the length prefix exceeds `MESSAGE_BYTES_MAX`.
        """
        head = await self._take(LENGTH_BYTES)
        length = int.from_bytes(head or b"", "big")
        if length > MESSAGE_BYTES_MAX:
            what = f"a message of {length} bytes"
            raise MeshError("message-too-long", f"{what} exceeds the limit of {MESSAGE_BYTES_MAX}")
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
