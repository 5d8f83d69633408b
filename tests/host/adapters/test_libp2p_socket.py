"""Checks the fast path for Noise messages, using a real socket pair and a real handshake."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from libp2p.io.exceptions import IncompleteReadError
from noise.connection import NoiseConnection

from meshd.host.adapters.libp2p.secure_socket import (
    FRAME_BYTES_MAX,
    PLAIN_BYTES_MAX,
    BufferedSocket,
)
from meshd.host.adapters.libp2p.secure_socket import NoiseConnection as Secured

SIZES = (12, 1, PLAIN_BYTES_MAX, PLAIN_BYTES_MAX + 1, 12, 200_000)
"""The sizes of the test writes, which include both sides of the Noise message limit."""


def noise_pair() -> tuple[Any, Any]:
    """Perform a Noise handshake in memory, and return the initiator and the responder."""
    ends = [NoiseConnection.from_name(b"Noise_NN_25519_ChaChaPoly_SHA256") for _ in range(2)]
    ends[0].set_as_initiator()
    ends[1].set_as_responder()
    for end in ends:
        end.start_handshake()
    ends[1].read_message(bytes(ends[0].write_message()))
    ends[0].read_message(bytes(ends[1].write_message()))
    return ends[0], ends[1]


def secured(noise: Any, socket: Any, unread: bytes = b"") -> Secured:
    session = SimpleNamespace(conn=SimpleNamespace(noise_state=noise), _drain=lambda count: unread)
    return Secured(session, BufferedSocket(trio.SocketStream(socket)))


@pytest.fixture
def pair() -> tuple[Secured, Secured]:
    initiator, responder = noise_pair()
    sockets = trio.socket.socketpair()
    return secured(initiator, sockets[0]), secured(responder, sockets[1], b"left")


async def test_bytes_arrive_in_order_however_they_are_cut(
    pair: tuple[Secured, Secured],
) -> None:
    """Bytes buffered during the handshake come first, since they may include yamux data."""
    writer, reader = pair
    writes = [bytes([number]) * size for number, size in enumerate(SIZES)]
    received = b""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_write_all, writer, writes)
        remaining = 4 + sum(SIZES)
        while remaining:
            received += await reader.read(min(remaining, 70_001))
            remaining = 4 + sum(SIZES) - len(received)
    assert received == b"left" + b"".join(writes)


async def test_an_incomplete_message_is_not_read(
    pair: tuple[Secured, Secured],
) -> None:
    writer, reader = pair
    await writer.write(b"only a part")
    await writer._socket.close()
    for _ in range(2):
        with pytest.raises(IncompleteReadError):
            await reader.read(100)
    with pytest.raises(IncompleteReadError):
        await reader.read(1)


async def test_the_rest_of_a_cancelled_write_is_sent_by_the_next(
    pair: tuple[Secured, Secured],
) -> None:
    """A Noise message can only be decrypted after all earlier messages."""
    writer, reader = pair
    large = bytes(8 << 20)  # more than a socket takes
    with trio.move_on_after(0.05) as waited:
        await writer.write_frame(large)
    assert waited.cancelled_caught
    with trio.CancelScope() as scope:
        scope.cancel()
        await writer.write_frame(b"never begun")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.write_frame, b"next")
        assert await reader.read(4 + len(large)) == b"left" + large
        assert await reader.read(4) == b"next"


async def test_an_incomplete_frame_ends_the_connection(
    pair: tuple[Secured, Secured],
) -> None:
    """The library closes a connection only on TooSlowError; other errors just end a stream."""
    writer, reader = pair
    with pytest.raises(trio.TooSlowError, match="exceeds"):
        await reader.read_body(FRAME_BYTES_MAX + 1)
    writer._noise.encrypt(b"a message that is lost on the way")
    await writer.write(b"cannot be read without it")
    with pytest.raises(trio.TooSlowError, match="arrived incomplete"):
        await reader.read_body(100)


async def test_an_empty_message_is_the_end(pair: tuple[Secured, Secured]) -> None:
    writer, reader = pair
    assert await reader.read(4) == b"left"
    empty = writer._noise.encrypt(b"")
    await writer._socket.send(bytearray(len(empty).to_bytes(2, "big") + empty))
    with pytest.raises(IncompleteReadError):
        await reader.read(1)


async def _write_all(writer: Secured, parts: list[bytes]) -> None:
    for part in parts:
        await writer.write(part)
