"""Builds the two ends of a Noise connection over a socket pair, without libp2p's negotiation."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
from noise.connection import NoiseConnection

from meshd.host.adapters.libp2p.secure_socket import RECEIVE_BYTES, DirectSocket, NoiseChannel


@asynccontextmanager
async def channel_pair(read_bytes: int = RECEIVE_BYTES) -> AsyncIterator[list[NoiseChannel]]:
    """Yield an initiator and a responder, which share one buffer. Neither sends its backlog."""
    ends = [NoiseConnection.from_name(b"Noise_NN_25519_ChaChaPoly_SHA256") for _ in range(2)]
    ends[0].set_as_initiator()
    ends[1].set_as_responder()
    for end in ends:
        end.start_handshake()
    ends[1].read_message(bytes(ends[0].write_message()))
    ends[0].read_message(bytes(ends[1].write_message()))
    buffer = memoryview(bytearray(read_bytes))
    streams = [trio.SocketStream(socket) for socket in trio.socket.socketpair()]
    async with streams[0], streams[1]:
        yield [NoiseChannel(ends[side], DirectSocket(streams[side], buffer)) for side in (0, 1)]
