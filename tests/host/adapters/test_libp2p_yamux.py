"""Checks a yamux session against a peer whose frames the test writes, and against py-libp2p's."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from libp2p.io.exceptions import IOException
from libp2p.stream_muxer.exceptions import MuxedStreamEOF, MuxedStreamError, MuxedStreamReset
from trio.testing import MockClock
from trio.testing import wait_all_tasks_blocked as settle

from meshd.core import LinkDown, LinkUp
from meshd.host.adapters.libp2p.dial import Libp2pStream
from meshd.host.adapters.libp2p.secure_socket import DirectSocket, NoiseChannel
from meshd.host.adapters.libp2p.stream import (
    RUN_WRITE_BYTES_MAX,
    YAMUX_STALL_S,
    LinkLimits,
    LinkStream,
)
from meshd.host.adapters.libp2p.yamux import (
    BACKLOG_BYTES_MAX,
    FRAME_BYTES_MAX,
    SESSION_STREAMS_MAX,
    YamuxSession,
)
from meshd.host.adapters.libp2p.yamux_stream import (
    FAR_WINDOW_BYTES_MAX,
    FIRST_WINDOW_BYTES,
    HEADER,
    WINDOW_BYTES_MAX,
    Flag,
    FrameType,
)
from protocols.frame import encode_frame
from tests.host.adapters.libp2p_hosts import raw_host, raw_stream, running_hosts, until
from tests.host.adapters.noise_channels import channel_pair


def data(body: bytes, flags: int = 0, stream_id: int = 1) -> bytes:
    return HEADER.pack(0, FrameType.DATA, flags, stream_id, len(body)) + body


def update(flags: int, stream_id: int = 1, credit: int = 0) -> bytes:
    return HEADER.pack(0, FrameType.WINDOW_UPDATE, flags, stream_id, credit)


OPEN = update(Flag.SYN)
"""The frame with which the peer opens stream 1."""


@asynccontextmanager
async def session_and_peer(
    early_data: bytes = OPEN, *, reads: bool = True
) -> AsyncIterator[tuple[YamuxSession, NoiseChannel, list[bytes]]]:
    """Yield a running session, the channel of its peer, and the frames that the peer has read."""
    replies: list[bytes] = []

    async def read() -> None:
        with suppress(IOException):
            while reads:
                replies.extend(await peer.receive())

    async def write() -> None:
        with suppress(IOException):
            await peer.send_backlog()

    async with channel_pair() as (peer, channel), trio.open_nursery() as nursery:
        secured: Any = SimpleNamespace(is_initiator=False, close=channel._socket.close, peer=None)
        session = YamuxSession(secured, secured.peer, channel, early_data, lambda: 0)
        for task in (session.start, read, write):
            nursery.start_soon(task)
        yield session, peer, replies
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("step", [1, 5, 13, 100])
async def test_frames_may_begin_in_the_handshake_and_be_cut_anywhere(step: int) -> None:
    wire = data(b"first", Flag.SYN) + data(b"unknown", 0, 9) + data(b" last", Flag.FIN)
    async with session_and_peer(wire[:step]) as (session, peer, _):
        for start in range(step, len(wire), step):
            peer.send(wire[start : start + step])
        await settle()
        stream = await session.accept_stream()
        assert await stream.read() == b"first last"
        with pytest.raises(MuxedStreamEOF):
            await stream.read()


@pytest.mark.parametrize(
    "frame",
    [
        HEADER.pack(1, 0, 0, 1, 0),
        HEADER.pack(0, 9, 0, 1, 0),
        HEADER.pack(0, FrameType.GO_AWAY, 0, 0, 0),
        HEADER.pack(0, FrameType.DATA, 0, 1, FRAME_BYTES_MAX + 1),
        *(update(Flag.SYN, stream_id) for stream_id in (0, 1, 2)),
    ],
)
async def test_a_bad_frame_ends_the_session_and_is_no_clean_end(frame: bytes) -> None:
    async with session_and_peer(OPEN + data(b"before") + frame) as (session, _, _):
        stream = await session.accept_stream()
        assert await stream.read() == b"before"
        with pytest.raises(MuxedStreamReset):
            await stream.read()
        assert session.is_closed


async def test_random_frames_end_the_session_or_leave_it_answering_pings() -> None:
    rng = Random(1)
    ping = HEADER.pack(0, FrameType.PING, Flag.SYN, 0, 7)
    pong = HEADER.pack(0, FrameType.PING, Flag.ACK, 0, 7)
    outcomes = set()
    for _ in range(30):
        async with session_and_peer() as (session, peer, replies):
            for _ in range(20):
                fields = (rng.randrange(3), rng.randrange(16), rng.randrange(1, 30, 2))
                peer.send(HEADER.pack(0, *fields, rng.choice((0, 0, 12, 24, 24, 2**32 - 1))))
            peer.send(ping * 3)  # The body of the last data frame may take up two of them.
            await settle()
            assert (pong in replies) != session.is_closed
            outcomes.add(session.is_closed)
    assert outcomes == {False, True}


async def test_streams_are_bounded_even_if_the_peer_resets_them() -> None:
    ids = range(1, 2 * SESSION_STREAMS_MAX + 2, 2)
    wire = b"".join(update(Flag.SYN | Flag.RST, stream_id) for stream_id in ids)
    async with session_and_peer(wire) as (session, _, replies):
        await settle()
        assert len(session.streams) == SESSION_STREAMS_MAX
        assert update(Flag.RST, ids[-1]) in replies


async def test_a_peer_that_reads_no_replies_is_not_read() -> None:
    pings = HEADER.pack(0, FrameType.PING, Flag.SYN, 0, 7) * 30_000
    async with session_and_peer(pings, reads=False) as (session, _, _):
        await settle()
        assert BACKLOG_BYTES_MAX <= len(session.channel.backlog) < BACKLOG_BYTES_MAX + 4_096


async def test_a_long_write_takes_one_system_call_and_leaves_the_connection_readable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls: list[int] = []

    def refuse(socket: DirectSocket, parts: list[bytes]) -> int:
        calls.append(len(parts) // 2)
        return 0

    async with session_and_peer(OPEN + update(0, credit=1 << 20), reads=False) as (session, _, _):
        stream = await session.accept_stream()
        monkeypatch.setattr(DirectSocket, "send_nowait", refuse)
        assert not stream.write_nowait(bytes(2 * RUN_WRITE_BYTES_MAX))
        assert calls == [8]
        assert RUN_WRITE_BYTES_MAX < len(session.channel.backlog) < BACKLOG_BYTES_MAX - 200_000


async def test_a_write_keeps_to_the_window_and_the_next_sends_its_rest(
    autojump_clock: MockClock,
) -> None:
    def bodies() -> bytes:
        wire = b"".join(replies)
        found = b""
        while wire:
            _, kind, _, _, length = HEADER.unpack_from(wire)
            end = HEADER.size + (length if kind == FrameType.DATA else 0)
            found += wire[HEADER.size : end]
            wire = wire[end:]
        return found

    large = Random(1).randbytes(FIRST_WINDOW_BYTES + 100)
    async with session_and_peer() as (session, peer, replies):
        stream = await session.accept_stream()
        with trio.move_on_after(1):
            await stream.write(large)
        assert bodies() == large[:FIRST_WINDOW_BYTES]
        peer.send(update(0, credit=104))
        await stream.write(b"next")
        with pytest.raises(MuxedStreamError, match="read nothing"):
            await stream.write(b"too much")
        assert bodies() == large + b"next"
        assert trio.current_time() == 1 + YAMUX_STALL_S


@pytest.mark.parametrize(
    ("is_link", "rtt_s", "window"),
    [
        (True, 0.1, FAR_WINDOW_BYTES_MAX),
        (True, 0.01, WINDOW_BYTES_MAX),
        (False, 1, WINDOW_BYTES_MAX),
    ],
)
async def test_only_a_far_link_gets_a_large_window(
    is_link: bool, rtt_s: float, window: int, autojump_clock: MockClock
) -> None:
    async with session_and_peer() as (session, peer, replies):
        stream = await session.accept_stream()
        stream.window_bytes_max = FAR_WINDOW_BYTES_MAX if is_link else WINDOW_BYTES_MAX
        await trio.sleep(0.5 + rtt_s)
        peer.send(HEADER.pack(0, FrameType.PING, Flag.ACK, 0, 0))
        for _ in range(60):
            peer.send(data(bytes(32_768)))
            await stream.read()
        await settle()
        credit = sum(HEADER.unpack(frame)[4] for frame in replies)
        assert FIRST_WINDOW_BYTES + credit - 60 * 32_768 == window
        for _ in range(window // 32_768):
            peer.send(data(bytes(32_768)))
            await peer.drain()
        await settle()
        assert len(stream.unread) == window and not session.is_closed


@pytest.mark.parametrize(("pause_s", "window"), [(0, 3 << 20), (0.002, WINDOW_BYTES_MAX)])
async def test_a_large_budget_widens_the_window_of_a_fast_reader_only(
    pause_s: float, window: int, autojump_clock: MockClock
) -> None:
    async with session_and_peer() as (session, peer, replies):
        stream = await session.accept_stream()
        stream.window_bytes_max = 3 * FAR_WINDOW_BYTES_MAX
        session.rtt_s = 0.01
        for _ in range(60):
            peer.send(data(bytes(32_768)))
            await stream.read()
            await trio.sleep(pause_s)
        await settle()
        credit = sum(HEADER.unpack(frame)[4] for frame in replies)
        assert FIRST_WINDOW_BYTES + credit - 60 * 32_768 == window


async def test_the_pump_delivers_frames_until_the_node_is_full(mock_clock: MockClock) -> None:
    """Backpressure then withholds the link's credit, but the session still answers."""
    delivered: list[tuple[bytes, str]] = []
    room = trio.Event()
    frames = [bytes([number]) * 10_000 for number in range(21)]
    async with session_and_peer() as (session, peer, replies), trio.open_nursery() as nursery:
        link = LinkStream(
            Libp2pStream(SimpleNamespace(muxed_stream=await session.accept_stream())),
            lambda frame: delivered.append((frame, trio.lowlevel.current_task().name)),
            LinkLimits(),
            room=room.wait,
            is_full=lambda: len(delivered) >= 3 and not room.is_set(),
        )
        nursery.start_soon(link.run)
        await settle()
        for start in range(0, 20, 5):
            peer.send(data(b"".join(map(encode_frame, frames[start : start + 5]))))
        peer.send(HEADER.pack(0, FrameType.PING, Flag.SYN, 0, 7))
        await settle()
        assert len(delivered) == 3
        assert replies == [update(Flag.ACK), HEADER.pack(0, FrameType.PING, Flag.ACK, 0, 7)]
        room.set()
        await settle()
        peer.send(data(encode_frame(frames[20]), Flag.FIN))
    assert [frame for frame, _ in delivered] == frames
    by_pump = [frame[0] for frame, task in delivered if task.endswith("YamuxSession.start")]
    assert (by_pump, link.code) == ([0, 1, 2, 20], "peer-closed")


@pytest.mark.long
async def test_the_yamux_of_the_library_echoes_several_windows() -> None:
    frames = [Random(number).randbytes(200_000) for number in range(15)]
    async with running_hosts(1) as (a,), raw_host(9, muxer_preference="YAMUX") as host:
        stream, connection = await raw_stream(host, a)
        assert not isinstance(connection.muxed_conn, YamuxSession)
        link = (await a.event(LinkUp)).link
        for frame in frames:
            a.links.send(link, frame)
        left = sum(len(encode_frame(frame)) for frame in frames)
        while left:
            piece = await stream.read(100_000)
            await stream.write(piece)
            left -= len(piece)
        await stream.close()
        await until(lambda: a.of(LinkDown))
        assert a.frames() == frames
