"""Checks Noise messages over a real socket pair, after a real handshake."""

import os

import pytest
import trio
from libp2p.io.exceptions import ConnectionClosedError

from meshd.host.adapters.libp2p.secure_socket import PLAIN_BYTES_MAX, RECEIVE_BYTES, NoiseChannel
from tests.host.adapters.noise_channels import channel_pair


async def expect(channel: NoiseChannel, messages: list[bytes]) -> None:
    received: list[bytes] = []
    while len(received) < len(messages):
        received += await channel.receive()
    assert received == messages


@pytest.mark.parametrize(
    ("read_bytes", "sizes"),
    [(1, (12, 1, 30)), (70_001, (12, 1, PLAIN_BYTES_MAX) * 9), (RECEIVE_BYTES, (5,) * 200)],
)
async def test_messages_arrive_in_order_however_they_are_cut(
    read_bytes: int, sizes: tuple[int, ...]
) -> None:
    """Both ends read at once, so neither may keep the shared buffer while it yields."""
    messages = [bytes([number]) * size for number, size in enumerate(sizes)]
    async with channel_pair(read_bytes) as channels, trio.open_nursery() as writers:
        async with trio.open_nursery() as readers:
            for channel in channels:
                writers.start_soon(channel.send_backlog)
                readers.start_soon(expect, channel, messages)
                for message in messages:
                    channel.send(message)
        writers.cancel_scope.cancel()


@pytest.mark.parametrize("accepted", [0, 1, 2, 21, 22, 30, 41])
async def test_messages_of_one_call_arrive_whole_wherever_the_socket_stops_accepting(
    monkeypatch: pytest.MonkeyPatch, accepted: int
) -> None:
    monkeypatch.setattr(os, "writev", lambda end, parts: os.write(end, b"".join(parts)[:accepted]))
    async with channel_pair() as (writer, reader), trio.open_nursery() as nursery:
        nursery.start_soon(writer.send_backlog)
        writer.send(b"one", memoryview(b"two"))
        await expect(reader, [b"one", b"two"])
        nursery.cancel_scope.cancel()


async def test_an_incomplete_message_is_not_read() -> None:
    async with channel_pair() as (writer, reader):
        await writer._socket.write(b"\x00\x40only a part")
        await writer._socket.close()
        assert await reader.receive() == []
        with pytest.raises(ConnectionClosedError, match="hung up"):
            await reader.receive()


async def test_a_message_that_is_not_authentic_is_the_end() -> None:
    async with channel_pair() as (writer, reader):
        writer._encrypt(None, b"a message that is lost on the way")
        writer.send(b"cannot be read without it")
        with pytest.raises(ConnectionClosedError, match="not authentic"):
            await reader.receive()


@pytest.mark.parametrize("data", [b"\x00\x00", b"\x00\x03abc"])
async def test_a_message_shorter_than_its_tag_is_the_end(data: bytes) -> None:
    async with channel_pair() as (writer, reader):
        await writer._socket.write(data)
        with pytest.raises(ConnectionClosedError, match="not authentic"):
            await reader.receive()


async def test_an_empty_message_is_the_end() -> None:
    async with channel_pair() as (writer, reader):
        writer.send(b"")
        with pytest.raises(ConnectionClosedError, match="empty"):
            await reader.receive()
