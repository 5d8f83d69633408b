"""The messages between the command and the two processes inside the namespaces.

Each is a MessagePack record after its length, on a Unix socket pair. When the command's end
closes, as it does after `kill -9`, the process at the other end exits.
"""

import select
import socket
from contextlib import suppress
from typing import TypeAlias

import msgspec

from sim.emulator.loop import LoopSettings
from sim.emulator.measurements import LoopTotals, Samples
from sim.emulator.programs import Program, ProgramExit
from sim.emulator.schedule import Route


class _Message(msgspec.Struct, frozen=True, tag=True):
    """The base of all messages, which tags each with the name of its class."""


class SetUp(_Message, frozen=True):
    """The first message to the packet process, which describes the whole emulation."""

    names: dict[int, str]
    """The host name of each site that has programs."""
    programs: tuple[Program, ...]
    settings: LoopSettings
    pcaps: dict[int, bytes]
    """The path of the capture file of each site that has one."""
    duration_ns: int | None


class SitesReady(_Message, frozen=True):
    """The supervisor has prepared everything, and waits for `BeginEmulation`."""


class SetUpFailed(_Message, frozen=True):
    """The kernel refused a step of the preparation."""

    reason: str


class BeginEmulation(_Message, frozen=True):
    """Starts the emulation. `origin_ns` is its time zero on the monotonic clock."""

    origin_ns: int


class StopEmulation(_Message, frozen=True):
    """Asks the supervisor to stop the programs, or the packet process to send its totals."""


class RoutesWanted(_Message, frozen=True):
    """The loop needs the routes of an ordered pair from `since_ns` on, or with None no more."""

    pair: tuple[int, int]
    since_ns: int | None


class FormerPaths(_Message, frozen=True):
    """The paths that pairs have left by `at_ns`, and for which the loop still needs routes."""

    at_ns: int
    paths: list[tuple[int, ...]]


class RoutesAhead(_Message, frozen=True):
    """Routes for the packet loop, each pair's in order of time."""

    routes: list[Route]


class LoopSampled(_Message, frozen=True):
    """The loop's measurements of one sampling interval."""

    samples: Samples


class LoopEnded(_Message, frozen=True):
    """The last message of the packet process."""

    totals: LoopTotals


class ProgramOutput(_Message, frozen=True):
    """Bytes that a program wrote. `program` is its position in the list of programs."""

    program: int
    data: bytes


class NameDatagram(_Message, frozen=True):
    """An IP packet with a site's DNS query, or with the command's response to it."""

    packet: bytes


class ProgramsEnded(_Message, frozen=True):
    """The last message of the supervisor."""

    exits: tuple[ProgramExit, ...]


EmulatorMessage: TypeAlias = (
    SetUp
    | SitesReady
    | SetUpFailed
    | BeginEmulation
    | StopEmulation
    | RoutesWanted
    | FormerPaths
    | RoutesAhead
    | LoopSampled
    | LoopEnded
    | ProgramOutput
    | NameDatagram
    | ProgramsEnded
)

_READ_BYTES = 32_768
"""Maximum size of one read. Decoding that much delays the packet loop by well under 1 ms."""


class MessageChannel:
    """One end of a socket pair that carries messages. Only `wait` and `drain` block."""

    def __init__(self, end: socket.socket) -> None:
        self.socket = end
        self.is_open = True
        """Whether the other end may still send messages."""
        self._decoder = msgspec.msgpack.Decoder(EmulatorMessage)
        self._incoming = bytearray()
        self._outgoing = bytearray()

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes that the other end has had no room for."""
        return len(self._outgoing)

    def send(self, message: EmulatorMessage) -> None:
        """Send a message. The part that does not fit is sent by later calls of any method."""
        body = msgspec.msgpack.encode(message)
        self._outgoing += len(body).to_bytes(4, "big") + body
        self._flush()

    def receive(self, size: int = _READ_BYTES) -> list[EmulatorMessage]:
        """Read at most `size` bytes, and return the messages that are complete."""
        self._flush()
        try:
            data = self.socket.recv(size, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return []
        except ConnectionError:
            data = b""
        self.is_open = bool(data)
        self._incoming += data
        messages = []
        while len(self._incoming) >= (end := self._end_of_first()):
            messages.append(self._decoder.decode(self._incoming[4:end]))
            del self._incoming[:end]
        return messages

    def wait(self, timeout_s: float | None) -> list[EmulatorMessage]:
        """Wait until the socket can make progress or the timeout passes, and then `receive`."""
        self._poll(select.POLLIN | (select.POLLOUT if self._outgoing else 0), timeout_s)
        return self.receive()

    def next_message(self) -> EmulatorMessage | None:
        """Wait for exactly one message, and return it, or None if the other end has closed."""
        while self.is_open:
            self._poll(select.POLLIN | (select.POLLOUT if self._outgoing else 0), None)
            end = 4 if len(self._incoming) < 4 else self._end_of_first()
            for message in self.receive(end - len(self._incoming)):
                return message
        return None

    def drain(self) -> None:
        """Wait until everything has been sent, or the other end has closed."""
        while self._outgoing:
            self._poll(select.POLLOUT, None)
            self._flush()

    def _end_of_first(self) -> int:
        return 4 + int.from_bytes(self._incoming[:4], "big")

    def _poll(self, events: int, timeout_s: float | None) -> None:
        poller = select.poll()
        poller.register(self.socket, events)
        poller.poll(None if timeout_s is None else timeout_s * 1000)

    def _flush(self) -> None:
        try:
            with suppress(BlockingIOError):
                while self._outgoing:
                    del self._outgoing[: self.socket.send(self._outgoing, socket.MSG_DONTWAIT)]
        except ConnectionError:
            self._outgoing.clear()
