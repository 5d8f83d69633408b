"""A fake backend for libp2p clients, and in-memory streams on which to call it."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from typing import Any

import msgspec
import trio
from trio.testing import memory_stream_pair

from meshd.host.adapters.libp2p.client_requests import ClientIdentity, ClientRequests
from meshd.host.adapters.libp2p.stream import StreamLost
from protocols import BLOB_STREAM, JOB_STREAM
from protocols.blob import Chunk
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.client import BLOB_PROTOCOL, JOB_PROTOCOL, Get, JobRequest, Kept, State
from protocols.frame import FrameDecoder, encode_frame
from protocols.join import JOIN_PROTOCOL, JOIN_STREAM
from protocols.types import Cid, JobId, NodeId

CODECS = {JOB_PROTOCOL: JOB_STREAM, BLOB_PROTOCOL: BLOB_STREAM, JOIN_PROTOCOL: JOIN_STREAM}

ME = NodeId("me")
"""The peer id of the client that makes most requests."""

DATA = bytes(range(256)) * 1_200
"""A blob of three chunks, the last of which is short."""

NAME = cid_of(DATA)
"""The content id of `DATA`."""

RUNNING = State(JobId("j"), "", "running", "", "", 1, 0, ME)
"""The job state with which the fake backend answers every job request."""


@dataclass
class FakeService:
    """A fake `ClientBackend` with one job and a few blobs, which can be made to block or fail."""

    blobs: dict[Cid, bytes] = field(default_factory=lambda: {NAME: DATA})
    failure: Exception | None = None
    hold: trio.Event | None = None

    async def job(self, request: JobRequest, caller: ClientIdentity) -> State:
        if self.hold is not None:
            await self.hold.wait()
        if self.failure is not None:
            raise self.failure
        return RUNNING

    async def get(self, request: Get, caller: ClientIdentity) -> Iterator[Chunk]:
        return self._chunks(request)

    def _chunks(self, request: Get) -> Iterator[Chunk]:
        data = self.blobs[request.cid]
        end = min(len(data), request.offset + request.length)
        for at in range(request.offset, end, CHUNK_BYTES_MAX):
            piece = data[at : min(end, at + CHUNK_BYTES_MAX)]
            yield Chunk(request.cid, at, len(data), piece)

    async def put(
        self, cid: Cid, size: int, data: AsyncIterator[bytes], caller: ClientIdentity
    ) -> Kept:
        if self.failure is not None:
            raise self.failure
        self.blobs[cid] = b"".join([piece async for piece in data])
        return Kept(cid, size)


class Pipe:
    """An adapter that presents an in-memory trio stream as a `ByteStream`."""

    def __init__(self, stream: trio.StapledStream[Any, Any]) -> None:
        self.stream = stream

    async def read(self, count: int) -> bytes:
        try:
            return bytes(await self.stream.receive_some(count))
        except trio.BrokenResourceError as error:
            raise StreamLost from error

    async def write(self, data: bytes) -> None:
        await self.stream.send_all(data)

    async def finish(self) -> None:
        await self.stream.send_eof()


@dataclass
class Caller:
    """The client's end of a request stream."""

    protocol: str
    stream: trio.StapledStream[Any, Any]
    ended: trio.Event

    async def send(self, *messages: Any) -> None:
        codec = CODECS[self.protocol]
        for message in messages:
            await self.stream.send_all(encode_frame(codec.encode(message)))

    async def answer(self) -> list[Any]:
        """Return all messages that the daemon sends until it closes its side of the stream."""
        codec = CODECS[self.protocol]
        decoder = FrameDecoder()
        frames = []
        while data := await self.stream.receive_some(70_000):
            frames += decoder.feed(data)
        decoder.close()
        return [codec.decode(frame) for frame in frames]


def call(
    nursery: trio.Nursery,
    requests: ClientRequests,
    protocol: str,
    peer: NodeId = ME,
    pair: Any = None,
) -> Caller:
    theirs, ours = pair or memory_stream_pair()
    ended = trio.Event()

    async def serve() -> None:
        await requests.answer(protocol, peer, Pipe(ours))
        ended.set()

    nursery.start_soon(serve)
    return Caller(protocol, theirs, ended)


def chunks(data: bytes, cid: Cid | None = None) -> list[Chunk]:
    name = cid or cid_of(data)
    starts = range(0, max(1, len(data)), CHUNK_BYTES_MAX)
    return [Chunk(name, at, len(data), data[at : at + CHUNK_BYTES_MAX]) for at in starts]


def framed(message: Any) -> bytes:
    return encode_frame(msgspec.msgpack.encode(message))
