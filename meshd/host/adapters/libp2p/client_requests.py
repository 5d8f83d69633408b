"""Serves the job, blob and join requests that clients send over libp2p, one request per stream.

A client is not a node of the mesh: it has only a key, and possibly a capability token. Requests are
limited in number and duration, and every refusal carries an error code. Like `stream.py`, this
module does not import libp2p.
"""

import traceback
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, TypeAlias

import trio

from meshd.host.adapters.libp2p.stream import READ_BYTES_MAX, ByteStream, StreamLost
from meshd.host.adapters.terminal import print_status
from protocols import BLOB_STREAM, JOB_STREAM, Codec
from protocols.blob import Chunk
from protocols.bounds import CHUNK_BYTES_MAX, TEXT_MAX
from protocols.client import (
    BLOB_PROTOCOL,
    JOB_PROTOCOL,
    Failure,
    Get,
    JobRequest,
    Kept,
    Outputs,
    Permit,
    Result,
    State,
    Status,
    Submit,
)
from protocols.errors import MeshError, ProtocolError
from protocols.frame import FrameDecoder, encode_frame
from protocols.join import JOIN_PROTOCOL, JOIN_STREAM, Certified, Join
from protocols.types import SECOND, Cid, NodeId

REQUESTS_MAX = 64
"""Maximum number of concurrent requests from all clients together."""

REQUESTS_PER_PEER_MAX = 16
"""Maximum number of concurrent requests per client. Each buffers one frame, 4 MiB in total."""

PUTS_MAX = 4
"""Maximum number of concurrent uploads. Each is a file that the blob store does not count yet."""

FRAME_NS = 10 * SECOND
"""Timeout for receiving or sending one frame of a client's request."""

REQUEST_NS = 600 * SECOND
"""Timeout for a client's whole request, including any blob transfer."""

END_NS = 2 * SECOND
"""Time allowed for a client to close its side of the stream after the response."""


@dataclass(frozen=True, slots=True)
class ClientIdentity:
    """The credentials with which a client makes a request."""

    peer: NodeId
    """The client's peer id, which the Noise handshake has authenticated."""
    permit: str = ""
    """The capability token that the client presented, or "" if it sent none."""


class ClientBackend(Protocol):
    """The daemon's operations that remote clients may call. Each refuses by raising `MeshError`."""

    async def job(self, request: JobRequest, caller: ClientIdentity) -> State | Outputs: ...
    async def get(self, request: Get, caller: ClientIdentity) -> Iterator[Chunk]: ...
    async def put(
        self, cid: Cid, size: int, data: AsyncIterator[bytes], caller: ClientIdentity
    ) -> Kept: ...


JoinHandler: TypeAlias = Callable[[Join, NodeId], Awaitable[Certified | Failure]]
"""A function that answers a request to join, given the id of the peer that sent it."""


@dataclass(frozen=True, slots=True)
class RequestLimits:
    """Limits on the concurrency and duration of client requests. Times are seconds on
    trio's clock.
    """

    requests_max: int = REQUESTS_MAX
    requests_per_peer_max: int = REQUESTS_PER_PEER_MAX
    puts_max: int = PUTS_MAX
    frame_s: float = FRAME_NS / SECOND
    """Timeout for receiving or sending one frame."""
    request_s: float = REQUEST_NS / SECOND
    """Timeout for a whole request."""
    end_s: float = END_NS / SECOND
    """Time for which input is discarded after the response, as a refused client may still write."""


class ClientRequests:
    """A server that reads one request from each client stream and passes it to a
    `ClientBackend`.
    """

    def __init__(
        self,
        service: ClientBackend,
        limits: RequestLimits | None = None,
        join: JoinHandler | None = None,
    ) -> None:
        self._service = service
        self._limits = limits or RequestLimits()
        self._running: Counter[NodeId] = Counter()
        self._puts = 0
        self._answers: dict[str, tuple[Codec[Any], Answer]] = {
            JOB_PROTOCOL: (JOB_STREAM, self._job),
            BLOB_PROTOCOL: (BLOB_STREAM, self._blob),
        }
        if join is not None:
            self._answers[JOIN_PROTOCOL] = (JOIN_STREAM, partial(_answer_join, join))

    @property
    def protocols(self) -> tuple[str, ...]:
        """The libp2p protocol ids for which this server handles streams."""
        return tuple(self._answers)

    async def answer(self, protocol: str, peer: NodeId, stream: ByteStream) -> None:
        """Serve the single request on a stream, then close it. Errors affect only this stream."""
        codec, answer = self._answers[protocol]
        exchange = _Exchange(stream, codec, self._limits.frame_s)
        try:
            failure = await self._attempt(peer, answer, exchange)
            if failure is not None:
                await exchange.send(failure)
            with trio.move_on_after(self._limits.end_s):
                await exchange.end()
        except StreamLost:
            return  # the client is gone

    async def _attempt(self, peer: NodeId, answer: Answer, exchange: _Exchange) -> Failure | None:
        """Serve a request within the limits, and return the failure to send, or None on success."""
        limits = self._limits
        try:
            with self._counted(peer), trio.fail_after(limits.request_s):
                request = await exchange.receive()
                caller = ClientIdentity(peer)
                if isinstance(request, Permit):
                    caller = ClientIdentity(peer, request.token)
                    request = await exchange.receive()
                await answer(exchange, caller, request)
        except StreamLost:
            raise
        except trio.TooSlowError:
            limits_text = f"{limits.frame_s:g} s for each frame and {limits.request_s:g} s in total"
            return Failure("time-out", f"the request timed out; the limits are {limits_text}")
        except MeshError as error:
            return Failure(error.code, error.message[:TEXT_MAX])
        except Exception as error:  # noqa: BLE001 - a bug: it is logged, and the daemon continues
            print_status(f"meshd: a request of {peer} failed [internal]")
            traceback.print_exception(error)
            return Failure("internal", "the daemon failed to answer; its log says why")
        return None

    @contextmanager
    def _counted(self, peer: NodeId) -> Iterator[None]:
        """Count a request as running during the block, or raise "busy" if a limit is reached."""
        limits = self._limits
        if self._running[peer] >= limits.requests_per_peer_max:
            raise MeshError(
                "busy", f"you already have {limits.requests_per_peer_max} open requests"
            )
        if self._running.total() >= limits.requests_max:
            raise MeshError("busy", f"{limits.requests_max} requests are in progress; retry later")
        self._running[peer] += 1
        try:
            yield
        finally:
            self._running[peer] -= 1
            self._running = +self._running

    async def _job(self, exchange: _Exchange, caller: ClientIdentity, request: Any) -> None:
        if not isinstance(request, Submit | Status | Result):
            raise _unexpected(request)
        await exchange.send(await self._service.job(request, caller))

    async def _blob(self, exchange: _Exchange, caller: ClientIdentity, request: Any) -> None:
        match request:
            case Get() as request:
                for chunk in await self._service.get(request, caller):
                    await exchange.send(chunk)
            case Chunk() as first:
                await self._put(exchange, caller, first)
            case other:
                raise _unexpected(other)

    async def _put(self, exchange: _Exchange, caller: ClientIdentity, first: Chunk) -> None:
        if self._puts >= self._limits.puts_max:
            raise MeshError("busy", f"{self._puts} uploads are in progress; retry later")
        self._puts += 1
        try:
            async with aclosing(_read_chunks(first, exchange)) as data:
                kept = await self._service.put(first.cid, first.size, data, caller)
        finally:
            self._puts -= 1
        await exchange.send(kept)


class _Exchange:
    """A client stream that sends and receives framed messages, with a timeout for each message."""

    def __init__(self, stream: ByteStream, codec: Codec[Any], frame_s: float) -> None:
        self._stream = stream
        self._codec = codec
        self._frame_s = frame_s
        self._decoder = FrameDecoder()
        self._frames: deque[bytes] = deque()

    async def receive(self) -> Any:
        """Read and decode the next message.

        Raises:
            ProtocolError: The message is malformed, or the stream ended before it.
            StreamLost: The connection was lost.
            trio.TooSlowError: The message did not arrive in time.
        """
        with trio.fail_after(self._frame_s):
            while not self._frames:
                data = await self._stream.read(READ_BYTES_MAX)
                if not data:
                    self._decoder.close()
                    raise ProtocolError("frame-truncated", "the stream ended before its request")
                self._frames += self._decoder.feed(data)
        return self._codec.decode(self._frames.popleft())

    async def send(self, message: Any) -> None:
        """Send a message, raising `StreamLost` if the client is gone or does not read it
        in time.
        """
        try:
            with trio.fail_after(self._frame_s):
                await self._stream.write(encode_frame(self._codec.encode(message)))
        except trio.TooSlowError as error:
            raise StreamLost from error

    async def end(self) -> None:
        """Half-close the stream, and discard input until the client closes its side.

        Resetting the stream earlier could destroy the response before the client has read it.
        """
        await self._stream.finish()
        while await self._stream.read(READ_BYTES_MAX):
            pass


Answer: TypeAlias = Callable[[_Exchange, ClientIdentity, Any], Awaitable[None]]


async def _answer_join(
    join: JoinHandler, exchange: _Exchange, caller: ClientIdentity, request: Any
) -> None:
    if not isinstance(request, Join):
        raise _unexpected(request)
    await exchange.send(await join(request, caller.peer))


async def _read_chunks(first: Chunk, exchange: _Exchange) -> AsyncGenerator[bytes]:
    """Yield the data of an uploaded blob, chunk by chunk.

    Raises:
        ProtocolError: A chunk is out of order, or one other than the last is not of full length.
    """
    chunk = first
    offset = 0
    while True:
        expected = (first.cid, first.size, offset, min(CHUNK_BYTES_MAX, first.size - offset))
        if (chunk.cid, chunk.size, chunk.offset, len(chunk.data)) != expected:
            message = f"the chunk at {offset} must hold {expected[3]} bytes of {first.cid}"
            raise ProtocolError("bad-piece", message)
        yield chunk.data
        offset += len(chunk.data)
        if offset == first.size:
            return
        chunk = await exchange.receive()
        if not isinstance(chunk, Chunk):
            raise _unexpected(chunk)


def _unexpected(message: object) -> ProtocolError:
    name = type(message).__name__
    return ProtocolError("bad-message", f"unexpected message type: {name}")
